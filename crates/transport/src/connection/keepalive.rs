//! Keepalives, and the dormant sessions that do without them.
//!
//! # Invariants
//!
//! - A side that is not dormant is silent for at most 1.25 intervals.
//! - The dialler makes a session dormant only while no call is pending and it hears the peer. Its next message ends
//!   that on both sides.
//! - The urgent session never is dormant, because it tells whether the peer is alive.
//!
//! Tested below and by `tests/links.rs`.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::Stream;
use meridian_runtime as rt;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::client::pending::Pending;
use crate::connection::frame_reader::{Half, Heard};
use crate::proto::Frame;

/// A session becomes dormant instead of sending this many keepalives in a row.
const KEEPALIVES_BEFORE_DORMANCY: u32 = 3;

/// When one side of a connection sends keepalives.
pub(crate) struct Keepalives {
    interval: Duration,
    heard: Arc<Heard>,
    /// The calls of a dialler that may make its session dormant.
    calls: Option<Arc<Pending>>,
}

impl Keepalives {
    pub(crate) fn new(interval: Duration, heard: &Arc<Heard>) -> Keepalives {
        Keepalives { interval, heard: Arc::clone(heard), calls: None }
    }

    pub(crate) fn dormant_without(self, calls: Option<Arc<Pending>>) -> Keepalives {
        Keepalives { calls, ..self }
    }

    pub(crate) fn added_to<S>(self, frames: S) -> Alive<S> {
        let alarm = Box::pin(sleep_until(self.next_tick()));
        Alive { frames, keepalives: self, spoke: Instant::now(), in_a_row: 0, alarm }
    }

    /// All streams of a process send their keepalives at the same moments, so that an idle node wakes once for them.
    fn next_tick(&self) -> Instant {
        rt::next_tick(self.interval, Duration::ZERO)
    }
}

pub(crate) struct Alive<S> {
    frames: S,
    keepalives: Keepalives,
    spoke: Instant,
    in_a_row: u32,
    alarm: Pin<Box<Sleep>>,
}

impl<S: Stream<Item = Frame> + Unpin> Stream for Alive<S> {
    type Item = Frame;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Frame>> {
        let this = &mut *self;
        let Keepalives { interval, heard, calls } = &this.keepalives;
        if let Poll::Ready(frame) = Pin::new(&mut this.frames).poll_next(cx) {
            (this.spoke, this.in_a_row) = (Instant::now(), 0);
            if calls.is_some() {
                heard.set_dormant(false);
            }
            return Poll::Ready(frame);
        }
        ready!(heard.poll_awake(Half::Writer, cx));
        loop {
            ready!(this.alarm.as_mut().poll(cx));
            this.alarm.as_mut().reset(this.keepalives.next_tick());
            let now = Instant::now();
            if now >= this.spoke + *interval / 4 {
                (this.spoke, this.in_a_row) = (now, this.in_a_row.saturating_add(1));
                // A session whose peer is silent stays awake, so that its reader gives it up.
                let dormant = this.in_a_row >= KEEPALIVES_BEFORE_DORMANCY
                    && calls.as_ref().is_some_and(|calls| calls.count() == 0)
                    && heard.ago().is_none_or(|ago| ago <= *interval * 2);
                if dormant {
                    heard.set_dormant(true);
                }
                return Poll::Ready(Some(Frame { dormant, ..Frame::default() }));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::{StreamExt, stream};
    use tokio::time::timeout;

    const INTERVAL: Duration = Duration::from_millis(500);

    /// Which of the frames until a long silence are dormant; at most five.
    async fn next_frames(frames: &mut (impl Stream<Item = Frame> + Unpin)) -> Vec<bool> {
        let mut dormant = Vec::new();
        while dormant.len() < 5
            && let Ok(Some(frame)) = timeout(10 * INTERVAL, frames.next()).await
        {
            dormant.push(frame.dormant);
        }
        dormant
    }

    #[tokio::test(start_paused = true)]
    async fn a_dialler_is_silent_from_its_last_response_until_its_next_message() {
        let (heard, calls) = (Heard::new(), Arc::new(Pending::new()));
        let (send, mut sent) = tokio::sync::mpsc::channel(1);
        let keepalives = Keepalives::new(INTERVAL, &heard).dormant_without(Some(calls.clone()));
        let frames = &mut keepalives.added_to(stream::poll_fn(move |cx| sent.poll_recv(cx)));
        assert_eq!(next_frames(frames).await, [false, false, true]);

        let call = calls.open(Instant::now(), None).unwrap();
        send.try_send(Frame::default()).unwrap();
        assert_eq!(next_frames(frames).await, [false; 5]);
        assert!(!heard.is_dormant());
        drop(call);
        assert_eq!(next_frames(frames).await, [false; 5], "the peer is silent");
        heard.note();
        assert_eq!(next_frames(frames).await, [true]);
    }
}
