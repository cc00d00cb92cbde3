//! Bootstrapping and upgrading a cluster, and adding and removing its nodes and regions.
//!
//! Pinned by the OpenAPI description.

use crate::body::{requests, responses};
use crate::types::{NodeState, RegionState, ReplicaState};
use serde::{Deserialize, Serialize};

requests!(
    InitRequest,
    NodeRequest,
    RemoveNodeRequest,
    AddRegionRequest,
    FillRequest,
    RemoveRegionRequest,
    RoleRequest
);
responses!(
    Bootstrapped,
    UpgradeFinalized,
    HeldBackups,
    NodeAdded,
    NodeChanged,
    NodeStarted,
    RegionAdded,
    Fill,
    TableFill,
    RegionRemoved,
    RoleSet
);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct InitRequest {
    /// Refuse unless exactly this many nodes are known.
    pub nodes: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Bootstrapped {
    pub cluster_id: String,
    pub regions: Vec<String>,
    pub nodes: Vec<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct UpgradeFinalized {
    pub feature_level: u32,
    pub raised: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct HeldBackups {
    pub region: String,
    /// A description of each backup or history that only the hold keeps.
    pub expiring: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NodeRequest {
    pub node: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RemoveNodeRequest {
    pub node: u64,
    /// Remove the node without draining it first.
    #[serde(default)]
    pub force: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NodeAdded {
    pub node: u64,
    pub region: String,
    pub added: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NodeChanged {
    pub node: u64,
    pub state: NodeState,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NodeStarted {
    pub node: u64,
    pub pid: u32,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct AddRegionRequest {
    /// Replace the Lost region of this name, and discard its data.
    #[serde(default)]
    pub rebuild: bool,
    /// The tables that the cluster copies into the region afterwards.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fill: Option<FillRequest>,
    /// Instead of `fill`: copy the tables that the region had before its removal.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fill_former: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RegionAdded {
    pub region: String,
    pub state: RegionState,
    pub nodes: Vec<u64>,
    /// The tables of the replaced region.
    pub tables: Option<Vec<String>>,
    /// The strong tables that the region's nodes join by themselves, which may not have finished yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub strong_tables: Vec<String>,
    #[serde(default)]
    pub warnings: Vec<String>,
    /// The nodes that cannot join because their ids were used before.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub used_node_ids: Vec<u64>,
    /// The id of the operation that copies the tables. Without one, the caller must use the route `fill`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operation: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FillRequest {
    /// Every table if absent.
    pub tables: Option<Vec<String>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Fill {
    pub region: String,
    pub tables: Vec<TableFill>,
    /// Why the list may be incomplete.
    pub problem: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TableFill {
    pub name: String,
    pub replica: Option<ReplicaState>,
    pub problem: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RemoveRegionRequest {
    /// Proceed even if the region responds, or the other regions differ.
    #[serde(default)]
    pub force: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RegionRemoved {
    pub region: String,
    pub state: RegionState,
    pub nodes: Vec<u64>,
    /// The tables that have lost a replica.
    pub tables: Vec<String>,
    /// The tables that had no other replica.
    pub gone: Vec<String>,
    /// Names the regions that may permanently lack writes of the removed one, and the strong tables that may have
    /// permanently lost their majority.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RoleRequest {
    /// If false, the region becomes a data region.
    pub is_witness: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RoleSet {
    pub region: String,
    pub is_witness: bool,
    /// False if the region had this role already.
    pub changed: bool,
}
