//! Saves two of the four times that a leader's task group is scheduled for each entry. With many partitions, each such
//! *turn* begins with cold processor caches.
//!
//! The leader's own sync commits nothing before a follower has responded, and a response changes nothing once its entries
//! are committed. Both therefore wake the replica [lazily](rt::TaskGroup::wake_lazily).
//!
//! # Invariants
//!
//! - No commit is delayed. No message is delayed either, except committed entries that had to wait for a connection.
//! - Whether a wake-up can wait is checked after the lazy wake-up. A concurrent turn that changes the condition therefore
//!   either handles the wake-up, or its change is visible to the check.
//! - Only a leader that uses batched heartbeats wakes lazily. Each round of heartbeats flushes its pending wake-ups
//!   until it stops.
//!
//! Tested by `heartbeats/tests/lazy_wakeups.rs`.

use futures_util::task::AtomicWaker;
use meridian_runtime as rt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Wake, Waker};

/// The progress of a leader, which decides whether a wake-up can wait. All integers are log indexes.
#[derive(Default)]
pub(crate) struct LazyWakeups {
    tasks: OnceLock<rt::TaskGroup>,
    needs_followers: AtomicBool,
    has_stopped: AtomicBool,
    appended: AtomicU64,
    committed: AtomicU64,
    /// `sent` is the last entry that was sent to any member, and `responded` the last entry of any finished call.
    sent: AtomicU64,
    responded: AtomicU64,
}

impl LazyWakeups {
    /// Must be called in every round of heartbeats. `needs_followers` is true for a leader that is not a quorum by itself.
    pub(crate) fn flush(&self, tasks: &rt::TaskGroup, needs_followers: bool) {
        self.needs_followers.store(needs_followers, SeqCst);
        self.tasks.get_or_init(|| tasks.clone()).flush();
    }

    /// Must be called by one of the replica's tasks, whose turn handles the earlier wake-ups.
    pub(crate) fn stop(&self) {
        self.has_stopped.store(true, SeqCst);
    }

    pub(crate) fn note_appended(&self, last: u64) {
        self.appended.store(last, SeqCst);
    }

    pub(crate) fn note_committed(&self, index: u64) {
        self.committed.store(index, SeqCst);
    }

    /// Runs the completion of a sync of the entries from `first` on.
    pub(crate) fn complete_sync(&self, first: u64, complete: impl FnOnce()) {
        self.wake(complete, || {
            self.responded.load(SeqCst) < first && first <= self.sent.load(SeqCst)
        });
    }

    fn wake(&self, wake: impl FnOnce(), can_wait: impl FnOnce() -> bool) {
        let Some(tasks) = self.tasks.get().filter(|_| self.needs_followers.load(SeqCst)) else {
            return wake();
        };
        tasks.wake_lazily(wake);
        if self.has_stopped.load(SeqCst) || !can_wait() {
            tasks.flush();
        }
    }
}

/// Receives the wake-ups of one member's calls.
pub(crate) struct ResponseWaker {
    shared: Arc<LazyWakeups>,
    /// False while the member must be told of a commit.
    withholds_commits: Box<dyn Fn() -> bool + Send + Sync>,
    last: AtomicU64,
    caller: AtomicWaker,
}

impl ResponseWaker {
    pub(crate) fn new(
        shared: Arc<LazyWakeups>,
        withholds_commits: Box<dyn Fn() -> bool + Send + Sync>,
    ) -> Arc<ResponseWaker> {
        Arc::new(ResponseWaker {
            shared,
            withholds_commits,
            last: AtomicU64::new(0),
            caller: AtomicWaker::new(),
        })
    }

    /// Waits for a call that carries the entries up to `last`. One call at a time may do so.
    pub(crate) async fn wait<F: Future>(
        self: &Arc<Self>,
        last: u64,
        mut call: Pin<&mut F>,
    ) -> F::Output {
        struct Responded<'a>(&'a LazyWakeups, u64);
        impl Drop for Responded<'_> {
            fn drop(&mut self) {
                self.0.responded.fetch_max(self.1, SeqCst);
            }
        }
        self.last.store(last, SeqCst);
        self.shared.sent.fetch_max(last, SeqCst);
        let _responded = Responded(&self.shared, last);
        let waker = Waker::from(Arc::clone(self));
        poll_fn(|cx| {
            self.caller.register(cx.waker());
            call.as_mut().poll(&mut Context::from_waker(&waker))
        })
        .await
    }
}

impl Wake for ResponseWaker {
    fn wake(self: Arc<Self>) {
        let shared = &self.shared;
        let last = self.last.load(SeqCst);
        let can_wait = || {
            shared.committed.load(SeqCst) == last
                && shared.appended.load(SeqCst) == last
                && (self.withholds_commits)()
        };
        shared.wake(|| self.caller.wake(), can_wait);
    }
}
