//! Keeps a minimum interval between the batches of one stream.
//!
//! # Invariants
//!
//! - A stream that was told to wait is woken, even if the interval ends before it begins to wait. A sealed partition
//!   has no further writes or closed timestamps that would wake it.

use meridian_runtime as rt;
use std::time::Duration;

/// Least time between two batches: under a steady flow one carries several changes, and costs the
/// other region one commit instead of several.
const BATCH_INTERVAL_MIN: Duration = Duration::from_millis(20);

/// The end of the current interval, until [`Pace::may_send`] has found it to be over.
#[derive(Default)]
pub struct Pace(Option<rt::Instant>);

impl Pace {
    pub fn sent(&mut self) {
        self.0 = Some(rt::now() + BATCH_INTERVAL_MIN);
    }

    pub fn may_send(&mut self) -> bool {
        self.0.take_if(|end| rt::now() >= *end);
        self.0.is_none()
    }

    /// Completes when [`Pace::may_send`] should be called again; never if it has permitted sending since the last batch.
    pub async fn elapsed(&self) {
        match self.0 {
            Some(end) => rt::sleep_until(end).await,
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
        for preemption in [Duration::ZERO, BATCH_INTERVAL_MIN, 2 * BATCH_INTERVAL_MIN] {
            pace.sent();
            assert!(!pace.may_send());
            tokio::time::advance(preemption).await;
            assert!(wakes(&pace).await.is_ok(), "{preemption:?}");
            assert!(pace.may_send());
            assert!(wakes(&pace).await.is_err(), "{preemption:?}");
        }
    }
}
