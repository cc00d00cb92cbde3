//! The response of `/admin/status`.
//!
//! Pinned by the OpenAPI description.

use crate::body::responses;
use crate::open_enum::open_enum;
use crate::types::{
    DifferingItems, DifferingReplicas, NodeState, Partition, RegionHealth, RegionState,
};
use serde::{Deserialize, Serialize};

responses!(ClusterStatus);

/// The cluster, and the groups and partitions of one region, as one node knows them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ClusterStatus {
    /// Null until the node has joined a cluster.
    pub cluster_id: Option<String>,
    /// When the cluster was initialised, in ms since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_created_ms: Option<u64>,
    pub feature_level: u32,
    /// Whether an upgrade has put a hold on old backups and histories, which `admin upgrade finalize` releases.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_old_backups: bool,
    /// The node that responded.
    pub node: u64,
    pub region: String,
    /// Null if the node is ready, and otherwise the reason why it is not.
    pub ready: Option<String>,
    pub groups: Vec<GroupStatus>,
    pub regions: Vec<RegionSummary>,
    pub nodes: Vec<NodeStatus>,
    pub health: Vec<RegionHealth>,
    /// The partitions that serve requests. They cover each table exactly once.
    pub partitions: Vec<PartitionStatus>,
    /// Retired parents, and the children of unfinished splits.
    #[serde(default)]
    pub unrouted_partitions: Vec<PartitionStatus>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rpo_limits: Vec<EnforcedRpoLimit>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trimmed_streams: Vec<TrimmedStream>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub identities: Vec<IdentitiesStatus>,
    /// The additions and rebuilds of regions that are running or have failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub incomplete_regions: Vec<crate::types::Operation>,
    /// The operations that make no progress, or were abandoned for that reason within the last day.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stalled_operations: Vec<crate::types::Operation>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub differing_replicas: Vec<DifferingReplicas>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub differing_items: Vec<DifferingItems>,
    /// The tables that have a backup or a backup plan.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backups: Vec<crate::types::TableProtection>,
    /// One entry for each plan.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backup_plans: Vec<crate::types::PlanCheck>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub archive_failures: Vec<crate::types::ArchiveFailure>,
    /// The nodes whose data directory is lost, lacks inodes, or cannot be checked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disk_findings: Vec<DiskFinding>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub task_findings: Vec<TaskFinding>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exhausted_listeners: Vec<ExhaustedListener>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub triggers: Vec<crate::types::TriggerProgress>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub table_findings: Vec<crate::types::TableFinding>,
    /// The global tables that refuse writes, or soon will, because a region is unreachable.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unavailable_tables: Vec<crate::types::UnavailableTable>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stopped_plans: Vec<crate::types::StoppedPlan>,
    /// The regions that are not current, or whose jobs and time to live are paused.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub currency: Vec<crate::types::RegionCurrency>,
}

/// A control group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct GroupStatus {
    /// `global` or `region`.
    pub group: String,
    /// Absent for the global group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    pub leader: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RegionSummary {
    pub name: String,
    pub state: RegionState,
    /// Increases with every change of state.
    pub epoch: u64,
}

/// A member of the cluster, as the responding node sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NodeStatus {
    pub id: u64,
    pub region: String,
    pub zone: String,
    pub state: NodeState,
    #[serde(default)]
    pub incarnation: u64,
    pub version: Option<String>,
    pub feature_level_max: Option<u32>,
    pub alive: bool,
    /// The time since the last message from the node; null if there was none.
    pub silent_ms: Option<u64>,
    /// Only the node's own region reports this.
    pub short_of_disk: bool,
    /// Only the node's own region reports this.
    #[serde(default)]
    pub wrong_clock: bool,
    /// `host:port` of its DynamoDB API.
    pub client: String,
    /// `host:port` of its admin API.
    pub admin: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PartitionStatus {
    #[serde(flatten)]
    pub info: Partition,
    /// A global index is a table named `TABLE/INDEX`.
    pub table: Option<String>,
    pub epoch: u64,
    /// The log index that the responding node has applied, if it holds a replica.
    pub applied: Option<u64>,
    #[serde(default)]
    pub asleep: bool,
    /// Its replicas are loading the items of a restore, and elect a leader afterwards.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub loading: bool,
    /// Whether the responding node can reach a majority of the voters.
    pub has_majority: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct EnforcedRpoLimit {
    pub region: String,
    pub table: String,
    pub rpo_limit_ms: u64,
}

/// A stream that keeps less than 24 hours because a disk was short of space.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TrimmedStream {
    pub region: String,
    pub table: String,
}

/// The node's copy of the users, policies and access keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct IdentitiesStatus {
    pub region: String,
    pub node: u64,
    /// The time since the copy was last known to be current.
    pub age_ms: Option<u64>,
    /// Why the node cannot use the access keys.
    pub problem: Option<String>,
    /// An access key has operator permissions, and the node accepts its calls without TLS and without a nonce.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accepts_replays: bool,
}

impl ClusterStatus {
    /// The nodes of a region that have not been removed.
    pub fn members(&self, region: &str) -> Vec<&NodeStatus> {
        self.nodes.iter().filter(|node| node.region == region && node.is_member()).collect()
    }

    /// Whether any node of a region is alive.
    pub fn has_live_node(&self, region: &str) -> bool {
        self.nodes.iter().any(|node| node.region == region && node.is_member() && node.alive)
    }

    pub fn region_state(&self, name: &str) -> Option<&RegionState> {
        self.regions.iter().find(|region| region.name == name).map(|region| &region.state)
    }
}

impl NodeStatus {
    pub fn is_member(&self) -> bool {
        self.state != NodeState::Removed
    }
}

impl PartitionStatus {
    /// Empty if the table has just been deleted.
    pub fn table_name(&self) -> &str {
        self.table.as_deref().unwrap_or_default()
    }
}

open_enum! {
    /// A data directory is `lost` if it was deleted, replaced or unmounted while its node was running.
    pub enum DiskCondition {
        Unchecked = "unchecked",
        Lost = "lost",
        ShortOfInodes = "short_of_inodes",
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DiskFinding {
    pub region: String,
    pub node: u64,
    pub condition: DiskCondition,
    /// Why the check failed.
    pub error: Option<String>,
}

/// A background task that keeps failing or panicking.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TaskFinding {
    pub region: String,
    pub node: u64,
    pub task: String,
    pub error: String,
    pub is_panic: bool,
}

/// A node that refuses all new requests or connections of clients.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ExhaustedListener {
    pub region: String,
    pub node: u64,
    /// `memory` or `connections`.
    pub resource: String,
}
