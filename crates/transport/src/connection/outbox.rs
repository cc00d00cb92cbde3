//! The queue of one side of a session, and the stream of frames that empties it.
//!
//! # Invariants
//!
//! - At most [`QUEUE_MESSAGES_MAX`] messages and [`QUEUE_BYTES_MAX`] bytes wait.
//! - A frame holds everything that waits, up to [`BATCH_MESSAGES_MAX`] messages and
//!   [`BATCH_BYTES_MAX`] bytes, and at least one message.
//! - A request whose caller has stopped waiting is skipped. A request that is added to a frame is
//!   marked as sent.
//!
//! Tested by `tests/calls.rs`.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use futures_util::future::BoxFuture;
use meridian_base::BatchHistory;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;

use crate::Kind;
use crate::client::pending::Pending;
use crate::meter::Meter;
use crate::proto::{Frame, Message, Role};

/// The maximum number of queued messages.
const QUEUE_MESSAGES_MAX: usize = 16 * 1024;
/// The maximum size of the queue, counting [`ENVELOPE_BYTES`] for each message.
const QUEUE_BYTES_MAX: u32 = 128 * 1024 * 1024;
/// The overhead of a message in addition to its payload.
const ENVELOPE_BYTES: u32 = 64;
/// The maximum number of messages in a frame.
const BATCH_MESSAGES_MAX: usize = 512;
/// Payload bytes after which a frame is full.
const BATCH_BYTES_MAX: usize = 128 * 1024;

/// An element of the queue.
pub(crate) enum Outgoing {
    /// A request, a response or a refusal.
    Message {
        id: u64,
        /// The kind of a request. Responses have none.
        kind: Option<Kind>,
        role: Role,
        payload: Bytes,
    },
    /// The notice that this side is stopping.
    Closing,
}

impl Outgoing {
    fn queued_bytes(&self) -> u32 {
        match self {
            // Payloads were checked against PAYLOAD_BYTES_MAX, less than the queue's size, before they were queued.
            Outgoing::Message { payload, .. } => {
                u32::try_from(payload.len()).unwrap_or(u32::MAX).saturating_add(ENVELOPE_BYTES)
            }
            Outgoing::Closing => ENVELOPE_BYTES,
        }
        .min(QUEUE_BYTES_MAX)
    }
}

/// The queue had no room in time, or its session has ended.
#[derive(Debug)]
pub(crate) struct EnqueueError;

/// The sending end of the queue.
#[derive(Clone)]
pub(crate) struct Outbox {
    sender: mpsc::Sender<Outgoing>,
    byte_permits: Arc<Semaphore>,
}

/// A sending end that does not keep the queue open.
#[derive(Clone)]
pub(crate) struct WeakOutbox {
    sender: mpsc::WeakSender<Outgoing>,
    byte_permits: Arc<Semaphore>,
}

impl WeakOutbox {
    /// Returns `None` if the session has ended.
    pub(crate) fn upgrade(&self) -> Option<Outbox> {
        Some(Outbox { sender: self.sender.upgrade()?, byte_permits: self.byte_permits.clone() })
    }
}

impl Outbox {
    /// Creates a queue and the stream that empties it. `pending` is given if the queue carries requests.
    pub(crate) fn new(pending: Option<Arc<Pending>>, meter: Meter) -> (Outbox, Packer) {
        let (sender, receiver) = mpsc::channel(QUEUE_MESSAGES_MAX);
        let bytes = usize::try_from(QUEUE_BYTES_MAX).expect("a usize has at least 32 bits");
        let byte_permits = Arc::new(Semaphore::new(bytes));
        let packer = Packer {
            receiver,
            byte_permits: byte_permits.clone(),
            fetched: Vec::new(),
            waiting: VecDeque::new(),
            pending,
            meter,
            batch_history: BatchHistory::default(),
            batching: None,
        };
        (Outbox { sender, byte_permits }, packer)
    }

    pub(crate) fn downgrade(&self) -> WeakOutbox {
        WeakOutbox { sender: self.sender.downgrade(), byte_permits: self.byte_permits.clone() }
    }

    /// Queues a message. If the queue is full, waits up to `wait` for each of its two limits.
    pub(crate) async fn push(
        &self,
        outgoing: Outgoing,
        wait: Duration,
    ) -> Result<(), EnqueueError> {
        let queued_bytes = outgoing.queued_bytes();
        // The waits are boxed, because they are rare and would enlarge the future of every call.
        // The permit is held until the message is queued, so that dropping this future releases it.
        let byte_permits = match self.byte_permits.try_acquire_many(queued_bytes) {
            Ok(byte_permits) => byte_permits,
            Err(_) => {
                match Box::pin(timeout(wait, self.byte_permits.acquire_many(queued_bytes))).await {
                    Ok(Ok(byte_permits)) => byte_permits,
                    Ok(Err(_)) | Err(_) => return Err(EnqueueError),
                }
            }
        };
        match self.sender.try_send(outgoing) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Closed(_)) => return Err(EnqueueError),
            Err(mpsc::error::TrySendError::Full(outgoing)) => {
                match Box::pin(timeout(wait, self.sender.reserve())).await {
                    Ok(Ok(slot)) => slot.send(outgoing),
                    Ok(Err(_)) | Err(_) => return Err(EnqueueError),
                }
            }
        }
        // The packer releases the permit when it dequeues the message.
        byte_permits.forget();
        Ok(())
    }
}

/// The stream of frames that empties a queue. It ends when every [`Outbox`] has been dropped.
pub(crate) struct Packer {
    receiver: mpsc::Receiver<Outgoing>,
    byte_permits: Arc<Semaphore>,
    /// A reusable buffer for the messages of one read from the channel.
    fetched: Vec<Outgoing>,
    waiting: VecDeque<Outgoing>,
    pending: Option<Arc<Pending>>,
    meter: Meter,
    batch_history: BatchHistory,
    /// A yield that lets other runnable tasks add their messages to the next frame.
    batching: Option<BoxFuture<'static, ()>>,
}

impl Packer {
    /// Dequeues the messages that fit into one frame. Returns `None` if all their callers have stopped waiting.
    fn pack(&mut self) -> Option<Frame> {
        let mut frame = Frame::default();
        let mut bytes = 0;
        let mut freed = 0;
        while bytes < BATCH_BYTES_MAX && frame.messages.len() < BATCH_MESSAGES_MAX {
            let Some(outgoing) = self.waiting.pop_front() else { break };
            freed += outgoing.queued_bytes() as usize;
            match outgoing {
                Outgoing::Message { id, kind, role, payload } => {
                    bytes += payload.len();
                    let kind = kind.map_or(0, Kind::to_wire);
                    frame.messages.push(Message { id, kind, role: role.into(), payload });
                }
                Outgoing::Closing => frame.closing = true,
            }
        }
        self.batch_history.note_batch(frame.messages.len());
        self.byte_permits.add_permits(freed);
        if let Some(pending) = &self.pending {
            pending.mark_sent(&mut frame.messages, |message| message.id);
        }
        self.meter.sent(&frame.messages);
        (frame.closing || !frame.messages.is_empty()).then_some(frame)
    }
}

impl Stream for Packer {
    type Item = Frame;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Frame>> {
        let this = &mut *self;
        loop {
            if this.waiting.is_empty() {
                let count =
                    ready!(this.receiver.poll_recv_many(cx, &mut this.fetched, BATCH_MESSAGES_MAX));
                if count == 0 {
                    return Poll::Ready(None);
                }
                this.waiting.extend(this.fetched.drain(..));
                if this.batch_history.expects_batch() {
                    this.batching = Some(Box::pin(tokio::task::yield_now()));
                }
            }
            if let Some(batching) = &mut this.batching {
                ready!(batching.as_mut().poll(cx));
                this.batching = None;
                let more = std::iter::from_fn(|| this.receiver.try_recv().ok());
                this.waiting.extend(more.take(BATCH_MESSAGES_MAX - this.waiting.len()));
            }
            if let Some(frame) = this.pack() {
                return Poll::Ready(Some(frame));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::{FutureExt, StreamExt};

    fn message(id: u64, bytes: usize) -> Outgoing {
        let payload = Bytes::from(vec![0; bytes]);
        Outgoing::Message { id, kind: Some(Kind::Item), role: Role::Request, payload }
    }

    /// What the packer has ready, as ids by frame.
    fn ready(packer: &mut Packer) -> Vec<Vec<u64>> {
        let mut frames = Vec::new();
        // It may yield once before each frame.
        while let Some(Some(frame)) = (0..2).find_map(|_| packer.next().now_or_never()) {
            frames.push(frame.messages.into_iter().map(|message| message.id).collect());
        }
        frames
    }

    const WAIT: Duration = Duration::from_millis(100);
    /// Three of these fit into the queue.
    const THIRD: usize = 40 * 1024 * 1024;

    #[tokio::test(start_paused = true)]
    async fn what_waits_goes_into_few_frames() {
        let (outbox, mut packer) = Outbox::new(None, Meter::new());
        for id in 0..1000 {
            outbox.push(message(id, 10), WAIT).await.unwrap();
        }
        let frames = ready(&mut packer);
        assert_eq!(frames.iter().map(Vec::len).collect::<Vec<_>>(), [512, 488]);
        assert_eq!(frames.concat(), (0..1000).collect::<Vec<_>>());
        for id in 0..3 {
            outbox.push(message(id, BATCH_BYTES_MAX), WAIT).await.unwrap();
        }
        assert_eq!(ready(&mut packer), [[0], [1], [2]], "large ones go alone");
        outbox.push(Outgoing::Closing, WAIT).await.unwrap();
        drop(outbox);
        assert!(packer.next().await.unwrap().closing);
        assert!(packer.next().await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_is_delayed_for_batching_only_after_recent_batches() {
        let (outbox, mut packer) = Outbox::new(None, Meter::new());
        let push = async |id| outbox.push(message(id, 1), WAIT).await.unwrap();
        push(0).await;
        assert!(packer.next().now_or_never().is_some(), "it goes at once");
        push(1).await;
        push(2).await;
        assert_eq!(ready(&mut packer), [[1, 2]]);
        push(3).await;
        assert!(packer.next().now_or_never().is_none(), "it gives way");
        push(4).await;
        assert_eq!(ready(&mut packer), [[3, 4]]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_queue_full_of_bytes_waits_for_room_and_then_refuses() {
        let (outbox, mut packer) = Outbox::new(None, Meter::new());
        for id in 0..3 {
            outbox.push(message(id, THIRD), WAIT).await.unwrap();
        }
        assert!(outbox.push(message(3, THIRD), WAIT).await.is_err());
        assert!(outbox.push(message(4, THIRD), WAIT).now_or_never().is_none(), "it waits");
        assert_eq!(ready(&mut packer), [[0], [1], [2]]);
        for id in 5..8 {
            outbox.push(message(id, THIRD), WAIT).await.unwrap();
        }
        assert_eq!(ready(&mut packer).concat(), [5, 6, 7]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_queue_full_of_messages_refuses_and_keeps_no_room_for_them() {
        let (outbox, mut packer) = Outbox::new(None, Meter::new());
        let all = outbox.byte_permits.available_permits();
        for id in 0..QUEUE_MESSAGES_MAX as u64 {
            outbox.push(message(id, 0), WAIT).await.unwrap();
        }
        assert!(outbox.push(message(0, 1000), WAIT).await.is_err());
        assert!(outbox.push(message(0, 1000), WAIT).now_or_never().is_none(), "it waits");
        assert_eq!(ready(&mut packer).concat().len(), QUEUE_MESSAGES_MAX);
        assert_eq!(outbox.byte_permits.available_permits(), all);
    }

    #[tokio::test(start_paused = true)]
    async fn calls_that_were_given_up_are_left_out_and_the_others_marked() {
        let pending = Arc::new(Pending::new());
        let (outbox, mut packer) = Outbox::new(Some(pending.clone()), Meter::new());
        let deadline = tokio::time::Instant::now() + WAIT;
        let [gone, kept] = [(); 2].map(|()| pending.open(deadline, None).unwrap());
        outbox.push(message(gone.id, 1), WAIT).await.unwrap();
        outbox.push(message(kept.id, 1), WAIT).await.unwrap();
        drop(gone);
        assert_eq!(ready(&mut packer), [[kept.id]]);
        pending.end();
        assert_eq!(kept.await.0, Err(crate::CallError::Unknown));
    }
}
