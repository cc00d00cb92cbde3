//! Decides when the updates of a global index are sent and committed.
//!
//! Under load, all partitions of a table send on a common tick, and each partition of the index commits what they have
//! sent in one entry.
//!
//! # Invariants
//!
//! - The changes of a quiet table, a backlog and hurried changes wait for no tick.
//!
//! Tested below.

use crate::partitions::pacing::Pacing;
use meridian_base::Position;
use meridian_runtime as rt;
use std::time::Duration;

/// Leaves 40 ms for the commit within an index lag of 100 ms.
const TICK: Duration = Duration::from_millis(60);
/// For how long after a tick an index partition waits for the batches of other sources.
const GATHERING: Duration = Duration::from_millis(5);
/// The minimum time between two batches, so that a batch carries several changes even without a tick.
const BATCH_INTERVAL_MIN: Duration = Duration::from_millis(10);

/// The pace at which one partition of a table sends its changes to one index.
#[derive(Default)]
pub struct IndexPace {
    /// When the last batch was started.
    began: Option<rt::Instant>,
    /// Whether the last batch took every change, in less than a tick.
    keeps_up: bool,
}

impl IndexPace {
    /// Waits until the changes after `sent` are due. `now_ms` reads the wall clock.
    pub async fn await_turn(&mut self, pacing: &Pacing, sent: Position, now_ms: impl Fn() -> u64) {
        let interval = rt::knobs().index_batch_interval.unwrap_or(BATCH_INTERVAL_MIN);
        if let Some(began) = self.began.filter(|began| began.elapsed() < interval) {
            rt::sleep_until(began + interval).await;
        }
        if self.keeps_up
            && let Some(tick) = pacing.next_tick(TICK, now_ms())
        {
            tokio::select! {
                biased;
                () = pacing.indexes.hurried(sent) => {}
                () = rt::sleep_until(tick) => {}
            }
        }
        self.began = Some(rt::now());
    }

    /// Records that the index has accepted a batch. `has_backlog` is true if the batch had no room for some changes.
    pub fn record_accepted(&mut self, has_backlog: bool) {
        self.keeps_up = !has_backlog && self.began.is_some_and(|began| began.elapsed() < TICK);
    }
}

/// Until when an index partition under load waits for the other batches of the tick that has just passed.
pub(crate) fn gathers_until(pacing: &Pacing, now_ms: u64) -> Option<rt::Instant> {
    let next_tick = pacing.next_tick(TICK, now_ms)?;
    (next_tick + GATHERING).checked_sub(TICK).filter(|until| rt::now() < *until)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const SENT: Position = Position(7);

    fn loaded() -> Pacing {
        let pacing = Pacing::default();
        pacing.record_writes(100);
        pacing.record_writes(100);
        pacing
    }

    /// How long a batch waits that is ready 15 ms after a tick. The previous one took `took`.
    async fn wait(pacing: &Pacing, took: Duration, has_backlog: bool) -> Duration {
        let mut pace = IndexPace::default();
        pace.await_turn(pacing, SENT, || 15).await;
        tokio::time::advance(took).await;
        pace.record_accepted(has_backlog);
        let began = rt::now();
        pace.await_turn(pacing, SENT, || 15).await;
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_source_that_keeps_up_with_a_load_waits_for_the_tick() {
        assert_eq!(wait(&loaded(), 20 * MS, false).await, 45 * MS);
        assert_eq!(wait(&Pacing::default(), 20 * MS, false).await, Duration::ZERO, "quiet");
        assert_eq!(wait(&Pacing::default(), 4 * MS, false).await, 6 * MS, "two batches in a row");
        assert_eq!(wait(&loaded(), 20 * MS, true).await, Duration::ZERO, "a backlog");
        assert_eq!(wait(&loaded(), 70 * MS, false).await, Duration::ZERO, "a slow index");
    }

    #[tokio::test(start_paused = true)]
    async fn hurrying_ends_the_wait_for_a_tick() {
        let pacing = loaded();
        let hurry_at = rt::now() + 30 * MS;
        let hurry = async {
            rt::sleep_until(hurry_at).await;
            pacing.indexes.hurry(SENT.next());
        };
        let (waited, ()) = tokio::join!(wait(&pacing, 20 * MS, false), hurry);
        assert_eq!(waited, 10 * MS);
    }

    #[tokio::test(start_paused = true)]
    async fn an_index_partition_waits_only_under_load_and_just_after_a_tick() {
        assert_eq!(gathers_until(&loaded(), 62), Some(rt::now() + 3 * MS));
        assert_eq!(gathers_until(&loaded(), 65), None);
        assert_eq!(gathers_until(&Pacing::default(), 62), None);
    }
}
