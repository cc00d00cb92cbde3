//! The watch channels of openraft, each with a value, a version and a list of wakers.
//!
//! A replica has about twenty of them, and its tasks poll several for every entry although few change.
//!
//! # Invariants
//!
//! - A receiver has at most one waker in the list, which stays there until the version changes or the receiver is
//!   dropped. Polling an unchanged channel again therefore takes no lock.
//!
//! Tested below, and by openraft's runtime suite.

use super::WakerId;
use openraft::{OptionalSend, OptionalSync};
use openraft_rt::watch::{RecvError, SendError};
use openraft_rt::{Watch, WatchReceiver, WatchSender};
use std::future::poll_fn;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};
use std::task::{Poll, Waker};

/// The bit of the version that is set once all senders are gone.
const CLOSED: u64 = 1;
const VERSION_STEP: u64 = 2;

pub struct Channel;

pub struct Sender<T>(Arc<Shared<T>>);

pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    cursor: Cursor,
}

struct Shared<T> {
    signal: Signal,
    value: RwLock<T>,
}

/// The part that does not depend on the value's type, so that it is compiled once.
#[derive(Default)]
struct Signal {
    version: AtomicU64,
    has_waiters: AtomicBool,
    senders: AtomicUsize,
    waiters: Mutex<Waiters>,
}

#[derive(Default)]
struct Waiters {
    last_id: u64,
    list: Vec<Waiter>,
}

struct Waiter {
    receiver: u64,
    /// The version that the receiver has seen. Any other version wakes the receiver.
    version: u64,
    waker: Waker,
}

#[derive(Default)]
struct Cursor {
    seen: u64,
    /// Zero until the receiver first waits.
    id: u64,
    /// The version at which the receiver last registered a waker, and that waker.
    registered: Option<(u64, WakerId)>,
}

impl Signal {
    fn waiters(&self) -> MutexGuard<'_, Waiters> {
        self.waiters.lock().expect("the lock is not poisoned")
    }

    fn cursor(&self) -> Cursor {
        Cursor { seen: self.version.load(Acquire) & !CLOSED, ..Cursor::default() }
    }

    fn wake(&self) {
        if !self.has_waiters.load(SeqCst) {
            return;
        }
        let mut waiters = self.waiters();
        let version = self.version.load(SeqCst);
        for waiter in waiters.list.extract_if(.., |waiter| waiter.version != version) {
            waiter.waker.wake();
        }
        self.has_waiters.store(!waiters.list.is_empty(), SeqCst);
    }

    fn poll(&self, cursor: &mut Cursor, waker: &Waker) -> Poll<Result<(), RecvError>> {
        let mut version = self.version.load(Acquire);
        if version == cursor.seen && cursor.registered != Some((version, WakerId::of(waker))) {
            self.register(cursor, waker);
            version = self.version.load(SeqCst);
        }
        if version == cursor.seen {
            return Poll::Pending;
        }
        let has_changed = std::mem::replace(&mut cursor.seen, version & !CLOSED) != cursor.seen;
        Poll::Ready(if has_changed { Ok(()) } else { Err(RecvError(())) })
    }

    fn register(&self, cursor: &mut Cursor, waker: &Waker) {
        let mut waiters = self.waiters();
        if cursor.id == 0 {
            waiters.last_id += 1;
            cursor.id = waiters.last_id;
        }
        let waiter = Waiter { receiver: cursor.id, version: cursor.seen, waker: waker.clone() };
        match waiters.list.iter_mut().find(|known| known.receiver == cursor.id) {
            Some(known) => *known = waiter,
            None => waiters.list.push(waiter),
        }
        cursor.registered = Some((cursor.seen, WakerId::of(waker)));
        self.has_waiters.store(true, SeqCst);
    }

    fn unregister(&self, cursor: &Cursor) {
        if cursor.id != 0 {
            self.waiters().list.retain(|waiter| waiter.receiver != cursor.id);
        }
    }
}

impl<T> Shared<T> {
    fn read(&self) -> RwLockReadGuard<'_, T> {
        self.value.read().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Watch for Channel {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(value: T) -> (Sender<T>, Receiver<T>) {
        let signal = Signal { senders: 1.into(), ..Signal::default() };
        let shared = Arc::new(Shared { signal, value: RwLock::new(value) });
        (Sender(Arc::clone(&shared)), Receiver { shared, cursor: Cursor::default() })
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<Channel, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        // Other senders count as receivers. openraft only logs this error.
        if Arc::strong_count(&self.0) == 1 {
            return Err(SendError(value));
        }
        self.send_if_modified(|current| {
            *current = value;
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write().unwrap_or_else(PoisonError::into_inner);
        if !modify(&mut value) {
            return false;
        }
        self.0.signal.version.fetch_add(VERSION_STEP, SeqCst);
        drop(value);
        self.0.signal.wake();
        true
    }

    fn borrow_watched(&self) -> <Channel as Watch>::Ref<'_, T> {
        self.0.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver { shared: Arc::clone(&self.0), cursor: self.0.signal.cursor() }
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<Channel, T> for Receiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send {
        poll_fn(|cx| self.shared.signal.poll(&mut self.cursor, cx.waker()))
    }

    fn borrow_watched(&self) -> <Channel as Watch>::Ref<'_, T> {
        self.shared.read()
    }

    fn borrow_and_update(&mut self) -> <Channel as Watch>::Ref<'_, T> {
        let value = self.shared.read();
        self.cursor.seen = self.shared.signal.version.load(Acquire) & !CLOSED;
        value
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.signal.senders.fetch_add(1, Relaxed);
        Sender(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.signal.senders.fetch_sub(1, AcqRel) == 1 {
            self.0.signal.version.fetch_or(CLOSED, SeqCst);
            self.0.signal.wake();
        }
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        let cursor = Cursor { seen: self.cursor.seen, ..Cursor::default() };
        Receiver { shared: Arc::clone(&self.shared), cursor }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.signal.unregister(&self.cursor);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn an_unchanged_channel_keeps_one_waker_for_each_existing_receiver() {
        let (sender, mut receiver) = Channel::channel(0);
        for _ in 0..10 {
            assert!(receiver.changed().now_or_never().is_none());
            assert!(receiver.clone().changed().now_or_never().is_none());
        }
        assert_eq!(sender.0.signal.waiters().list.len(), 1);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn tasks_on_different_threads_miss_no_change() {
        let (ping, mut pings) = Channel::channel(0);
        let (pong, mut pongs) = Channel::channel(0);
        tokio::spawn(async move {
            while pings.changed().await.is_ok() {
                let number = *pings.borrow_and_update();
                assert!(pong.send(number).is_ok());
            }
        });
        for number in 1..5000 {
            assert!(ping.send(number).is_ok());
            assert_eq!(pongs.wait_until_ge(&number).await.ok(), Some(number));
        }
        drop(ping);
        while pongs.changed().await.is_ok() {}
    }
}
