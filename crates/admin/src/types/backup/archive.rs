//! The archive, and restoring tables from it.
//!
//! Pinned by the OpenAPI description.

use crate::body::{requests, responses};
use crate::types::{ArchivedKind, TableState};
use serde::{Deserialize, Serialize};

requests!(ArchiveQuery, DeleteArchivedRequest, RewrapRequest, RestoreRequest, CompareRequest);
responses!(Archive, KeyCheck, Rewrapped, RestoreStarted, RestoreProgress, Comparison);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Archive {
    /// Present if this lists a vault.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vault: Option<String>,
    pub cluster: Option<String>,
    pub region: Option<String>,
    pub archived: Vec<Archived>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ArchiveQuery {
    /// List this vault instead of the archive.
    pub vault: Option<String>,
    /// Show each history with the name and the restorable times that it had at this time. Ignored with `vault`.
    pub at_ms: Option<u64>,
}

/// The history of a table, or a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Archived {
    pub cluster: String,
    pub region: String,
    pub kind: ArchivedKind,
    pub number: u64,
    pub name: Option<String>,
    pub partitions: Option<usize>,
    /// The earliest time that can be restored, in RFC 3339.
    pub earliest: Option<String>,
    pub latest: Option<String>,
    pub latest_ms: Option<u64>,
    /// The attribute by which the table's items expired.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_to_live: Option<String>,
    /// For a copy in a vault, the id of its table. Absent if the copy does not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub table_id: Option<u64>,
    /// For a copy in a vault, the time up to which it has the writes of every region. A history has it only if it may
    /// lack later writes at its end, or at the requested time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete_ms: Option<u64>,
    /// The reason why the entry cannot be read.
    pub error: Option<String>,
}

/// The history of a table, or a backup, of a region that no longer exists.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DeleteArchivedRequest {
    pub cluster: String,
    pub region: String,
    /// The number of the table or backup.
    pub number: u64,
    #[serde(default)]
    pub backup: bool,
    /// Delete the backup's copy in this vault instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vault: Option<String>,
}

/// Selects an archive. The default is that of the responding node's region, in all its incarnations.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RewrapRequest {
    pub cluster: Option<String>,
    pub region: Option<String>,
    /// Selects the copies in this vault instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vault: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Rewrapped {
    pub data_keys: u64,
    pub wrapped_again: u64,
    pub failed: Vec<RewrapFailure>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RewrapFailure {
    pub objects: String,
    pub why: String,
}

/// The master keys that the objects in a node's stores need.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct KeyCheck {
    pub node: u64,
    pub region: String,
    /// The ids of all nodes of the cluster.
    pub cluster_nodes: Vec<u64>,
    pub stores: Vec<StoreKeys>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StoreKeys {
    /// Absent for the archive.
    pub vault: Option<String>,
    /// The id of the master key with which the node wraps new data keys.
    pub key: Option<String>,
    pub data_keys: u64,
    /// The data keys that need an old key of the node, and those of its region that need a key that it lacks.
    pub needed: Vec<KeysNeeded>,
    /// The data keys of other regions and clusters that need a key that the node lacks.
    pub foreign: Vec<KeysNeeded>,
    /// Why the check is incomplete.
    pub errors: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct KeysNeeded {
    pub cluster: String,
    /// The region, and after a dot its incarnation.
    pub region: String,
    /// The id of the master key.
    pub key: String,
    pub data_keys: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RestoreRequest {
    /// The name or number of a table, or the number of a backup.
    pub source: String,
    #[serde(default)]
    pub backup: bool,
    /// The cluster that wrote the archive; this one if absent.
    pub cluster: Option<String>,
    /// The region that wrote the archive; this one if absent.
    pub region: Option<String>,
    /// Restore the backup's copy in this vault.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vault: Option<String>,
    /// The time to restore, since the Unix epoch; the latest if absent.
    pub at_ms: Option<u64>,
    /// The name of the new table.
    pub to: String,
    /// Restore every setting that the source had.
    #[serde(default)]
    pub all_settings: bool,
    /// The table is only for a comparison. Excludes `all_settings`.
    #[serde(default)]
    pub scratch: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RestoreStarted {
    pub table: String,
    pub at: String,
    pub at_ms: u64,
    /// The partitions of the source.
    pub partitions: Vec<u64>,
    /// The settings that the restore changed or omitted, such as the resources of a policy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub completeness: Option<RestoreCompleteness>,
}

/// Present if the requested region may have lacked writes of other regions at the time that is restored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RestoreCompleteness {
    /// The region whose archive provides the items instead.
    pub from_region: Option<String>,
    /// The table may lack the writes that other regions acknowledged after this time, in RFC 3339. Null if it has them.
    pub complete_at: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RestoreProgress {
    pub table: String,
    pub status: TableState,
    pub partitions: usize,
    pub partitions_pending: usize,
    pub items: Option<u64>,
    pub bytes: Option<u64>,
    pub bytes_total: Option<u64>,
    pub seconds_left: Option<u64>,
    pub failure: Option<String>,
}

/// The source and the time are those of the restore.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct CompareRequest {
    pub source: String,
    #[serde(default)]
    pub backup: bool,
    pub cluster: Option<String>,
    pub region: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vault: Option<String>,
    pub at_ms: u64,
    /// The name of the restored table.
    pub restored: String,
    /// A partition of the source.
    pub partition: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Comparison {
    pub partition: u64,
    /// The number of archived items.
    pub items: u64,
    pub restored: u64,
    /// Null if there is no live table, or its later writes are not archived.
    pub live: Option<u64>,
    pub written_since: usize,
    pub wrong: u64,
    /// The first items that were found to be wrong.
    pub named: Vec<WrongItem>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct WrongItem {
    /// The encoded key, in hexadecimal.
    pub key: String,
    pub what: String,
}
