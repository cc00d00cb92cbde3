//! Keepalives, and dormant sessions, which send none.
//!
//! # Invariants
//!
//! - A side that is not dormant is silent for at most 1.25 intervals.
//! - The dialler makes a session dormant only while no call is pending and the peer's keepalives arrive. The dialler's
//!   next message wakes both sides.
//! - The urgent session is never dormant, because it shows whether the peer is alive.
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
use crate::connection::frame_reader::{Activity, Half};
use crate::proto::Frame;

/// A session becomes dormant instead of sending this many keepalives in a row.
const KEEPALIVES_BEFORE_DORMANCY: u32 = 3;

/// When one side of a connection sends keepalives.
pub(crate) struct Keepalives {
    interval: Duration,
    activity: Arc<Activity>,
    /// The calls of a dialler that may make its session dormant.
    calls: Option<Arc<Pending>>,
}

impl Keepalives {
    pub(crate) fn new(interval: Duration, activity: &Arc<Activity>) -> Keepalives {
        Keepalives { interval, activity: Arc::clone(activity), calls: None }
    }

    pub(crate) fn dormant_when_idle(self, calls: Option<Arc<Pending>>) -> Keepalives {
        Keepalives { calls, ..self }
    }

    pub(crate) fn wrap<S>(self, frames: S) -> WithKeepalives<S> {
        let timer = Box::pin(sleep_until(self.next_tick()));
        WithKeepalives {
            frames,
            keepalives: self,
            last_sent: Instant::now(),
            consecutive_keepalives: 0,
            timer,
        }
    }

    /// All streams of a process send their keepalives at the same moments, so that an idle node wakes once for them.
    fn next_tick(&self) -> Instant {
        rt::next_tick(self.interval, Duration::ZERO)
    }
}

pub(crate) struct WithKeepalives<S> {
    frames: S,
    keepalives: Keepalives,
    last_sent: Instant,
    consecutive_keepalives: u32,
    timer: Pin<Box<Sleep>>,
}

impl<S: Stream<Item = Frame> + Unpin> Stream for WithKeepalives<S> {
    type Item = Frame;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Frame>> {
        let this = &mut *self;
        let Keepalives { interval, activity, calls } = &this.keepalives;
        if let Poll::Ready(frame) = Pin::new(&mut this.frames).poll_next(cx) {
            this.last_sent = Instant::now();
            this.consecutive_keepalives = 0;
            if calls.is_some() {
                activity.set_dormant(false);
            }
            return Poll::Ready(frame);
        }
        ready!(activity.poll_awake(Half::Writer, cx));
        loop {
            ready!(this.timer.as_mut().poll(cx));
            this.timer.as_mut().reset(this.keepalives.next_tick());
            let now = Instant::now();
            if now >= this.last_sent + *interval / 4 {
                this.last_sent = now;
                this.consecutive_keepalives = this.consecutive_keepalives.saturating_add(1);
                // A session whose peer is silent stays awake, so that its reader times out.
                let dormant = this.consecutive_keepalives >= KEEPALIVES_BEFORE_DORMANCY
                    && calls.as_ref().is_some_and(|calls| calls.count() == 0)
                    && activity.silence().is_none_or(|silence| silence <= *interval * 2);
                if dormant {
                    activity.set_dormant(true);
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
        let activity = Activity::new();
        let calls = Arc::new(Pending::new());
        let (send, mut sent) = tokio::sync::mpsc::channel(1);
        let keepalives =
            Keepalives::new(INTERVAL, &activity).dormant_when_idle(Some(calls.clone()));
        let frames = &mut keepalives.wrap(stream::poll_fn(move |cx| sent.poll_recv(cx)));
        assert_eq!(next_frames(frames).await, [false, false, true]);

        let call = calls.open(Instant::now(), None).unwrap();
        send.try_send(Frame::default()).unwrap();
        assert_eq!(next_frames(frames).await, [false; 5]);
        assert!(!activity.is_dormant());
        drop(call);
        assert_eq!(next_frames(frames).await, [false; 5], "the peer is silent");
        activity.record();
        assert_eq!(next_frames(frames).await, [true]);
    }
}
