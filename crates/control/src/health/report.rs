//! What nodes report about themselves and their regions.
//!
//! These types are sent between nodes, and [`RegionHealth`] is also part of `/admin/status`. Missing fields have their
//! defaults, so that a later release can add some.
//!
//! Tested below. The samples of `meridian-replica` test the encoding.

use super::{OUTLIER_FACTOR, SLOW_ROUND_TRIP_MS, SLOW_SYNC_MS};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// How a node performs, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    #[default]
    Healthy,
    /// Round trips to the node take much longer than those among its peers.
    SlowNetwork,
    /// Its syncs take much longer than those of its peers, or did recently.
    SlowDisk,
    /// A write or sync of its Raft log takes a second or more.
    Stalled,
}

impl Verdict {
    pub const ALL: [Verdict; 4] =
        [Verdict::Healthy, Verdict::SlowNetwork, Verdict::SlowDisk, Verdict::Stalled];

    /// The name in JSON, headers and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Verdict::Healthy => "healthy",
            Verdict::SlowNetwork => "slow-network",
            Verdict::SlowDisk => "slow-disk",
            Verdict::Stalled => "stalled",
        }
    }

    pub fn is_healthy(self) -> bool {
        self == Verdict::Healthy
    }
}

/// How a region performs, from best to worst. Only `Degraded` moves traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Condition {
    #[default]
    Healthy,
    /// Requests for a node are throttled, or it is slow while it is busy.
    Overloaded,
    /// Some partitions are impaired, but fewer than half or only briefly.
    Damaged,
    /// Half of the partitions have been impaired for [`super::DEGRADED_AFTER_MS`].
    Degraded,
}

impl Condition {
    pub const ALL: [Condition; 4] =
        [Condition::Healthy, Condition::Overloaded, Condition::Damaged, Condition::Degraded];

    /// The name in JSON and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Condition::Healthy => "healthy",
            Condition::Overloaded => "overloaded",
            Condition::Damaged => "damaged",
            Condition::Degraded => "degraded",
        }
    }
}

/// Why a node or a partition cannot commit writes promptly.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    SlowDisks,
    SlowNetwork,
    FullDisks,
    SilentNodes,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Cause::SlowDisks => "slow or hung disks",
            Cause::SlowNetwork => "a slow network between its nodes",
            Cause::FullDisks => "full disks",
            Cause::SilentNodes => "nodes that do not respond",
        })
    }
}

/// An ongoing impairment. Impairments are ordered by duration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Impairment {
    pub duration_ms: u64,
    pub cause: Cause,
}

/// What a node sends to the other nodes of its region.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    pub verdict: Verdict,
    /// The node transfers its leaderships away, and is assigned no new replicas or leaderships.
    pub is_evicted: bool,
    /// The duration of the last or the pending sync, whichever is longer.
    pub sync_ms: u64,
    /// The duration of the last or the pending round trip to each responding peer in the region, by node id.
    pub round_trips_ms: BTreeMap<u64, u64>,
    /// Its disk or processor is under heavy load.
    pub is_busy: bool,
    /// Requests for the node are throttled, or it would be impaired if it were not busy.
    pub is_overloaded: bool,
    pub impairment: Option<Impairment>,
    /// For how long the node has been short of disk space.
    pub full_ms: Option<u64>,
    /// At least twice `disk_free_bytes_min` is free.
    pub has_spare_space: bool,
    /// Set if the region is degraded in this node's view.
    pub degradation: Option<Impairment>,
    /// The greatest replication lag from each region that this node receives changes from.
    pub lag_ms: BTreeMap<String, u64>,
    /// The names of its named keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub named_keys: Option<Vec<String>>,
}

impl NodeReport {
    /// Whether the measurements are well below their thresholds, so that the report can be sent less often. Slow round
    /// trips to a minority of the peers concern only [those peers](NodeReport::slow_peers).
    pub fn is_well_below_thresholds(&self) -> bool {
        self.verdict.is_healthy()
            && self.sync_ms <= SLOW_SYNC_MS / 2
            && 2 * self.slow_peers().count() < self.round_trips_ms.len().max(1)
            && self.impairment.is_none()
            && self.full_ms.is_none()
            && self.degradation.is_none()
    }

    /// The peers whose round trip is near its threshold or above it.
    pub fn slow_peers(&self) -> impl Iterator<Item = u64> {
        let slow = self.round_trips_ms.iter().filter(|(_, ms)| **ms > SLOW_ROUND_TRIP_MS / 2);
        slow.map(|(id, _)| *id)
    }
}

/// A node in a [`RegionHealth`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeHealth {
    pub node: u64,
    pub verdict: Verdict,
    pub sync_ms: u64,
    /// The round trips to most of its regional peers take at least this long.
    pub round_trip_ms: u64,
    pub is_busy: bool,
    pub is_impaired: bool,
    /// See [`NodeReport::is_evicted`].
    pub is_evicted: bool,
}

impl NodeHealth {
    pub(super) fn of(node: u64, report: &NodeReport) -> NodeHealth {
        NodeHealth {
            node,
            verdict: report.verdict,
            sync_ms: report.sync_ms,
            round_trip_ms: lower_median(report.round_trips_ms.values().copied()).unwrap_or(0),
            is_busy: report.is_busy,
            is_impaired: report.impairment.is_some(),
            is_evicted: report.is_evicted,
        }
    }

    /// Whether a group would commit faster by relying on this node instead of `leader`. The verdicts alone do not
    /// decide this, because disks that slow down together stay healthy, or become slow at slightly different times.
    pub fn outperforms(&self, leader: &NodeHealth) -> bool {
        let is_eligible = self.verdict.is_healthy()
            || leader.verdict == Verdict::Stalled && self.verdict != Verdict::Stalled;
        is_eligible && self.sync_ms <= SLOW_SYNC_MS.max(leader.sync_ms / OUTLIER_FACTOR)
    }
}

/// A region as one of its nodes sees it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RegionHealth {
    pub region: String,
    pub condition: Condition,
    /// Set if the region is damaged or degraded.
    pub cause: Option<Cause>,
    /// Set if the region is degraded: the time since the fault began.
    pub degraded_ms: Option<u64>,
    pub partitions: u64,
    pub partitions_impaired: u64,
    /// The region performs well enough to take over another region's traffic, regardless of its status and lag.
    pub is_target: bool,
    /// The region asks load balancers to send their traffic elsewhere; see [`super::Withdrawal`].
    pub is_withdrawn: bool,
    /// The greatest replication lag from each other region: 0 if they share no table, and absent if it is unknown.
    pub lag_ms: BTreeMap<String, u64>,
    /// The nodes that have reported recently.
    pub nodes: Vec<NodeHealth>,
}

/// The greatest value that a strict majority of the values reaches.
pub(super) fn lower_median(values: impl Iterator<Item = u64>) -> Option<u64> {
    let values = sorted(values);
    values.get(values.len().checked_sub(1)? / 2).copied()
}

/// The smallest value that a strict majority of the values does not exceed.
pub(super) fn upper_median(values: impl Iterator<Item = u64>) -> Option<u64> {
    let values = sorted(values);
    values.get(values.len() / 2).copied()
}

fn sorted(values: impl Iterator<Item = u64>) -> Vec<u64> {
    let mut values: Vec<u64> = values.collect();
    values.sort_unstable();
    values
}

#[cfg(test)]
mod tests {
    use super::*;
    use Verdict::{Healthy, SlowDisk, SlowNetwork, Stalled};

    #[test]
    fn only_a_clearly_faster_node_relieves_a_leader() {
        let node = |(verdict, sync_ms)| NodeHealth { verdict, sync_ms, ..NodeHealth::default() };
        for (other, leader, expected) in [
            ((Healthy, 90), (SlowNetwork, 2), true),
            ((Healthy, 900), (Stalled, 1_100), false),
            ((Healthy, 150), (Stalled, 1_100), true),
            ((SlowDisk, 2), (SlowDisk, 400), false),
            ((SlowDisk, 2), (Stalled, 1_100), true),
            ((Stalled, 1_000), (Stalled, 60_000), false),
        ] {
            assert_eq!(node(other).outperforms(&node(leader)), expected, "{other:?} {leader:?}");
        }
    }

    #[test]
    fn names_match_the_json() {
        for verdict in Verdict::ALL {
            assert_eq!(serde_json::to_value(verdict).unwrap(), verdict.name());
        }
        for condition in Condition::ALL {
            assert_eq!(serde_json::to_value(condition).unwrap(), condition.name());
        }
    }
}
