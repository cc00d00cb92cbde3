//! The sizes and request rates of partitions, smoothed over the leaders' reports.
//!
//! The history belongs to the planner rather than to a leader, so that it survives a transfer: a new leader reports no
//! rate at first, and its node must not appear idle meanwhile. It is not replicated.
//!
//! Tested by `planner/balance_tests.rs`.

use super::View;
use crate::region::Stage;
use meridian_base::{NodeId, PartitionId};
use std::collections::BTreeMap;

/// The time constant of the rate by which leaderships are balanced.
const RECENT_MS: f64 = 60_000.0;
/// The time constant of the rate by which replicas are balanced. Copying a replica is expensive, so a burst must not
/// cause a move.
const SUSTAINED_MS: f64 = 300_000.0;

/// The size and request rates of one partition.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct PartitionUsage {
    pub bytes: u64,
    pub recent_requests_per_s: f64,
    pub sustained_requests_per_s: f64,
}

impl PartitionUsage {
    /// The usage that is assumed for the child of a split until it has been measured.
    fn half(&self) -> Self {
        PartitionUsage {
            bytes: self.bytes / 2,
            recent_requests_per_s: self.recent_requests_per_s / 2.0,
            sustained_requests_per_s: self.sustained_requests_per_s / 2.0,
        }
    }
}

/// What the planner balances besides counts. The default value balances counts only.
#[derive(Debug, Clone, Default)]
pub struct Usage {
    /// A partition that is missing counts as empty and idle.
    pub partitions: BTreeMap<PartitionId, PartitionUsage>,
    /// Each node's free space above `disk_free_bytes_min`. A node that is missing has enough.
    pub free_bytes: BTreeMap<NodeId, u64>,
    /// A live node did not report. Its partitions would appear to have no leader, so nothing is balanced.
    pub is_partial: bool,
}

/// The usage of a region's partitions over time.
#[derive(Debug, Default)]
pub struct UsageHistory {
    partitions: BTreeMap<PartitionId, PartitionUsage>,
    updated_ms: Option<u64>,
}

impl UsageHistory {
    /// Adds the reports in a view of all partitions, and sets [`Usage::partitions`]. `now_ms` is any monotonic time.
    pub fn update(&mut self, view: &mut View<'_>, now_ms: u64) {
        let elapsed_ms = self.updated_ms.map(|at| now_ms.saturating_sub(at) as f64);
        let smooth = |average: &mut f64, rate: u64, constant_ms: f64| {
            // A new planner starts from the current rates. If it started from zero, it would undo its predecessor's
            // moves.
            let weight = elapsed_ms.map_or(1.0, |elapsed| elapsed / (elapsed + constant_ms));
            *average += (rate as f64 - *average) * weight;
        };
        let before = std::mem::take(&mut self.partitions);
        let mut unmeasured = Vec::new();
        for partition in view.partitions() {
            let inherited = || Some(before.get(&partition.parent?)?.half());
            let id = partition.id;
            let observed = view.groups.get(&partition.id);
            let known = before.get(&id).copied().or_else(inherited);
            // A sealed parent reports no items, but stands for its children until the split is finished.
            let observed = observed.filter(|_| partition.stage != Stage::Splitting);
            let reported = observed.and_then(|observed| observed.bytes);
            let Some(bytes) = reported.or(known.map(|known| known.bytes)) else {
                unmeasured.extend(observed.map(|_| id));
                continue;
            };
            let mut usage = PartitionUsage { bytes, ..known.unwrap_or_default() };
            if let Some(rate) = observed.and_then(|observed| observed.requests_per_s) {
                smooth(&mut usage.recent_requests_per_s, rate, RECENT_MS);
                smooth(&mut usage.sustained_requests_per_s, rate, SUSTAINED_MS);
            }
            self.partitions.insert(id, usage);
        }
        self.updated_ms = Some(now_ms);
        // With the average size, the partitions whose sizes are not reported are spread by count.
        let total: u64 = self.partitions.values().map(|usage| usage.bytes).sum();
        let bytes = total.checked_div(self.partitions.len() as u64).unwrap_or(0);
        let average = PartitionUsage { bytes, ..PartitionUsage::default() };
        view.usage.partitions = self.partitions.clone();
        view.usage.partitions.extend(unmeasured.into_iter().map(|id| (id, average)));
    }
}
