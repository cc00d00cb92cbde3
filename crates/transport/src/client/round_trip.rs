//! The network round trip to a peer, estimated as the fastest recent call.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::poison::lock;

/// Calls older than this are ignored. Even an idle node makes three calls in this time, to compare
/// clocks.
const WINDOW: Duration = Duration::from_secs(16);
const SAMPLES_MAX: usize = 64;

/// The end times and durations of the calls that can still become the fastest in the window. Both
/// ascend.
#[derive(Default)]
pub(crate) struct RoundTrips(Mutex<VecDeque<(Instant, Duration)>>);

impl RoundTrips {
    pub(crate) fn record(&self, took: Duration) {
        let mut samples = lock(&self.0);
        let now = Instant::now();
        samples.retain(|(at, other)| *other < took && now - *at < WINDOW);
        samples.truncate(SAMPLES_MAX - 1);
        samples.push_back((now, took));
    }

    pub(crate) fn fastest(&self) -> Option<Duration> {
        lock(&self.0).iter().find(|(at, _)| at.elapsed() < WINDOW).map(|(_, took)| *took)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_fastest_call_counts_until_it_leaves_the_window() {
        let trips = RoundTrips::default();
        let ms = Duration::from_millis;
        [90, 60, 300].into_iter().for_each(|took| trips.record(ms(took)));
        tokio::time::advance(WINDOW / 2).await;
        trips.record(ms(200));
        assert_eq!(trips.fastest(), Some(ms(60)));
        tokio::time::advance(WINDOW / 2).await;
        assert_eq!(trips.fastest(), Some(ms(200)));
        tokio::time::advance(WINDOW / 2).await;
        assert_eq!(trips.fastest(), None);
    }
}
