//! Closes timestamps for a partition whose writes do not close them often enough.
//!
//! Partitions close at common multiples of the wall clock. A node therefore confirms its leaderships with one batch of
//! heartbeats, and announces the timestamps with one call to each receiving node.
//!
//! # Invariants
//!
//! - The pipeline chooses each timestamp and then confirms the leadership. This module only decides when.
//! - Omitting a round never makes the newest closed timestamp older than [`INTERVAL`].
//!
//! Tested below, and by `cluster/budget_tests.rs` of `meridian-sim`.

use meridian_base::{Clock, PartitionId};
use meridian_partition::ClosedTimestamp;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::pacing::until_tick;
use meridian_runtime as rt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// The interval between the rounds of a partition that was written recently.
const INTERVAL: Duration = Duration::from_millis(200);
/// The interval once the partition has received no write for [`IDLE_AFTER`].
const INTERVAL_IDLE: Duration = Duration::from_millis(500);
const IDLE_AFTER: Duration = Duration::from_secs(5);
/// A write replaces a round if it has closed a timestamp of at most this age.
const WRITE_AGE_MS_MAX: u64 = 50;
/// The interval after an omitted round, and the distance between phases.
const STEP_MS: u64 = 100;
/// This many consecutive partitions share a phase. If thousands closed at once, they would delay requests.
const PARTITIONS_PER_PHASE: u64 = 256;
const PHASES: u64 = 5;

/// The closed timestamps of a partition, which its replicators share.
#[derive(Default)]
pub struct ClosedTimestamps {
    /// The latest timestamp that a round has closed.
    by_round: watch::Sender<Option<ClosedTimestamp>>,
    /// The time of the latest timestamp that a replicator has found in the change log.
    by_write_ms: AtomicU64,
}

impl ClosedTimestamps {
    /// Watches the timestamps that are closed without a write.
    pub fn watch_rounds(&self) -> watch::Receiver<Option<ClosedTimestamp>> {
        self.by_round.subscribe()
    }

    pub fn record_write(&self, closed_ms: u64) {
        self.by_write_ms.store(closed_ms, Ordering::Relaxed);
    }

    /// Runs the rounds of a leader until it is dropped.
    pub async fn run(self: Arc<Self>, clock: Arc<dyn Clock>, hosted: Arc<HostedPartition>) {
        let mut schedule = Schedule::new(hosted.spec.partition);
        let mut position = None;
        // With an RPO limit, writes wait until the first timestamp is acknowledged.
        let mut is_awaited = hosted.rpo_gate.version_limit().is_some();
        loop {
            if !std::mem::take(&mut is_awaited) {
                rt::sleep(schedule.delay(clock.now_ms())).await;
                if !schedule.needs_round(clock.now_ms(), self.by_write_ms.load(Ordering::Relaxed)) {
                    continue;
                }
            }
            hosted.sleep_state.awake().await;
            let Ok(closed) = hosted.close().await else { continue };
            if position.replace(closed.position) != Some(closed.position) {
                schedule.written_at = rt::now();
            }
            self.by_round.send_replace(Some(closed));
        }
    }
}

struct Schedule {
    phase_ms: u64,
    written_at: rt::Instant,
    /// The number of consecutive ticks that have found a recent write.
    written_ticks: u32,
}

impl Schedule {
    fn new(partition: PartitionId) -> Schedule {
        let phase_ms = partition.0 / PARTITIONS_PER_PHASE % PHASES * STEP_MS;
        Schedule { phase_ms, written_at: rt::now(), written_ticks: 0 }
    }

    /// A single write omits no round, because the partition would then close between the rounds of the others.
    fn omits_rounds(&self) -> bool {
        self.written_ticks > 1
    }

    fn delay(&self, now_ms: u64) -> Duration {
        let interval = if self.omits_rounds() {
            Duration::from_millis(STEP_MS)
        } else if self.written_at.elapsed() < IDLE_AFTER {
            INTERVAL
        } else {
            INTERVAL_IDLE
        };
        until_tick(interval, now_ms.saturating_add(self.phase_ms))
    }

    /// Must be called once at each tick.
    fn needs_round(&mut self, now_ms: u64, by_write_ms: u64) -> bool {
        // After the clock was set back, an old write must not suspend the announcements.
        if now_ms.abs_diff(by_write_ms) <= WRITE_AGE_MS_MAX {
            self.written_ticks = self.written_ticks.saturating_add(1);
        } else {
            self.written_ticks = 0;
        }
        !self.omits_rounds()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The times of the rounds from `now_ms` to 2 s. `last_write_ms` returns the latest write at a time.
    fn rounds(mut schedule: Schedule, mut now_ms: u64, last_write_ms: fn(u64) -> u64) -> Vec<u64> {
        let mut rounds = Vec::new();
        while now_ms < 2_000 {
            now_ms += u64::try_from(schedule.delay(now_ms).as_millis()).unwrap();
            if schedule.needs_round(now_ms, last_write_ms(now_ms)) {
                rounds.push(now_ms);
            }
        }
        rounds
    }

    #[tokio::test(start_paused = true)]
    async fn idle_partitions_close_together_whenever_they_started() {
        let [first, second, distant] = [1, 64, 300].map(|id| Schedule::new(PartitionId(id)));
        tokio::time::advance(IDLE_AFTER).await;
        assert_eq!(rounds(first, 517, |_| 0), [1_000, 1_500, 2_000]);
        assert_eq!(rounds(second, 833, |_| 0), [1_000, 1_500, 2_000]);
        assert_eq!(rounds(distant, 517, |_| 0), [900, 1_400, 1_900, 2_400]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_steady_writes_replace_rounds() {
        let schedule = || Schedule::new(PartitionId(1));
        assert_eq!(rounds(schedule(), 1_000, |now_ms| now_ms - 30), [1_200]);
        let until_1_560 = rounds(schedule(), 1_000, |now_ms| now_ms.min(1_560));
        assert_eq!(until_1_560, [1_200, 1_700, 1_800, 2_000]);
        let all = [1_200, 1_400, 1_600, 1_800, 2_000];
        assert_eq!(rounds(schedule(), 1_000, |_| 1_390), all, "a single write");
        assert_eq!(rounds(schedule(), 1_000, |_| 60_000), all, "the clock was set back");
    }
}
