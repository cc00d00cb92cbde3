//! Decides when a stream sends its next batch: on the common tick while its table is under load, and otherwise
//! immediately, but not sooner than an interval after the previous batch.
//!
//! # Invariants
//!
//! - A stream that was told to wait is woken, even if the interval ends before it begins to wait. A sealed partition
//!   has no further writes or closed timestamps that would wake it.
//! - A change waits for one interval at most.

use meridian_runtime as rt;
use std::time::Duration;

/// The interval between ticks, and the minimum between two batches otherwise. Under steady load, a batch then carries
/// several changes, and costs the other region one commit instead of several.
pub const BATCH_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Default)]
pub struct Pace {
    /// The end of the current wait, until [`Pace::may_send`] has found it to be over.
    until: Option<rt::Instant>,
    /// Whether the latest wait was for a tick.
    is_on_tick: bool,
}

impl Pace {
    pub fn sent(&mut self) {
        if !self.is_on_tick {
            self.until = Some(rt::now() + BATCH_INTERVAL);
        }
    }

    /// `next_tick` is the tick for which the stream must wait, unless it is waiting already.
    pub fn may_send(&mut self, next_tick: impl FnOnce() -> Option<rt::Instant>) -> bool {
        match self.until {
            Some(until) if rt::now() >= until => self.until = None,
            Some(_) => {}
            None => {
                self.until = next_tick();
                self.is_on_tick = self.until.is_some();
            }
        }
        self.until.is_none()
    }

    pub fn is_waiting(&self) -> bool {
        self.until.is_some()
    }

    /// Completes when [`Pace::may_send`] should be called again; never unless the stream is waiting.
    pub async fn elapsed(&self) {
        match self.until {
            Some(until) => rt::sleep_until(until).await,
            None => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_delayed_stream_is_woken_once_however_late_it_begins_to_wait() {
        let wakes = async |pace: &Pace| rt::timeout(Duration::from_secs(60), pace.elapsed()).await;
        let mut pace = Pace::default();
        for preemption in [Duration::ZERO, BATCH_INTERVAL, 2 * BATCH_INTERVAL] {
            pace.sent();
            assert!(!pace.may_send(|| None));
            tokio::time::advance(preemption).await;
            assert!(wakes(&pace).await.is_ok(), "{preemption:?}");
            assert!(pace.may_send(|| None));
            assert!(wakes(&pace).await.is_err(), "{preemption:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_waits_for_a_tick_or_for_the_interval_but_never_for_both() {
        let next_tick = || Some(rt::now() + BATCH_INTERVAL / 4);
        let mut pace = Pace::default();
        assert!(pace.may_send(|| None));
        pace.sent();
        pace.elapsed().await;
        assert!(pace.may_send(next_tick));

        assert!(!pace.may_send(next_tick));
        tokio::time::advance(BATCH_INTERVAL / 4).await;
        assert!(pace.may_send(next_tick));
        pace.sent();
        assert!(!pace.is_waiting());
    }
}
