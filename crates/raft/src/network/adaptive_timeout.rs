//! An adaptive timeout for appending entries to a member, based on its past latency.

use std::time::Duration;

/// The timeout of an empty message, which allows for a round trip and a slow sync.
const BASE_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// The assumed bandwidth before any measurement: 8 Mbit/s.
const BYTES_PER_S: u64 = 1_000_000;
/// The ratio of the timeout to the last measured latency.
const SLACK: u32 = 3;
/// The largest multiple of the base timeout.
const FACTOR_MAX: u32 = 64;

/// The timeout of one member, as a multiple of the base timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AdaptiveTimeout {
    factor: u32,
}

impl Default for AdaptiveTimeout {
    fn default() -> Self {
        AdaptiveTimeout { factor: 1 }
    }
}

fn base_timeout(bytes: usize) -> Duration {
    let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
    BASE_TIMEOUT_MIN + Duration::from_micros(bytes.saturating_mul(1_000_000) / BYTES_PER_S)
}

impl AdaptiveTimeout {
    /// The timeout for a message of this size.
    pub(super) fn timeout(self, bytes: usize) -> Duration {
        base_timeout(bytes) * self.factor
    }

    /// Adapts to the duration of a call. A failure before the timeout, such as a refused connection, changes nothing.
    pub(super) fn learn(&mut self, bytes: usize, took: Duration, responded: bool) {
        let factor = if responded {
            let needed = took.as_millis() * u128::from(SLACK) / base_timeout(bytes).as_millis();
            // Small messages in between do not reset the timeout for the next large one.
            u32::try_from(needed).unwrap_or(FACTOR_MAX).max(self.factor / 2)
        } else if took >= self.timeout(bytes) {
            self.factor * 2
        } else {
            self.factor
        };
        self.factor = factor.clamp(1, FACTOR_MAX);
    }
}
