//! One direction of a simulated connection, which behaves like TCP: messages arrive late or not at
//! all, but never out of order or with gaps.
//!
//! # Invariants
//!
//! - While a link is cut, nothing arrives over it, not even the end of a connection. Messages that
//!   were sent meanwhile arrive afterwards, even if their sender has given up.

use bytes::Bytes;
use futures_util::Stream;
use meridian_runtime as rt;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::time::Sleep;
use xxhash_rust::xxh64::xxh64;

/// The path from one host to another.
pub struct Link {
    latency_ms: u64,
    /// The greatest extra delay of a message, which faults raise.
    pub jitter_ms: AtomicU64,
    /// The number of messages that were sent over the link.
    pub messages: AtomicU64,
    /// The number of faults that cut the link.
    cuts: AtomicU64,
    pipes: Mutex<Vec<Weak<Pipe>>>,
}

impl Link {
    pub fn new(latency_ms: u64) -> Link {
        let (messages, cuts, pipes) = Default::default();
        Link { latency_ms, jitter_ms: 1.into(), messages, cuts, pipes }
    }

    pub fn delay(&self) -> Duration {
        Duration::from_millis(self.latency_ms + rt::random_below(self.jitter_ms.load(Relaxed) + 1))
    }

    pub fn is_cut(&self) -> bool {
        self.cuts.load(Relaxed) > 0
    }

    pub fn cut(&self) {
        self.cuts.fetch_add(1, Relaxed);
    }

    /// Undoes one [`Link::cut`].
    pub fn repair(&self) {
        self.cuts.fetch_sub(1, Relaxed);
        self.open_pipes().iter().for_each(|pipe| pipe.buffer().wake_when_due());
    }

    /// Ends every connection and discards what it has in transit.
    pub fn reset(&self) {
        for pipe in self.open_pipes() {
            let mut buffer = pipe.buffer();
            buffer.messages = [(rt::now(), None)].into();
            buffer.is_closed = true;
            buffer.wake_when_due();
        }
    }

    fn open_pipes(&self) -> Vec<Arc<Pipe>> {
        self.pipes
            .lock()
            .expect("the lock is not poisoned")
            .iter()
            .filter_map(Weak::upgrade)
            .collect()
    }

    pub fn open(self: &Arc<Self>) -> (Arc<Pipe>, PipeReader) {
        let timer = Box::pin(rt::sleep(Duration::ZERO));
        let buffer = Buffer { messages: VecDeque::new(), is_closed: false, reader: None, timer };
        let pipe = Arc::new(Pipe { link: Arc::clone(self), buffer: Mutex::new(buffer) });
        let mut pipes = self.pipes.lock().expect("the lock is not poisoned");
        pipes.retain(|pipe| pipe.strong_count() > 0);
        pipes.push(Arc::downgrade(&pipe));
        (Arc::clone(&pipe), PipeReader(pipe))
    }
}

pub struct Pipe {
    link: Arc<Link>,
    buffer: Mutex<Buffer>,
}

struct Buffer {
    /// The messages in transit, each with its earliest time of arrival. `None` is the end of the connection. The
    /// transport's timeouts bound the length, since it abandons a silent connection.
    messages: VecDeque<(rt::Instant, Option<Bytes>)>,
    is_closed: bool,
    reader: Option<Waker>,
    timer: Pin<Box<Sleep>>,
}

impl Buffer {
    /// Sets the timer on the reader's behalf, which saves a task switch for each message.
    fn wake_when_due(&mut self) {
        let Some(reader) = &self.reader else { return };
        let Some((due, _)) = self.messages.front() else { return };
        if *due > rt::now() {
            self.timer.as_mut().reset(*due);
            if self.timer.as_mut().poll(&mut Context::from_waker(reader)).is_pending() {
                return;
            }
        }
        reader.wake_by_ref();
    }
}

impl Pipe {
    fn buffer(&self) -> MutexGuard<'_, Buffer> {
        self.buffer.lock().expect("the lock is not poisoned")
    }

    /// Sends a message, or the end of the connection.
    pub fn send(&self, message: Option<Bytes>) {
        let mut buffer = self.buffer();
        if buffer.is_closed {
            return;
        }
        buffer.is_closed = message.is_none();
        self.link.messages.fetch_add(1, Relaxed);
        // The seed does not determine the order of destructors, so closing must not draw a random number.
        let delay = match &message {
            Some(bytes) => {
                rt::trace(xxh64(bytes, 0));
                self.link.delay()
            }
            None => Duration::from_millis(self.link.latency_ms),
        };
        buffer.messages.push_back((rt::now() + delay, message));
        if buffer.messages.len() == 1 && !self.link.is_cut() {
            buffer.wake_when_due();
        }
    }
}

pub struct PipeReader(Arc<Pipe>);

impl Stream for PipeReader {
    type Item = Bytes;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let mut buffer = self.0.buffer();
        let is_cut = self.0.link.is_cut();
        match buffer.messages.front() {
            Some((due, None)) if !is_cut && *due <= rt::now() => Poll::Ready(None),
            Some((due, Some(_))) if !is_cut && *due <= rt::now() => {
                buffer.reader = None;
                Poll::Ready(buffer.messages.pop_front().and_then(|(_, message)| message))
            }
            _ => {
                buffer.reader = Some(cx.waker().clone());
                if !is_cut {
                    buffer.wake_when_due();
                }
                Poll::Pending
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::StreamExt;

    #[tokio::test(start_paused = true)]
    async fn a_cut_holds_messages_back_and_a_reset_discards_them() {
        let link = Arc::new(Link::new(10));
        link.jitter_ms.store(500, Relaxed);
        let (pipe, mut reader) = link.open();
        link.cut();
        (0..20).for_each(|number| pipe.send(Some(vec![number].into())));
        assert!(rt::timeout(Duration::from_secs(5), reader.next()).await.is_err());
        link.repair();
        for number in 0..19 {
            assert_eq!(reader.next().await.unwrap(), vec![number]);
        }
        link.reset();
        pipe.send(Some(Bytes::new()));
        assert_eq!(reader.next().await, None);
    }
}
