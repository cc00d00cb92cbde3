//! The protections of a region's tables, and the requests that add to them. Times count from the Unix epoch.

use crate::body::{requests, responses};
use crate::types::TableReplica;
use serde::{Deserialize, Serialize};

requests!(ProtectionsQuery, AddReplicaRequest, KeepRecoveryRequest);
responses!(RegionProtections);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ProtectionsQuery {
    /// Describes only the tables that this pattern selects, in which `*` stands for any characters.
    pub tables: Option<String>,
    /// Also reads the restorable times from the archive, for at most three seconds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub windows: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RegionProtections {
    pub region: String,
    pub feature_level: u32,
    /// Whether the node has an archive, which point-in-time recovery needs.
    pub has_archive: bool,
    /// Whether the node refuses requests without a valid access key.
    pub requires_keys: bool,
    pub tables: Vec<CopyProtections>,
}

/// The protections of one region's copy of a table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct CopyProtections {
    pub name: String,
    /// The replicas of a global table have the same id.
    pub id: u64,
    pub created_ms: u64,
    /// False while the copy is being created, backfilled or restored.
    pub is_complete: bool,
    pub is_strong: bool,
    /// The witness region of a strong table.
    pub witness: Option<String>,
    /// Whether a region is joining or leaving a strong table.
    #[serde(default)]
    pub is_changing_regions: bool,
    /// Empty unless the table is global.
    pub replicas: Vec<TableReplica>,
    pub write_region: Option<String>,
    pub has_policy: bool,
    /// Whether the copy has not inherited its resource policy yet, and therefore serves no requests.
    pub lacks_policy: bool,
    pub deletion_protection: bool,
    /// The days of point-in-time recovery. Null if it is off.
    pub recovery_days: Option<u32>,
    /// When recovery was enabled. No earlier time is restorable.
    pub recovery_since_ms: Option<u64>,
    /// Null unless it was requested and could be read, and some time is restorable.
    pub window: Option<RestorableWindow>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RestorableWindow {
    pub earliest_ms: u64,
    pub latest_ms: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct AddReplicaRequest {
    pub table: String,
    /// The request is refused if the name now belongs to another table.
    pub table_id: u64,
    pub region: String,
    /// Protects the replica against deletion even if the node's copy is not protected.
    #[serde(default)]
    pub deletion_protection: bool,
    /// Enables point-in-time recovery once the replica is complete.
    pub recovery_days: Option<u32>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct KeepRecoveryRequest {
    pub table: String,
    /// The request is refused if the name now belongs to another table.
    pub table_id: u64,
    /// From 1 to 35. A longer period stays.
    pub days: u32,
}
