//! Aligns periodic work, so that an idle process wakes once for many tasks.

use std::sync::LazyLock;
use std::time::Duration;
use tokio::time::{Instant, Sleep};

/// An instant, and the machine's uptime then. Processes on one machine thereby share their ticks.
static ORIGIN: LazyLock<(Instant, Duration)> =
    LazyLock::new(|| (Instant::from_std(std::time::Instant::now()), super::uptime()));

/// The first multiple of `interval` that is more than `delay_min` away. A simulation does not align ticks, because its
/// processes would then always act at the same instants.
pub fn next_tick(interval: Duration, delay_min: Duration) -> Instant {
    let now = super::now();
    if super::simulating() {
        return now + interval;
    }
    let (origin, uptime) = *ORIGIN;
    let phase = (uptime + (now - origin) + delay_min).as_nanos() % interval.as_nanos().max(1);
    now + delay_min + interval - Duration::from_nanos(u64::try_from(phase).unwrap_or(0))
}

/// Waits for one period of a periodic task, which is between a half and one and a half times `interval`.
pub fn tick(interval: Duration) -> Sleep {
    super::sleep_until(next_tick(interval, interval / 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn tasks_that_start_at_different_times_wake_together() {
        let ms = Duration::from_millis;
        LazyLock::force(&ORIGIN);
        tokio::time::sleep_until(ORIGIN.0).await;
        let first = tick(ms(100)).deadline();
        for interval in [100, 500, 200, 1000].map(ms) {
            tokio::time::sleep(ms(37)).await;
            let now = Instant::now();
            let next = tick(interval).deadline();
            assert!((interval / 2..=interval * 3 / 2).contains(&(next - now)));
            assert_eq!((next - first).as_nanos() % ms(100).as_nanos(), 0);
        }
    }
}
