//! Lets the tasks that are ready add their entries before a sync.
//!
//! A fast disk leaves little time for a batch to form. With many busy partitions, the syncs then take processor time
//! that requests are waiting for.
//!
//! # Invariants
//!
//! - The writer waits only for tasks that can run now, and only while recent syncs were shared by different groups.
//!   A lone request therefore does not wait.
//!
//! Tested below.

use std::collections::BTreeSet;
use std::sync::mpsc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// The number of active groups from which waiting is worthwhile. With fewer, the groups' pipelines form the batches.
const GROUPS_MIN: usize = 8;
/// The number of entries over which active groups are counted.
const WINDOW_ENTRIES: usize = 32;
/// Each yield lets the runtime poll a few dozen ready tasks, and returns immediately if there are none.
const YIELDS: usize = 3;
const YIELD_TIME_MAX: Duration = Duration::from_millis(5);

pub(super) struct Batching {
    runtime: Option<Handle>,
    groups: BTreeSet<u64>,
    entries: usize,
    syncs: usize,
    is_worthwhile: bool,
}

impl Batching {
    pub(super) fn new() -> Batching {
        let runtime = Handle::try_current().ok();
        let groups = BTreeSet::new();
        Batching { runtime, groups, entries: 0, syncs: 0, is_worthwhile: false }
    }

    /// Records the group of each entry of a sync.
    pub(super) fn note(&mut self, groups: impl Iterator<Item = u64>) {
        self.syncs += 1;
        for group in groups {
            self.entries += 1;
            self.groups.insert(group);
        }
        if self.entries >= WINDOW_ENTRIES || self.syncs >= WINDOW_ENTRIES {
            self.is_worthwhile =
                self.groups.len() >= GROUPS_MIN && 2 * self.entries >= 3 * self.syncs;
            self.entries = 0;
            self.syncs = 0;
            self.groups.clear();
        }
    }

    /// Runs `work`, and blocks the writer's thread while the tasks that are ready run. Under load, `work` runs on the
    /// runtime too, so that the tasks which it wakes cost one wake-up of a thread together.
    pub(super) fn run_before_ready_tasks(&self, work: impl FnOnce() + Send + 'static) {
        let Some(runtime) = self.runtime.as_ref().filter(|_| self.is_worthwhile) else {
            return work();
        };
        let (done, is_done) = mpsc::sync_channel::<()>(0);
        runtime.spawn(async move {
            work();
            let began = Instant::now();
            for _ in (0..YIELDS).take_while(|_| began.elapsed() < YIELD_TIME_MAX) {
                tokio::task::yield_now().await;
            }
            drop(done);
        });
        let _ = is_done.recv();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_syncs_that_many_groups_share_are_delayed() {
        let mut batching = Batching::new();
        for (groups, per_sync, expected) in
            [(100, 2, true), (100, 1, false), (4, 4, false), (100, 9, true), (1, 0, false)]
        {
            let mut numbers = (0..groups).cycle();
            (0..2 * WINDOW_ENTRIES).for_each(|_| batching.note(numbers.by_ref().take(per_sync)));
            assert_eq!(batching.is_worthwhile, expected, "{groups}, {per_sync}");
        }
    }
}
