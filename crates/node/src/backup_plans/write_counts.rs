//! Notices which tables the clients of this region write to.

use crate::node::Node;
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
    pub async fn written(&mut self, node: &Node, tables: BTreeSet<TableId>) -> BTreeSet<TableId> {
        let is_due = self.surveyed.is_none_or(|at| at.elapsed() >= INTERVAL);
        let Some((first, last)) = tables.first().zip(tables.last()).filter(|_| is_due) else {
            return BTreeSet::new();
        };
        let status = node.replication.standing_in(&node.options.region, *first..=*last).await;
        let (before, mut written) = (std::mem::take(&mut self.counts), BTreeSet::new());
        for (id, led) in status.led.iter().filter(|(_, led)| tables.contains(&led.table())) {
            let (key, count) = ((*id, led.node), led.client_writes.unwrap_or(0));
            written.extend((count > 0 && before.get(&key) != Some(&count)).then_some(led.table()));
            self.counts.insert(key, count);
        }
        self.surveyed = Some(rt::now());
        written
    }
}
