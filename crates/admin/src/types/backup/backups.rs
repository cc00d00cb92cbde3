//! Backup plans, copies in vaults, and how well each table is protected.

use crate::body::{requests, responses};
use crate::open_enum::open_enum;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

requests!(BackupPlan, ApplyPlanRequest, RemovePlanRequest, RunPlanRequest);
requests!(CreateBackupRequest, CopyBackupRequest);
responses!(BackupPlans, PlanChanged, PlanPreview, PlanRun, Backups, Backup);

/// A backup plan, as in its file. Unknown fields are refused, because a misspelled one could expire backups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct BackupPlan {
    pub name: String,
    /// Patterns of table names, in which `*` stands for any characters.
    #[serde(default)]
    pub tables: Vec<String>,
    /// A table is also selected if it has all of these tags. The values are patterns.
    #[serde(default)]
    pub tags: BTreeMap<String, String>,
    /// Patterns of names that are never selected.
    #[serde(default)]
    pub exclude: Vec<String>,
    /// Enables point-in-time recovery with at least this window.
    pub recovery_days: Option<u32>,
    /// Cron expressions, in UTC.
    #[serde(default)]
    pub schedules: Vec<String>,
    #[serde(default)]
    pub retention: Retention,
    /// The region that backs up global tables while it is Active.
    pub region: Option<String>,
    /// The vault that gets a copy of each backup.
    pub vault: Option<String>,
    /// Whether copies are deleted when their backups expire. The default is true.
    pub expire_copies: Option<bool>,
    /// A cron expression, in UTC.
    pub restore_test: Option<String>,
    /// How late a backup or its copy may be. The default is 60.
    pub overdue_after_minutes: Option<u32>,
    /// The names of removed plans whose backups this plan's retention covers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub adopt: Vec<String>,
    /// The plan takes, expires and tests no backups, and enables no recovery.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
}

/// The number of newest backups to keep, and the number of hours, days and longer periods whose first backup is kept.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct Retention {
    pub last: u32,
    pub hourly: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
    pub yearly: u32,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct BackupPlans {
    pub plans: Vec<BackupPlan>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ApplyPlanRequest {
    pub plan: BackupPlan,
    /// Required to shorten the retention of an existing plan.
    #[serde(default)]
    pub confirm: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RemovePlanRequest {
    pub name: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RunPlanRequest {
    pub name: String,
    /// The run to continue, as the first response names it. If absent, a new run starts.
    pub at_ms: Option<u64>,
}

/// The state of a run in the node's region, before the call began further backups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PlanRun {
    pub region: String,
    /// The time of the run, since the Unix epoch.
    pub at_ms: u64,
    /// The number of tables whose backups had not begun.
    pub waiting: usize,
    pub backups: Vec<Backup>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct CreateBackupRequest {
    pub table: String,
    pub name: String,
}

open_enum! {
    pub enum PlanChange {
        Unchanged = "unchanged",
        Created = "created",
        Updated = "updated",
        Removed = "removed",
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PlanChanged {
    pub plan: String,
    pub change: PlanChange,
}

/// What applying a plan would do in the region of the responding node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PlanPreview {
    pub region: String,
    /// The tables that it selects now.
    pub tables: Vec<String>,
    pub shortens_retention: bool,
    /// The backups that the change would expire.
    pub expiring: Vec<Backup>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<PlanCheck>,
}

/// The parts of a plan that select nothing or cannot run, as one node sees them in its region.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PlanCheck {
    pub plan: String,
    pub region: String,
    pub node: u64,
    /// The `Unmatched` kinds and `UnusedRegion` matter only if every region reports them.
    pub gaps: Vec<PlanGap>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PlanGap {
    pub kind: PlanGapKind,
    /// The pattern, tags, region, table, vault or storage class concerned.
    pub subject: String,
}

open_enum! {
    pub enum PlanGapKind {
        UnmatchedTable = "UnmatchedTable",
        UnmatchedTags = "UnmatchedTags",
        UnmatchedExclusion = "UnmatchedExclusion",
        EmptyRegion = "EmptyRegion",
        UnusedRegion = "UnusedRegion",
        MissingReplica = "MissingReplica",
        UntaggedTable = "UntaggedTable",
        DeselectedTable = "DeselectedTable",
        MissingArchive = "MissingArchive",
        MissingVault = "MissingVault",
        ColdVault = "ColdVault",
    }
}

/// The user backups of the node's region.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Backups {
    pub backups: Vec<Backup>,
    /// Those from before the region was rebuilt. Their `region` has the incarnation after a dot, and their copies are
    /// not shown.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub before_rebuild: Vec<Backup>,
    /// Why `before_rebuild` may be incomplete.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreadable: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Backup {
    pub region: String,
    pub number: u64,
    pub table: String,
    pub name: String,
    /// Its point in time, in RFC 3339.
    pub at: String,
    /// If other regions write to the table, the time up to which it has their writes too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete_at: Option<String>,
    pub available: bool,
    /// The plan whose retention applies to it.
    pub plan: Option<String>,
    /// The vaults that have a complete copy.
    pub vaults: Vec<String>,
    /// The vaults to which it has yet to be copied.
    pub copying_to: Vec<String>,
    /// The vaults in `copying_to` for which the last attempt failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failing_vaults: Vec<String>,
    /// Why the last attempt to copy it failed.
    pub copy_error: Option<String>,
    /// Whether the backup shares the objects of its table's archive.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shared: bool,
    /// The damage to a shared object that the backup needs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damage: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct CopyBackupRequest {
    /// The number of a backup in the node's region.
    pub backup: u64,
    pub vault: String,
    /// Requests no copy, and returns the backup as a majority of the region confirms it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub check_only: bool,
}

open_enum! {
    pub enum Overdue {
        Backup = "backup",
        Copy = "copy",
        RestoreTest = "restore test",
    }
}

/// The measured RPO and RTO of a table, for the loss of the whole cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TableProtection {
    pub region: String,
    pub table: String,
    /// The plans for which this region backs it up.
    pub plans: Vec<String>,
    /// The age of the data in its newest backup.
    pub backup_age_s: Option<u64>,
    /// The age of the data in its newest copy in a vault.
    pub copy_age_s: Option<u64>,
    /// The time since a restore test last passed.
    pub restore_test_age_s: Option<u64>,
    /// How long the restore of that test took.
    pub restore_ms: Option<u64>,
    pub overdue: Vec<Overdue>,
    /// Why the last restore test failed.
    pub restore_test_error: Option<String>,
    /// Why its newest backup is not copied.
    pub copy_error: Option<String>,
    /// The numbers of its backups that need a damaged or missing object.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub damaged_backups: Vec<u64>,
}

/// Why a node cannot write the archive or carry out backups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ArchiveFailure {
    pub region: String,
    pub node: u64,
    pub error: String,
}
