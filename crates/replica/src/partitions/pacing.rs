//! Decides when the work that follows a partition's writes may wait, so that it shares entries, messages and syncs.
//!
//! The decision depends on the rate at which this node's leaders write to the partition's table. A quiet table therefore
//! never waits because another one is busy.
//!
//! # Invariants
//!
//! - Ticks are multiples of their interval on the wall clock, so all partitions and nodes share them.
//! - Nothing at or before a [hurried](Hurry) position waits for a tick.
//!
//! Tested below, and by `cluster_tests/regions/housekeeping.rs` of `meridian-node`.

use meridian_base::{Announcement, Position, TableId};
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;
use tokio::sync::watch;

/// The period over which writes are counted.
const WINDOW: Duration = Duration::from_millis(500);
/// A table is under load on a node from this many writes in a window, which is 40 a second. Below that, a tick would
/// add lag and combine almost nothing.
const LOADED_WRITES_MIN: usize = 20;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("the lock is not poisoned")
}

/// The time from `now_ms` until the wall clock next shows a multiple of `interval`.
pub fn until_tick(interval: Duration, now_ms: u64) -> Duration {
    let interval_ms = u64::try_from(interval.as_millis()).unwrap_or(u64::MAX).max(1);
    Duration::from_millis(interval_ms - now_ms % interval_ms)
}

/// The recent writes of one table on this node.
#[derive(Default)]
struct TableActivity {
    window_end: Option<rt::Instant>,
    writes: usize,
    written_at: Option<rt::Instant>,
    loaded_until: Option<rt::Instant>,
    /// The latest tick of each interval. The wall clock has whole milliseconds, so partitions that computed a tick
    /// separately would wake at different times.
    ticks: BTreeMap<Duration, rt::Instant>,
}

/// The activity of the tables that have an open replica on this node.
#[derive(Default)]
pub struct TableActivities(Mutex<BTreeMap<TableId, Weak<Mutex<TableActivity>>>>);

impl TableActivities {
    /// Creates the pacing of a replica that is being opened.
    pub fn new_pacing(&self, table: TableId) -> Pacing {
        let mut tables = lock(&self.0);
        if let Some(activity) = tables.get(&table).and_then(Weak::upgrade) {
            return Pacing { activity, ..Pacing::default() };
        }
        tables.retain(|_, activity| activity.strong_count() > 0);
        let pacing = Pacing::default();
        tables.insert(table, Arc::downgrade(&pacing.activity));
        pacing
    }
}

/// The position in the change log up to which one kind of consumer must not wait.
#[derive(Default)]
pub struct Hurry(watch::Sender<Position>);

impl Hurry {
    /// Makes the consumers send everything up to a position without waiting.
    pub fn hurry(&self, upto: Position) {
        self.0.send_if_modified(|hurried| {
            let advances = *hurried < upto;
            *hurried = upto.max(*hurried);
            advances
        });
    }

    /// Whether a consumer that has sent the changes up to `sent` must not wait.
    pub fn is_hurried(&self, sent: Position) -> bool {
        *self.0.borrow() > sent
    }

    /// Completes once [`Hurry::is_hurried`] is true.
    pub async fn hurried(&self, sent: Position) {
        // The channel cannot be closed, because `self` owns the sender.
        let _ = self.0.subscribe().wait_for(|hurried| *hurried > sent).await;
    }
}

/// The pacing of one replica, which its pipeline and its leader tasks share.
#[derive(Default)]
pub struct Pacing {
    activity: Arc<Mutex<TableActivity>>,
    pub replicators: Hurry,
    pub indexes: Hurry,
    holds_notes: AtomicBool,
    announcements: Mutex<Vec<Announcement>>,
}

impl Pacing {
    /// Counts the writes of an entry.
    pub(crate) fn record_writes(&self, writes: usize) {
        let now = rt::now();
        let mut activity = lock(&self.activity);
        if activity.window_end.is_none_or(|end| now >= end) {
            activity.window_end = Some(now + WINDOW);
            activity.writes = 0;
        }
        let before = activity.writes;
        activity.writes = before.saturating_add(writes);
        activity.written_at = Some(now);
        // A single large entry is not a load.
        if before > 0 && activity.writes >= LOADED_WRITES_MIN {
            activity.loaded_until = Some(now + 2 * WINDOW);
        }
    }

    /// When a leader on this node last wrote to the table.
    pub(crate) fn table_written_at(&self) -> Option<rt::Instant> {
        lock(&self.activity).written_at
    }

    /// The next common tick, or `None` unless the table is under load. `now_ms` is the time of the wall clock.
    pub fn next_tick(&self, interval: Duration, now_ms: u64) -> Option<rt::Instant> {
        let now = rt::now();
        let mut activity = lock(&self.activity);
        if activity.loaded_until.is_none_or(|until| now >= until) {
            return None;
        }
        let tick = activity.ticks.entry(interval).or_insert(now);
        if *tick <= now {
            *tick = now + until_tick(interval, now_ms);
        }
        Some(*tick)
    }

    /// Whether notes are waiting for the partition's next entry.
    pub fn holds_notes(&self) -> bool {
        self.holds_notes.load(Ordering::Relaxed)
    }

    pub(crate) fn set_holds_notes(&self, holds_notes: bool) {
        self.holds_notes.store(holds_notes, Ordering::Relaxed);
    }

    /// The latest announcements that the leader has held. They may be newer than those in the marks.
    pub fn announcements(&self) -> Vec<Announcement> {
        lock(&self.announcements).clone()
    }

    pub(crate) fn record_announcement(&self, new: &Announcement) {
        let is_same =
            |known: &Announcement| known.region == new.region && known.partition == new.partition;
        let mut all = lock(&self.announcements);
        if all.iter().any(|it| it.supersedes(new) || is_same(it) && it.closed > new.closed) {
            return;
        }
        all.retain(|known| !is_same(known) && !new.supersedes(known));
        all.push(new.clone());
    }

    pub(crate) fn forget_announcements(&self) {
        lock(&self.announcements).clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    const TICK: Duration = Duration::from_millis(20);

    async fn write_for_a_second(pacing: &Pacing, rate: u32) {
        for _ in 0..rate {
            pacing.record_writes(1);
            tokio::time::advance(Duration::from_secs(1) / rate).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_partitions_of_a_table_share_ticks_only_while_it_is_under_load() {
        let tables = TableActivities::default();
        let written = tables.new_pacing(TableId(1));
        let sibling = tables.new_pacing(TableId(1));
        let other = tables.new_pacing(TableId(2));
        other.record_writes(100);
        assert_eq!(other.next_tick(TICK, 0), None);
        write_for_a_second(&written, 30).await;
        assert_eq!(written.next_tick(TICK, 0), None);

        write_for_a_second(&written, 100).await;
        let tick = Some(rt::now() + Duration::from_millis(13));
        assert_eq!(written.next_tick(TICK, 1_007), tick);
        tokio::time::advance(Duration::from_micros(500)).await;
        assert_eq!(sibling.next_tick(TICK, 1_007), tick);
        assert_eq!(other.next_tick(TICK, 1_007), None);

        tokio::time::advance(2 * WINDOW).await;
        assert_eq!(written.next_tick(TICK, 0), None);
    }

    #[test]
    fn only_the_changes_up_to_the_hurried_position_are_hurried() {
        let hurry = Hurry::default();
        hurry.hurry(Position(5));
        hurry.hurry(Position(3));
        assert!(hurry.hurried(Position(4)).now_or_never().is_some());
        assert!(!hurry.is_hurried(Position(5)));
    }
}
