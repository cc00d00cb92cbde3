//! The second that a table is restored to, on the wall clock and on the clock of the drill.
//!
//! The nodes timestamp their commits with the wall clock in whole milliseconds, and a restore to
//! second T includes those up to T.000. The boundary is therefore the moment at which the wall
//! clock reaches T.001. The drill reads both clocks alternately at that moment, which locates the
//! boundary on its own clock to within the duration of one reading.
//!
//! # Invariants
//!
//! - The boundary lies in `earliest..=latest` as long as the wall clock is not set within
//!   milliseconds of it.
//!
//! Tested below.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use meridian_base::CLOCK_SKEW_MS_MAX;

use crate::workload::record::{Clock, Nanos};

/// The chosen second is at least this far in the future.
const LEAD_TIME: Duration = Duration::from_millis(200);
/// The resolution of commit timestamps.
const TIMESTAMP_RESOLUTION: Duration = Duration::from_millis(1);
/// The number of times that both clocks are read. The fastest reading is used.
const READINGS: u32 = 64;

/// The boundary between the writes that a restore includes and those that it excludes, on the drill's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cutoff {
    /// The restore includes every write that was acknowledged before this time.
    pub earliest: Nanos,
    /// The restore excludes every write that began at or after this time.
    pub latest: Nanos,
}

impl Cutoff {
    /// Widens the interval, because the nodes timestamp the commits and their clocks may differ from the drill's.
    pub fn with_clock_skew(self) -> Cutoff {
        let skew = CLOCK_SKEW_MS_MAX * 1_000_000;
        Cutoff {
            earliest: self.earliest.saturating_sub(skew),
            latest: self.latest.saturating_add(skew),
        }
    }
}

/// A whole second in the past to which a table can be restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestorePoint {
    /// Seconds since the Unix epoch.
    pub epoch_s: u64,
    /// The same time on the drill's clock.
    pub cutoff: Cutoff,
}

/// The wall-clock time since the Unix epoch.
pub fn wall_time() -> anyhow::Result<Duration> {
    SystemTime::now().duration_since(UNIX_EPOCH).context("the wall clock is before 1970")
}

/// Waits for the next whole second, and returns within milliseconds after it.
pub async fn next_second(clock: Clock) -> anyhow::Result<RestorePoint> {
    let epoch_s = (wall_time()? + LEAD_TIME).as_secs() + 1;
    let boundary = Duration::from_secs(epoch_s) + TIMESTAMP_RESOLUTION;
    loop {
        let now = wall_time()?;
        if now > boundary {
            break;
        }
        tokio::time::sleep(boundary - now + TIMESTAMP_RESOLUTION).await;
    }
    let mut readings = Vec::new();
    for _ in 0..READINGS {
        readings.push((clock.now(), wall_time()?, clock.now()));
    }
    let quickest = readings.into_iter().min_by_key(|(before, _, after)| after - before);
    let (before, wall_time, after) = quickest.context("no reading of the clocks")?;
    Ok(RestorePoint { epoch_s, cutoff: to_drill_clock(boundary, wall_time, before, after)? })
}

/// Converts the wall-clock time `boundary` to the drill's clock. That clock showed `before` and `after` immediately
/// before and after the wall clock showed `wall_time`.
fn to_drill_clock(
    boundary: Duration,
    wall_time: Duration,
    before: Nanos,
    after: Nanos,
) -> anyhow::Result<Cutoff> {
    let since = wall_time.checked_sub(boundary).context("the wall clock was set back")?;
    let since = u64::try_from(since.as_nanos())?;
    let earliest = before.checked_sub(since).context("the wall clock was set forward")?;
    Ok(Cutoff { earliest, latest: after.saturating_sub(since) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_is_as_far_back_as_the_wall_clock_says() {
        let boundary = Duration::from_millis(5_001);
        let cutoff = to_drill_clock(boundary, Duration::from_millis(5_003), 10_000_000, 10_000_700);
        assert_eq!(cutoff.unwrap(), Cutoff { earliest: 8_000_000, latest: 8_000_700 });
        assert!(to_drill_clock(boundary, Duration::from_millis(5_000), 1, 2).is_err());
        assert!(to_drill_clock(boundary, Duration::from_millis(5_003), 1, 2).is_err());
    }

    #[tokio::test]
    async fn the_next_second_is_over_and_lies_between_two_readings() {
        let clock = Clock::start();
        let before = wall_time().unwrap();
        let restore_point = next_second(clock).await.unwrap();
        let second = Duration::from_secs(restore_point.epoch_s);
        assert!(second > before && second + TIMESTAMP_RESOLUTION < wall_time().unwrap());
        assert!(restore_point.cutoff.earliest <= restore_point.cutoff.latest);
        assert!(restore_point.cutoff.latest < clock.now());
    }
}
