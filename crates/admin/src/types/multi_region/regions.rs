//! The regions of a cluster, and the replication between them.
//!
//! Pinned by the OpenAPI description.

use crate::body::{requests, responses};
use crate::notice::Notice;
use crate::types::{FailurePolicy, RegionState, TableRoute};
use meridian_control::global;
use serde::{Deserialize, Serialize};
use serde_json::Value;

requests!(RegionsQuery);
responses!(Regions, Lags, Conflicts);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RegionsQuery {
    /// Also report `survivors_equal`, which takes a request to each node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub survivors: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Regions {
    /// The region of the responding node.
    pub own: String,
    /// The release of the responding node.
    pub version: Option<String>,
    /// The node's log index in the global group. The response with the greatest one is the newest.
    pub applied: Option<u64>,
    /// Changes with the names and states of the region's tables.
    #[serde(default)]
    pub tables_digest: String,
    /// Whether the votes of the global group are spread over the regions as planned.
    pub votes_settled: bool,
    #[serde(default)]
    pub region_failure_policy: FailurePolicy,
    pub regions: Vec<Region>,
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "Vec<crate::notice::NoticeSchema>"))]
    pub notices: Vec<Notice>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub table_routes: Vec<TableRoute>,
    /// Whether the cluster records its outages, and so accepts the reports of routers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub records_outages: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Region {
    pub name: String,
    /// Regions are numbered in the order of their addition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub number: Option<u16>,
    pub state: RegionState,
    pub epoch: u64,
    /// When it entered its state, since the Unix epoch.
    pub since_ms: u64,
    /// When it was last failed back, since the Unix epoch.
    pub restored_ms: Option<u64>,
    /// Increases with every rebuild.
    #[serde(default)]
    pub incarnation: u64,
    /// A rebuild has filled the tables of this incarnation, so routers may return to it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rebuild_completed: bool,
    /// Whether the region is a witness, which votes but has no tables and takes no traffic.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_witness: bool,
    /// The `auto` policy marked it Lost, so it may still serve clients.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lost_automatically: bool,
    pub handover: Option<Handover>,
    /// Where a Draining region sends its traffic.
    pub target: Option<String>,
    /// The regions that report that they cannot reach it.
    pub silent_to: Vec<String>,
    pub silent_ms: Option<u64>,
    pub round_trip_ms: Option<f64>,
    /// Its votes in the global group.
    pub votes: Option<usize>,
    /// Whether the region runs a separate global group of its own.
    #[serde(default)]
    pub rival: bool,
    #[serde(default)]
    pub endpoints: Vec<NodeEndpoints>,
    /// For a Lost region: whether all other regions have the same writes from it.
    pub survivors_equal: Option<bool>,
}

/// The `host:port` of a node's listeners.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NodeEndpoints {
    pub node: u64,
    pub client: String,
    pub admin: String,
}

/// The record of the handovers that return traffic to a region.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Handover {
    /// The current fencing token.
    pub epoch: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub completed: Option<CompletedHandover>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missed_evacuations: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub evacuated_to: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct CompletedHandover {
    pub epoch: u64,
    pub is_proven: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Lags {
    pub lag: Vec<Lag>,
}

/// How far a table in the target region is behind the origin region.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Lag {
    pub table: String,
    pub origin: String,
    pub target: String,
    /// Null if it is unknown.
    pub lag_ms: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Conflicts {
    pub conflicts: Vec<Conflict>,
}

/// Two concurrent writes to an item: neither region had received the other's write.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Conflict {
    pub table: String,
    pub found_in: String,
    pub found_ms: u64,
    /// In DynamoDB's JSON.
    pub key: Value,
    pub kept: ConflictingWrite,
    pub lost: ConflictingWrite,
    pub diverged: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ConflictingWrite {
    pub version: String,
    pub region: String,
    pub deleted: bool,
}

impl From<&global::Handover> for Handover {
    fn from(record: &global::Handover) -> Self {
        Handover {
            epoch: record.epoch,
            completed: record
                .completed
                .map(|it| CompletedHandover { epoch: it.epoch, is_proven: it.is_proven }),
            missed_evacuations: record.missed_evacuations.iter().cloned().collect(),
            evacuated_to: record.evacuated_to.clone(),
        }
    }
}
