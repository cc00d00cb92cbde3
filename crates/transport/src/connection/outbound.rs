//! What one side of a connection sends: the handshake, then the body, with keepalives and injected
//! delay.
//!
//! # Invariants
//!
//! - No part of the body is sent before the handshake is complete.
//!
//! Tested by `tests/`.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::{Stream, StreamExt as _};
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};

use crate::connection::keepalive::Keepalives;
use crate::incarnations::IncarnationCheck;
use crate::injection::delay::Delayed;
use crate::injection::faults::{ImpairedFrames, Path};
use crate::proto::Frame;

/// The capacity of the queue of handshake frames. One side sends at most two.
const HANDSHAKE_FRAMES_MAX: usize = 4;

/// The body of one side: a session's or a transfer's frames.
pub(crate) type Body = Pin<Box<dyn Stream<Item = Frame> + Send>>;

/// Adds keepalives, incarnations and delay to frames.
pub(crate) fn body<S>(
    frames: S,
    keepalives: Keepalives,
    delay: Duration,
    path: Path,
    incarnation_check: &IncarnationCheck,
) -> Body
where
    S: Stream<Item = Frame> + Send + Unpin + 'static,
{
    let alive =
        ImpairedFrames::new(keepalives.wrap(frames).map(incarnation_check.announcer()), path);
    if delay.is_zero() {
        Box::pin(alive)
    } else {
        Box::pin(Delayed::new(alive, delay, frame_bytes))
    }
}

fn frame_bytes(frame: &Frame) -> usize {
    frame.encoded_len()
}

/// The senders of one side's outgoing frames.
pub(crate) struct FrameWriter {
    /// Accepts the handshake frames.
    pub(crate) handshake: mpsc::Sender<Frame>,
    /// Accepts the body once the handshake is complete. Dropping it closes the connection.
    pub(crate) body: oneshot::Sender<Body>,
}

/// The frames of one side in order.
pub(crate) enum Outbound {
    Handshake(mpsc::Receiver<Frame>, oneshot::Receiver<Body>),
    AwaitingBody(oneshot::Receiver<Body>),
    Body(Body),
    Ended,
}

impl Outbound {
    /// Creates the stream of one side's outgoing frames, and the senders that supply it.
    pub(crate) fn new() -> (FrameWriter, Outbound) {
        let (handshake, handshake_frames) = mpsc::channel(HANDSHAKE_FRAMES_MAX);
        let (body, body_frames) = oneshot::channel();
        (FrameWriter { handshake, body }, Outbound::Handshake(handshake_frames, body_frames))
    }
}

impl Stream for Outbound {
    type Item = Frame;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Frame>> {
        loop {
            let next = match &mut *self {
                Outbound::Handshake(handshake, _) => match ready!(handshake.poll_recv(cx)) {
                    Some(frame) => return Poll::Ready(Some(frame)),
                    None => match std::mem::replace(&mut *self, Outbound::Ended) {
                        Outbound::Handshake(_, body) => Outbound::AwaitingBody(body),
                        other => other,
                    },
                },
                Outbound::AwaitingBody(body) => match ready!(Pin::new(body).poll(cx)) {
                    Ok(body) => Outbound::Body(body),
                    Err(_) => Outbound::Ended,
                },
                Outbound::Body(body) => return body.as_mut().poll_next(cx),
                Outbound::Ended => return Poll::Ready(None),
            };
            *self = next;
        }
    }
}
