//! Decides which partitions are due to split.

use super::procedure::{Cause, obstacle};
use super::throughput::is_too_wide;
use meridian_base::PartitionId;
use meridian_control::region::{PartitionRecord, RegionState};
use meridian_partition::split::boundary;
use meridian_replica::context::NodeContext;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A rate is measured this many times during the period for which it must be sustained.
const WINDOWS: u32 = 12;
/// The minimum number of sampled keys from which a boundary is chosen.
const SAMPLE_KEYS_MIN: usize = 64;

struct Rate {
    /// The partition's count of keys when the current window began.
    keys: u64,
    since: rt::Instant,
    /// Consecutive windows above the limit.
    hot_windows: u32,
}

/// The load of the partitions that this node leads.
#[derive(Default)]
pub struct Policy(BTreeMap<PartitionId, Rate>);

impl Policy {
    /// Measures the request rates. `led` must be sorted by id.
    pub fn observe(&mut self, node: &NodeContext, led: &[Arc<HostedPartition>]) {
        debug_assert!(
            led.is_sorted_by_key(|hosted| hosted.spec.partition),
            "the partitions are not sorted by id"
        );
        let limits = node.options.splits;
        self.0.retain(|id, _| led.binary_search_by_key(id, |one| one.spec.partition).is_ok());
        for hosted in led {
            let next = Rate { keys: hosted.load.keys(), since: rt::now(), hot_windows: 0 };
            let Some(rate) = self.0.get_mut(&hosted.spec.partition) else {
                self.0.insert(hosted.spec.partition, next);
                continue;
            };
            let elapsed = rate.since.elapsed();
            if elapsed >= limits.sustained / WINDOWS {
                let per_second = next.keys.saturating_sub(rate.keys) as f64 / elapsed.as_secs_f64();
                let is_hot = per_second >= limits.requests_per_second as f64;
                // At the limit, each second yields enough keys for a boundary.
                let period = (limits.requests_per_second / SAMPLE_KEYS_MIN as u64).max(1);
                hosted.load.set_sampling(is_hot.then_some(period));
                *rate = Rate {
                    hot_windows: if is_hot { rate.hot_windows.saturating_add(1) } else { 0 },
                    ..next
                };
            }
        }
    }

    pub fn cause(
        &self,
        node: &NodeContext,
        state: &RegionState,
        record: &PartitionRecord,
        hosted: &HostedPartition,
    ) -> Option<Cause> {
        let is_large = hosted.replica.header().item_bytes >= node.options.splits.bytes;
        let is_hot = self.0.get(&record.id).is_some_and(|rate| rate.hot_windows >= WINDOWS);
        let is_wide = is_too_wide(node, state, record);
        let strong = state.table_by_id(record.table).and_then(|table| table.strong());
        let is_converted = !record.id.is_cluster_wide()
            && strong.is_some_and(|strong| strong.phase.keeper().is_none());
        if !(is_large || is_hot || is_wide || is_converted)
            || obstacle(node, state, record, hosted).is_some()
        {
            return None;
        }
        if is_converted && !is_wide {
            return Some(Cause::Conversion);
        }
        if is_large && !is_converted {
            return Some(Cause::Size);
        }
        if is_wide {
            return Some(Cause::Throughput);
        }
        // On a single node, two partitions serve no more requests than one.
        state.nodes().values().filter(|one| one.state.takes_replicas()).nth(1)?;
        let sample = Some(hosted.load.sample()).filter(|sample| sample.len() >= SAMPLE_KEYS_MIN)?;
        let key = boundary::by_requests(&hosted.spec, &sample)?;
        record.range.split_at(&key).map(|_| Cause::Load(key))
    }
}
