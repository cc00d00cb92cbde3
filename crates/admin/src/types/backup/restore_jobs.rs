//! Restores, rebuilds from an archive and verifications, which the region completes even if the command that started
//! them exits.

use crate::body::{requests, responses};
use crate::types::{Comparison, OperationState, RestoreCompleteness, TableState, WrongItem};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

requests!(RestoreJobRequest, RestoreJobId);
responses!(RestoreJob);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub enum RestorePurpose {
    #[default]
    Restore,
    Rebuild,
    Verify,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RestoreJobRequest {
    /// Only `Rebuild` takes several tables. `Verify` compares its table with the source, and then deletes it.
    pub purpose: RestorePurpose,
    /// The name or number of each source, by the name of its new table.
    pub sources: BTreeMap<String, String>,
    /// The sources of this rebuild are all tables of the archive. A retry matches the existing job even if they differ.
    #[serde(default)]
    pub whole_region: bool,
    /// The sources are backups.
    #[serde(default)]
    pub backup: bool,
    /// The cluster that wrote the archive; this one if absent.
    pub cluster: Option<String>,
    /// The region that wrote the archive; this one if absent.
    pub region: Option<String>,
    /// Restore the copies of the backups in this vault.
    pub vault: Option<String>,
    /// The time to restore, since the Unix epoch. In a rebuild from backups, it serves only as an idempotency key.
    pub at_ms: Option<u64>,
    /// Applies without `at_ms`, and is ignored when a retry is matched to an existing job. The latest time of each source if absent.
    pub default_at_ms: Option<u64>,
    /// Restore every setting that the sources had.
    #[serde(default)]
    pub all_settings: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RestoreJobId {
    pub region: String,
    pub number: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RestoreJob {
    pub id: RestoreJobId,
    /// In the response to a start request: whether the job continues or reports the work of an earlier request.
    pub continued: bool,
    pub state: OperationState,
    /// The job's phase, or why it failed.
    pub progress: String,
    /// Counts only the tables that are being filled.
    pub bytes: u64,
    pub bytes_total: u64,
    pub tables: Vec<RestoredTable>,
    /// By table, for those that come from another region than requested or may lack writes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub completeness: BTreeMap<String, RestoreCompleteness>,
    /// Present once every partition has been compared.
    pub verification: Option<Verification>,
    /// The settings that the restores changed or omitted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RestoredTable {
    pub table: String,
    /// The time that it restores, in RFC 3339; null until it is created.
    pub at: Option<String>,
    /// Null unless the table exists.
    pub status: Option<TableState>,
    pub failure: Option<String>,
}

/// The totals of the comparisons of a source's partitions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Verification {
    pub partitions: usize,
    pub items_archived: u64,
    pub items_restored: u64,
    /// Null if there is no live table, or its later writes are not archived.
    pub items_live: Option<u64>,
    pub written_since: usize,
    pub wrong: u64,
    /// The first items that were found to be wrong.
    pub wrong_items: Vec<WrongItem>,
}

impl Verification {
    pub fn add(&mut self, part: Comparison) {
        let live = if self.partitions == 0 { Some(0) } else { self.items_live };
        self.partitions += 1;
        self.items_archived += part.items;
        self.items_restored += part.restored;
        self.items_live = live.zip(part.live).map(|(sum, more)| sum + more);
        self.written_since += part.written_since;
        self.wrong += part.wrong;
        self.wrong_items.extend(part.named);
    }
}
