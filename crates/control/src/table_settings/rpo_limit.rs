//! The RPO limit of a global table: how far a region's writes may run ahead of replication.
//!
//! Tested below.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// A duration from [`RpoLimit::MIN`] to [`RpoLimit::MAX`]. It is stored in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RpoLimit(u64);

impl RpoLimit {
    /// Allows time for an election in the other region and for the announcement interval of an idle partition.
    pub const MIN: RpoLimit = RpoLimit(5_000);
    pub const MAX: RpoLimit = RpoLimit(24 * 3_600_000);

    pub fn from_ms(ms: u64) -> Result<RpoLimit, RpoLimitOutOfRange> {
        let is_valid = (RpoLimit::MIN.0..=RpoLimit::MAX.0).contains(&ms);
        if is_valid { Ok(RpoLimit(ms)) } else { Err(RpoLimitOutOfRange) }
    }

    pub fn ms(self) -> u64 {
        self.0
    }
}

impl TryFrom<Duration> for RpoLimit {
    type Error = RpoLimitOutOfRange;

    fn try_from(limit: Duration) -> Result<RpoLimit, RpoLimitOutOfRange> {
        RpoLimit::from_ms(u64::try_from(limit.as_millis()).unwrap_or(u64::MAX))
    }
}

/// Formats the limit in the syntax of the command line.
impl fmt::Display for RpoLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = [(3_600_000, "h"), (60_000, "m"), (1_000, "s")];
        let whole = units.into_iter().find(|(ms, _)| self.0.is_multiple_of(*ms));
        let (ms, unit) = whole.unwrap_or((1, "ms"));
        write!(f, "{}{unit}", self.0 / ms)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an RPO limit must be at least {} and at most {}", RpoLimit::MIN, RpoLimit::MAX)]
pub struct RpoLimitOutOfRange;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_lies_between_five_seconds_and_a_day() {
        for (ms, shown) in [(5_000, "5s"), (7_500, "7500ms"), (120_000, "2m"), (86_400_000, "24h")]
        {
            assert_eq!(RpoLimit::from_ms(ms).unwrap().to_string(), shown);
        }
        for ms in [0, 4_999, 86_400_001] {
            assert_eq!(RpoLimit::from_ms(ms), Err(RpoLimitOutOfRange));
        }
        assert_eq!(RpoLimit::try_from(Duration::MAX), Err(RpoLimitOutOfRange));
    }
}
