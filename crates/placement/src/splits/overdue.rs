//! Reports the partitions that this node leads and that should have split long ago.

use super::procedure::obstacle;
use meridian_base::PartitionId;
use meridian_control::region::{RegionState, Stage};
use meridian_replica::context::NodeContext;
use meridian_replica::partitions::hosting::HostedPartition;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A partition is oversized at this multiple of `split_bytes`.
const OVERSIZED_FACTOR: u64 = 2;

/// Why the last attempt to split each partition failed, and the reason that was last logged for it.
#[derive(Default)]
pub struct Overdue {
    failures: BTreeMap<PartitionId, String>,
    logged: BTreeMap<PartitionId, String>,
}

impl Overdue {
    pub fn record_failure(&mut self, partition: PartitionId, reason: String) {
        self.failures.insert(partition, reason);
    }

    /// Sets the gauges, and logs why an oversized partition does not split whenever that reason changes.
    pub fn report(
        &mut self,
        node: &NodeContext,
        state: &RegionState,
        led: &[Arc<HostedPartition>],
    ) {
        let bytes_max = node.options.splits.bytes.saturating_mul(OVERSIZED_FACTOR);
        let mut failures = BTreeMap::new();
        let mut logged = BTreeMap::new();
        let mut oversized = 0;
        let mut splitting = 0;
        for hosted in led {
            let id = hosted.spec.partition;
            let bytes = hosted.replica.header().item_bytes;
            let Some(record) = state.partitions().get(&id) else { continue };
            failures.extend(self.failures.remove_entry(&id));
            splitting += u32::from(record.stage == Stage::Splitting);
            if record.stage != Stage::Active || bytes < bytes_max {
                continue;
            }
            oversized += 1;
            let reason = obstacle(node, state, record, hosted)
                .map(|obstacle| obstacle.to_string())
                .or_else(|| failures.get(&id).cloned());
            let Some(reason) = reason else { continue };
            if self.logged.get(&id) != Some(&reason) {
                let table = node.table_name(record.table);
                tracing::warn!(
                    table,
                    partition = id.0,
                    bytes,
                    why = reason,
                    "an oversized partition cannot split"
                );
            }
            logged.insert(id, reason);
        }
        *self = Overdue { failures, logged };
        metrics::gauge!("meridian_partitions_oversized").set(oversized);
        metrics::gauge!("meridian_partitions_splitting").set(splitting);
    }
}
