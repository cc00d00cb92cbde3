//! The outbound delay of a fault. It applies to frames, because a delayed socket write would block the flush
//! that HTTP/2 waits for, and so cost bandwidth.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::Stream;
use prost::Message as _;
use tokio::time::Instant;

use super::{Path, Watcher};
use crate::injection::delay::HELD_BYTES_MAX;
use crate::proto::Frame;

/// Frames that leave in order, each after the outbound delay that is currently in effect.
pub(crate) struct ImpairedFrames<S> {
    /// `None` once the source has ended.
    source: Option<S>,
    watcher: Watcher,
    /// The delayed frames, each with the time at which it was queued.
    held: VecDeque<(Instant, Frame)>,
    held_bytes: usize,
}

impl<S: Stream<Item = Frame> + Unpin> ImpairedFrames<S> {
    pub(crate) fn new(source: S, path: Path) -> Self {
        let watcher = Watcher::new(path);
        ImpairedFrames { source: Some(source), watcher, held: VecDeque::new(), held_bytes: 0 }
    }

    fn poll_source(&mut self, cx: &mut Context<'_>) -> Poll<Option<Frame>> {
        let Some(source) = &mut self.source else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(source).poll_next(cx));
        if frame.is_none() {
            self.source = None;
        }
        Poll::Ready(frame)
    }
}

impl<S: Stream<Item = Frame> + Unpin> Stream for ImpairedFrames<S> {
    type Item = Frame;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Frame>> {
        let this = &mut *self;
        if this.held.is_empty() && !this.watcher.is_active() {
            return this.poll_source(cx);
        }
        loop {
            let delay = this.watcher.impairment().outbound.delay;
            while !delay.is_zero()
                && this.held_bytes < HELD_BYTES_MAX
                && let Poll::Ready(Some(frame)) = this.poll_source(cx)
            {
                this.held_bytes += frame.encoded_len();
                this.held.push_back((Instant::now(), frame));
            }
            let Some((entered, frame)) = this.held.front() else {
                // With a delay, the source has just been polled.
                let is_pending = !delay.is_zero() && this.source.is_some();
                return if is_pending { Poll::Pending } else { this.poll_source(cx) };
            };
            let due = *entered + delay;
            if due <= Instant::now() {
                this.held_bytes -= frame.encoded_len();
                return Poll::Ready(this.held.pop_front().map(|(_, frame)| frame));
            }
            ready!(this.watcher.poll_until(cx, due));
        }
    }
}
