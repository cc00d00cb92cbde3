//! Tables and their partitions.
//!
//! Pinned by the OpenAPI description.

use crate::body::{requests, responses};
use crate::types::{Consistency, OperationState, PartitionState, ReplicaState, TableState};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

requests!(SplitRequest, TableSplitRequest, SetRpoRequest, SwapRequest, DropRequest);
responses!(Tables, Partitions, Replicas, Split, TableSplit, RpoLimitSet, Swapped, Dropped);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Tables {
    pub region: String,
    pub tables: Vec<Table>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Table {
    /// A global index is a table named `TABLE/INDEX`.
    pub name: String,
    pub id: u64,
    pub status: TableState,
    pub partitions: Vec<u64>,
    /// Empty unless the table is global.
    pub replicas: Vec<TableReplica>,
    pub rpo_limit_ms: Option<u64>,
    #[serde(default)]
    pub consistency: Consistency,
    /// The witness region of a strong table.
    pub witness: Option<String>,
    /// The responding region is the witness, and does not serve the table.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_witness: bool,
    /// The table is strong, but a region is joining or leaving it, so an RPO of zero is not guaranteed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_changing_regions: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TableReplica {
    pub region: String,
    pub status: ReplicaState,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Partitions {
    pub table: String,
    /// The partitions that serve requests, in the order of their ranges.
    pub partitions: Vec<Partition>,
    /// Retired parents, and the children of unfinished splits.
    pub unrouted_partitions: Vec<Partition>,
}

/// A partition as the catalog records it and as its leader reports it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Partition {
    pub region: String,
    pub partition: u64,
    #[serde(default)]
    pub state: PartitionState,
    pub parent: Option<u64>,
    /// The hash at which its range starts, in hexadecimal.
    #[serde(default)]
    pub start: String,
    pub end: Option<String>,
    pub bytes: Option<u64>,
    pub requests_per_s: Option<u64>,
    pub leader: Option<u64>,
    /// The nodes of this region that hold it, including learners.
    pub replicas: Vec<u64>,
    #[serde(default)]
    pub learners: Vec<u64>,
    /// For each learner, the node that it replaces.
    #[serde(default)]
    pub replaces: Vec<Option<u64>>,
    #[serde(flatten)]
    pub strong: Option<StrongPlacement>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StrongPlacement {
    /// Present, and true, for a partition of a strong table.
    pub strong: bool,
    pub leader_region: Option<String>,
    /// The number of voters in each region.
    pub voters: Option<BTreeMap<String, usize>>,
}

/// The replicas that one node holds of a table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Replicas {
    pub node: u64,
    pub replicas: Vec<ReplicaUsage>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ReplicaUsage {
    pub partition: u64,
    pub items: u64,
    pub bytes: u64,
    /// The number of requests since the replica was opened.
    pub requests: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SplitRequest {
    pub table: String,
    pub partition: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Split {
    pub partition: u64,
    pub children: Vec<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TableSplitRequest {
    pub table: String,
    /// The split to wait for, for up to a second. If absent, a new split starts, unless a split is running or has
    /// completed within the last day without being acknowledged.
    pub number: Option<u64>,
    /// Confirms that the outcome of `number` was received.
    #[serde(default)]
    pub acknowledge: bool,
    /// The id of the table that split `number` belongs to, because a swap may have renamed the table since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub table_id: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TableSplit {
    pub table_id: Option<String>,
    pub number: u64,
    pub state: OperationState,
    /// The reason why the split failed.
    pub failure: Option<String>,
    pub splits: Vec<Split>,
    /// The partitions that are not split yet.
    pub pending: Vec<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[cfg_attr(test, schemars(extend("required" = ["table", "rpo_limit_ms"])))]
pub struct SetRpoRequest {
    pub table: String,
    /// Must be present. Null removes the limit.
    pub rpo_limit_ms: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RpoLimitSet {
    pub table: String,
    pub rpo_limit_ms: Option<u64>,
    /// The regions that are expected to enforce the limit now.
    pub regions: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SwapRequest {
    pub first: String,
    pub second: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Swapped {
    pub tables: Vec<TableName>,
    /// The changes to the tables' resource policies, and any warning about triggers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TableName {
    pub table: String,
    /// The table that now has this name.
    pub id: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DropRequest {
    pub table: String,
    /// Ends a deletion that waits for transactions, which can leave them partial in other tables.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Dropped {
    pub table: String,
    pub status: TableState,
}

impl Partition {
    /// The nodes of this region whose replicas vote.
    pub fn voters(&self) -> impl Iterator<Item = u64> {
        self.replicas.iter().copied().filter(|id| !self.learners.contains(id))
    }

    /// Whether it serves requests, unlike a retired parent or the child of an unfinished split.
    pub fn is_routed(&self) -> bool {
        matches!(self.state, PartitionState::Active | PartitionState::Splitting)
    }
}
