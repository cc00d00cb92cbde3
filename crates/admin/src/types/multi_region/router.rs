//! The admin API of a router.
//!
//! Pinned by the OpenAPI description.

use crate::body::{requests, responses};
use crate::notice::Notice;
use crate::types::{RegionState, Verdict};
use serde::{Deserialize, Serialize};

requests!(ReturnRequest);
responses!(RouterStatus);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RouterStatus {
    /// The region that takes the traffic.
    pub region: String,
    /// The router's region order.
    pub group: Vec<String>,
    #[serde(default)]
    pub follow_routers: bool,
    #[serde(default)]
    pub leave_degraded: bool,
    /// Whether requests are waiting for a handover.
    #[serde(default)]
    pub holding: bool,
    #[serde(default)]
    pub fencing_tokens: String,
    #[serde(default)]
    pub declined_returns: u64,
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "Vec<crate::notice::NoticeSchema>"))]
    pub notices: Vec<Notice>,
    #[serde(default)]
    pub moves: Vec<TrafficMove>,
    /// The regions that could take the traffic if the current one failed, in order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failover_order: Option<Vec<String>>,
    pub regions: Vec<RoutedRegion>,
    /// The port of its listener for clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_port: Option<u16>,
    pub leave_after_ms: Option<u64>,
    pub leave_refused_after_ms: Option<u64>,
    /// `memory` or `connections`, while the router refuses all new requests or connections for lack of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exhausted_resource: Option<String>,
    pub nodes: Vec<RoutedNode>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RoutedRegion {
    pub name: String,
    pub current: bool,
    pub healthy: bool,
    /// Whether the router sends the region no traffic until its failback.
    pub abandoned: bool,
    #[serde(default)]
    pub degraded: bool,
    /// Whether the region is current, as its nodes last reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub currency: Option<crate::types::Currency>,
    /// A router of the group has announced that it left the region.
    #[serde(default)]
    pub notice: bool,
    /// Null until the router has read the region's record.
    pub state: Option<RegionState>,
    pub epoch: Option<u64>,
    /// The time since the last successful probe; null if there was none.
    pub silent_ms: Option<u64>,
    /// How long the router would wait before it leaves the region for its silence. It exceeds the router's setting while
    /// the path to the region loses packets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leave_after_ms: Option<u64>,
    #[serde(default)]
    pub slow_path: bool,
    pub round_trip_ms: Option<f64>,
    /// Whether the router has listed the region's tables, which requires `admin_endpoints`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub knows_tables: Option<bool>,
    /// While the region is not healthy, those of its tables that no healthy region has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable_tables: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RoutedNode {
    pub endpoint: String,
    pub region: String,
    pub healthy: bool,
    #[serde(default)]
    pub ejected: bool,
    pub verdict: Option<Verdict>,
    #[serde(default)]
    pub slow_path: bool,
    pub round_trip_ms: Option<f64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TrafficMove {
    pub from: String,
    pub to: String,
    pub reason: String,
    #[serde(default)]
    pub last_resort: bool,
    pub age_ms: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ReturnRequest {
    pub region: String,
}
