//! Saves two of the four turns that a leader's tasks take for an entry. With many partitions, each turn begins with cold
//! caches.
//!
//! The leader's own sync commits nothing before a follower has responded, and a response changes nothing once its entries
//! are committed. Both therefore wake the replica [lazily](rt::TaskGroup::wake_lazily).
//!
//! # Invariants
//!
//! - No commit is delayed, nor any message, except committed entries that have had to wait for a connection.
//! - The condition is checked after the lazy wake-up. A turn that changes it therefore either sees the wake-up, or is seen.
//! - Only a leader in batched heartbeats takes part, and each round flushes its wake-ups until it stops.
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

/// The numbers are log indexes.
#[derive(Default)]
pub(crate) struct LazyWakeups {
    tasks: OnceLock<rt::TaskGroup>,
    needs_followers: AtomicBool,
    has_stopped: AtomicBool,
    appended: AtomicU64,
    committed: AtomicU64,
    /// The last entry that was sent to any member, and the last one of a call that has ended.
    sent: AtomicU64,
    answered: AtomicU64,
}

impl LazyWakeups {
    /// Must be called in every round of heartbeats. `needs_followers` is true for a leader that is no quorum alone.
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
    pub(crate) fn synced(&self, first: u64, complete: impl FnOnce()) {
        self.wake(complete, || {
            self.answered.load(SeqCst) < first && first <= self.sent.load(SeqCst)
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
        let (last, caller) = Default::default();
        Arc::new(ResponseWaker { shared, withholds_commits, last, caller })
    }

    /// Waits for a call that carries the entries up to `last`. One call at a time may do so.
    pub(crate) async fn wait<F: Future>(
        self: &Arc<Self>,
        last: u64,
        mut call: Pin<&mut F>,
    ) -> F::Output {
        struct Answered<'a>(&'a LazyWakeups, u64);
        impl Drop for Answered<'_> {
            fn drop(&mut self) {
                self.0.answered.fetch_max(self.1, SeqCst);
            }
        }
        self.last.store(last, SeqCst);
        self.shared.sent.fetch_max(last, SeqCst);
        let (_answered, waker) = (Answered(&self.shared, last), Waker::from(Arc::clone(self)));
        poll_fn(|cx| {
            self.caller.register(cx.waker());
            call.as_mut().poll(&mut Context::from_waker(&waker))
        })
        .await
    }
}

impl Wake for ResponseWaker {
    fn wake(self: Arc<Self>) {
        let (shared, last) = (&self.shared, self.last.load(SeqCst));
        let can_wait = || {
            shared.committed.load(SeqCst) == last
                && shared.appended.load(SeqCst) == last
                && (self.withholds_commits)()
        };
        shared.wake(|| self.caller.wake(), can_wait);
    }
}
