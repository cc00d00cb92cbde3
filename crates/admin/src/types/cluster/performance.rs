//! How regions and nodes perform, as `/admin/status` reports it.

use crate::types::{Cause, Condition, Verdict};
use meridian_control::health as control;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RegionHealth {
    pub region: String,
    pub condition: Condition,
    /// Set if the region is damaged or degraded.
    pub cause: Option<Cause>,
    /// Set if the region is degraded: the time since the fault began.
    pub degraded_ms: Option<u64>,
    pub partitions: u64,
    pub partitions_impaired: u64,
    /// Whether the region performs well enough to take over another region's traffic.
    pub is_target: bool,
    /// Whether the region asks load balancers to send their traffic elsewhere.
    pub is_withdrawn: bool,
    /// The greatest replication lag from each other region, where it is known.
    pub lag_ms: BTreeMap<String, u64>,
    /// The nodes that have reported recently.
    pub nodes: Vec<NodeHealth>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NodeHealth {
    pub node: u64,
    pub verdict: Verdict,
    pub sync_ms: u64,
    pub round_trip_ms: u64,
    pub is_busy: bool,
    pub is_impaired: bool,
    /// Whether the node is evicted: it transfers its leaderships and receives no new assignments.
    pub is_evicted: bool,
}

impl From<control::RegionHealth> for RegionHealth {
    fn from(health: control::RegionHealth) -> Self {
        RegionHealth {
            region: health.region,
            condition: health.condition.into(),
            cause: health.cause.map(Cause::from),
            degraded_ms: health.degraded_ms,
            partitions: health.partitions,
            partitions_impaired: health.partitions_impaired,
            is_target: health.is_target,
            is_withdrawn: health.is_withdrawn,
            lag_ms: health.lag_ms,
            nodes: health.nodes.into_iter().map(NodeHealth::from).collect(),
        }
    }
}

impl From<control::NodeHealth> for NodeHealth {
    fn from(health: control::NodeHealth) -> Self {
        NodeHealth {
            node: health.node,
            verdict: health.verdict.into(),
            sync_ms: health.sync_ms,
            round_trip_ms: health.round_trip_ms,
            is_busy: health.is_busy,
            is_impaired: health.is_impaired,
            is_evicted: health.is_evicted,
        }
    }
}
