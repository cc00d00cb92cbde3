//! The response of `/admin/readiness`, from which tools predict the consequences of losing a region.
//!
//! Tested by `cluster_tests/regions/readiness.rs` of `meridian-node`.

use crate::body::{requests, responses};
use crate::types::{DiskCondition, RegionState, ReplicaState, TriggerDescription};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

requests!(ReadinessQuery);
responses!(NodeEvidence);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ReadinessQuery {
    /// Omits `view`, which one node of each region can provide.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub node_only: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NodeEvidence {
    pub node: u64,
    pub region: String,
    pub is_ready: bool,
    /// Whether its `region_failure_policy` is `auto`.
    pub has_auto_policy: bool,
    /// Whether it can reactivate a standby without an operator.
    #[serde(default)]
    pub reactivates_standbys: bool,
    /// The members that the node can reach, including itself.
    pub live_nodes: Vec<u64>,
    /// For each strong table, the distinct sets of voters of its partitions on this node.
    pub strong_voters: BTreeMap<String, Vec<Vec<u64>>>,
    pub is_short_of_disk: bool,
    /// A fault of its data directory other than a lack of space.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_condition: Option<DiskCondition>,
    /// The free space above `disk_free_bytes_min`.
    pub disk_room_bytes: Option<u64>,
    pub cores: u64,
    /// The CPU quota of its container or service, which can be less than one core.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_quota_cores: Option<f64>,
    /// The average of the last minute. Null if it is not measured.
    pub cores_used: Option<f64>,
    pub load: Vec<TableLoad>,
    pub view: Option<RegionEvidence>,
}

/// The reads or the writes that a node's clients have sent to a table in the last 30 to 60 seconds.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TableLoad {
    /// A global index is a table named `TABLE/INDEX`. Its requests count for its table.
    pub table: String,
    pub is_write: bool,
    pub requests_per_s: f64,
    /// The consumed capacity, which is known only under a throughput limit.
    pub units_per_s: Option<f64>,
    /// The mean size of the items in the node's replicas.
    pub item_bytes: Option<u64>,
}

/// The cluster and the tables of one region, as one of its nodes knows them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RegionEvidence {
    /// The node's revision of the global state. The greatest one is the newest.
    pub revision: u64,
    /// Whether a replica forwards requests while it is being backfilled.
    pub has_takeovers: bool,
    pub global_voters: Vec<u64>,
    /// The regions that have nodes, the oldest first.
    pub regions: Vec<RegionFacts>,
    pub global_tables: Vec<GlobalTableFacts>,
    pub tables: Vec<LocalTableFacts>,
    pub triggers: Vec<TriggerDescription>,
    /// The backup plans for which the node lacks the archive or the vault.
    pub unable_plans: Vec<String>,
    /// Whether most of the region's partitions cannot commit writes promptly.
    pub is_degraded: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RegionFacts {
    pub name: String,
    pub state: RegionState,
    pub evacuated_to: Option<String>,
    /// Whether the region is a witness, which votes but has no tables and takes no traffic.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_witness: bool,
    pub nodes: Vec<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct GlobalTableFacts {
    pub name: String,
    pub id: u64,
    /// While a table changes its mode, the region that serves it throughout counts as Active.
    pub replicas: Vec<ReplicaFacts>,
    pub is_strong: bool,
    /// The witness of a strong table, once it has joined.
    pub witness: Option<String>,
    pub rpo_limit_ms: Option<u64>,
    pub write_region: Option<String>,
    /// The regions that can replace the write region, in order.
    pub successors: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ReplicaFacts {
    pub region: String,
    pub state: ReplicaState,
    /// Whether its acknowledgements count towards the RPO limit of the other replicas.
    pub confirms_writes: bool,
    /// Whether the replica prevents the RPO limit from being waived.
    pub is_awaited: bool,
    /// The region to which the replica forwards requests because its own region was evacuated.
    pub heir: Option<String>,
}

/// One region's copy of a table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct LocalTableFacts {
    pub name: String,
    /// The replicas of a global table have the same id.
    pub id: u64,
    /// When the copy was created, from the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_ms: Option<u64>,
    /// One of its partitions has no majority of live voters. False for a strong table.
    pub lacks_quorum: bool,
    /// Whether the copy has not inherited its resource policy yet, and therefore serves no requests.
    pub lacks_policy: bool,
    /// The replication lag by origin region, where it is known.
    pub lag_ms: BTreeMap<String, u64>,
    /// The changes that no other region has acknowledged. Null unless every partition has reported them.
    pub unconfirmed_changes: Option<u64>,
    /// The changes that each other region has not acknowledged, where every partition has reported them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unconfirmed_changes_by: BTreeMap<String, u64>,
    /// Who may use a global table in this region. Absent if the node has not evaluated that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<TableAccess>,
    /// Descriptions of the protections that this copy has.
    pub protections: Vec<String>,
    pub has_kinesis: bool,
    /// The plans for which this region backs it up.
    pub plans: Vec<String>,
    /// The age of the data in its newest backup in a vault.
    pub vault_copy_age_s: Option<u64>,
    pub limits: Vec<ThroughputLimitFacts>,
}

/// What the identity policies and the resource policy allow on one copy of a table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TableAccess {
    /// The node requires no access keys, so it allows everything.
    pub is_open: bool,
    pub grants: Vec<Grant>,
}

/// The callers that may perform the same actions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Grant {
    /// A digest of each user, role session or key of the credentials file.
    pub callers: Vec<u32>,
    /// The allowed actions, each with a digest of its conditions, or null if every request is allowed.
    pub actions: BTreeMap<String, Option<u32>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ThroughputLimitFacts {
    /// The table, or `TABLE/INDEX`.
    pub table: String,
    pub is_write: bool,
    pub units_per_s: u64,
}
