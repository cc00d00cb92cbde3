//! Notices which tables the clients of this region write to.

use crate::plans::state::Plans;
use meridian_base::{PartitionId, TableId};
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Each survey lists all partitions of the tables.
const INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct WriteCounts {
    /// By partition and leader, as last surveyed.
    counts: BTreeMap<(PartitionId, u64), u64>,
    surveyed: Option<rt::Instant>,
}

impl WriteCounts {
    /// Those of the tables that were written since the last survey; none until the next is due.
    pub async fn recently_written_tables(
        &mut self,
        plans: &Plans,
        tables: BTreeSet<TableId>,
    ) -> BTreeSet<TableId> {
        let is_due = self.surveyed.is_none_or(|at| at.elapsed() >= INTERVAL);
        let Some((first, last)) = tables.first().zip(tables.last()).filter(|_| is_due) else {
            return BTreeSet::new();
        };
        let surveyed = plans.regions.client_writes(*first..=*last).await;
        let before = std::mem::take(&mut self.counts);
        let mut written = BTreeSet::new();
        for writes in surveyed.into_iter().filter(|it| tables.contains(&it.table)) {
            let key = (writes.partition, writes.leader);
            let count = writes.count;
            written.extend((count > 0 && before.get(&key) != Some(&count)).then_some(writes.table));
            self.counts.insert(key, count);
        }
        self.surveyed = Some(rt::now());
        written
    }
}
