//! The bounded channels of openraft, each with one lock and one waker.
//!
//! # Invariants
//!
//! - No message enters a channel whose receiver is gone, and the waiting ones are dropped with the receiver. A call
//!   that races with the shutdown of its replica would otherwise wait for its response forever.
//! - Polling an empty channel again takes no lock.
//!
//! Tested below, and by openraft's runtime suite.

use super::WakerId;
use openraft::OptionalSend;
use openraft_rt::{Mpsc, MpscReceiver, MpscSender, MpscWeakSender, SendError, TryRecvError};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use tokio::sync::Notify;

/// An emptied queue with room for more messages than this releases its memory.
const RETAINED_MESSAGES_MAX: usize = 32;

pub struct Channel;

pub struct Sender<T>(Arc<Shared<T>>);
pub struct WeakSender<T>(Arc<Shared<T>>);

pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    registered: WakerId,
}

struct Shared<T> {
    /// `is_empty` and `has_waker` mirror `state`, and change only under its lock.
    is_empty: AtomicBool,
    has_waker: AtomicBool,
    senders: AtomicUsize,
    capacity: usize,
    state: Mutex<State<T>>,
    has_room: Notify,
}

struct State<T> {
    messages: VecDeque<T>,
    waker: Option<Waker>,
    is_open: bool,
}

enum Refused<T> {
    Full(T),
    Closed(T),
}

impl<T> Shared<T> {
    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().expect("the lock is not poisoned")
    }

    fn wake_receiver(&self, mut state: MutexGuard<'_, State<T>>) {
        let Some(waker) = state.waker.take() else { return };
        self.has_waker.store(false, Release);
        drop(state);
        waker.wake();
    }

    fn push(&self, message: T) -> Result<(), Refused<T>> {
        let mut state = self.state();
        if !state.is_open {
            return Err(Refused::Closed(message));
        }
        if state.messages.len() >= self.capacity {
            return Err(Refused::Full(message));
        }
        state.messages.push_back(message);
        self.is_empty.store(false, Release);
        self.wake_receiver(state);
        Ok(())
    }

    async fn push_when_possible(&self, mut message: T) -> Result<(), SendError<T>> {
        loop {
            let has_room = self.has_room.notified();
            match self.push(message) {
                Ok(()) => return Ok(()),
                Err(Refused::Closed(refused)) => return Err(SendError(refused)),
                Err(Refused::Full(refused)) => message = refused,
            }
            has_room.await;
        }
    }

    fn pop(&self, state: &mut State<T>) -> Option<T> {
        if state.messages.len() >= self.capacity {
            self.has_room.notify_waiters();
        }
        let message = state.messages.pop_front()?;
        if state.messages.is_empty() {
            self.is_empty.store(true, Release);
            // Clearing also resets the ring buffer to its first slot, which is the most likely to be cached.
            state.messages.clear();
            state.messages.shrink_to(RETAINED_MESSAGES_MAX);
        }
        Some(message)
    }
}

impl Mpsc for Channel {
    type Sender<T: OptionalSend> = Sender<T>;
    type Receiver<T: OptionalSend> = Receiver<T>;
    type WeakSender<T: OptionalSend> = WeakSender<T>;

    fn channel<T: OptionalSend>(capacity: usize) -> (Sender<T>, Receiver<T>) {
        let shared = Arc::new(Shared {
            is_empty: true.into(),
            has_waker: false.into(),
            senders: 1.into(),
            capacity,
            state: Mutex::new(State { messages: VecDeque::new(), waker: None, is_open: true }),
            has_room: Notify::new(),
        });
        (Sender(Arc::clone(&shared)), Receiver { shared, registered: WakerId::default() })
    }

    fn buffer_size_range() -> RangeInclusive<usize> {
        1..=usize::MAX
    }
}

impl<T: OptionalSend> MpscSender<Channel, T> for Sender<T> {
    async fn send(&self, message: T) -> Result<(), SendError<T>> {
        // The wait is boxed, because it is rare and would enlarge the future of every sender.
        let waiting = match self.0.push(message) {
            Ok(()) => return Ok(()),
            Err(Refused::Closed(message)) => return Err(SendError(message)),
            Err(Refused::Full(message)) => Box::pin(self.0.push_when_possible(message)),
        };
        waiting.await
    }

    fn downgrade(&self) -> WeakSender<T> {
        WeakSender(Arc::clone(&self.0))
    }
}

impl<T: OptionalSend> MpscWeakSender<Channel, T> for WeakSender<T> {
    fn upgrade(&self) -> Option<Sender<T>> {
        self.0
            .senders
            .try_update(AcqRel, Acquire, |count| (count > 0).then_some(count + 1))
            .ok()?;
        Some(Sender(Arc::clone(&self.0)))
    }
}

impl<T> Receiver<T> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<T>> {
        let shared = &*self.shared;
        let waker = WakerId::of(cx.waker());
        if self.registered == waker && shared.has_waker.load(Acquire) {
            return Poll::Pending;
        }
        let mut state = shared.state();
        let message = shared.pop(&mut state);
        if message.is_some() || shared.senders.load(Acquire) == 0 {
            return Poll::Ready(message);
        }
        state.waker = Some(cx.waker().clone());
        self.registered = waker;
        shared.has_waker.store(true, Release);
        Poll::Pending
    }
}

impl<T: OptionalSend> MpscReceiver<T> for Receiver<T> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> + OptionalSend {
        poll_fn(|cx| self.poll(cx))
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        // Read first, because the last sender may add a message before it is dropped.
        let has_senders = self.shared.senders.load(Acquire) > 0;
        if !self.shared.is_empty.load(Acquire)
            && let Some(message) = self.shared.pop(&mut self.shared.state())
        {
            return Ok(message);
        }
        Err(if has_senders { TryRecvError::Empty } else { TryRecvError::Disconnected })
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let closed = State { messages: VecDeque::new(), waker: None, is_open: false };
        let abandoned = std::mem::replace(&mut *self.shared.state(), closed);
        self.shared.has_room.notify_waiters();
        drop(abandoned);
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, AcqRel) == 1 {
            self.0.wake_receiver(self.0.state());
        }
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, Relaxed);
        Sender(Arc::clone(&self.0))
    }
}

impl<T> Clone for WeakSender<T> {
    fn clone(&self) -> Self {
        WeakSender(Arc::clone(&self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use tokio::sync::oneshot::{self, error::TryRecvError::Closed};

    #[tokio::test]
    async fn a_call_that_races_with_the_end_of_its_receiver_does_not_wait_forever() {
        let (sender, receiver) = Channel::channel(1);
        let [(queued, mut first), (blocked, mut second)] =
            [(); 2].map(|()| oneshot::channel::<()>());
        assert!(sender.send(queued).await.is_ok());
        let mut sending = Box::pin(sender.send(blocked));
        assert!(sending.as_mut().now_or_never().is_none());
        drop(receiver);
        assert!(sending.await.is_err());
        assert_eq!([first.try_recv(), second.try_recv()], [Err(Closed), Err(Closed)]);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 3)]
    async fn concurrent_senders_lose_no_message_and_keep_their_order() {
        let (sender, mut receiver) = Channel::channel(2);
        for (from, sender) in std::iter::repeat_n(sender, 3).enumerate() {
            tokio::spawn(async move {
                for number in 0..5000 {
                    assert!(sender.send((from, number)).await.is_ok());
                }
            });
        }
        let mut expected = [0; 3];
        while let Some((from, number)) = receiver.recv().await {
            assert_eq!(number, expected[from]);
            expected[from] += 1;
        }
        assert_eq!(expected, [5000; 3]);
    }
}
