//! Backup plans: which tables are backed up when, where the backups are copied, and how long they are kept.
//!
//! The global group stores the plans, and each region group stores its runs. [`Planning`] derives from both what a
//! region does next. See `docs/internals/archive.md#backup-plans`.
//!
//! Tested by `backup_plan/tests`.

mod coverage;
mod planning;
mod retention;
mod schedule;
#[cfg(test)]
mod tests;

pub use coverage::CoverageProblem;
pub use planning::{DueTest, Overdue, Planning, Protection, RequiredRecovery};
pub use retention::Retention;
pub use schedule::{InvalidSchedule, Schedule};

use crate::stored;
use crate::table_selector::TableSelector;
use meridian_base::TableId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What an operator has specified.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanSettings {
    /// Patterns of table names, in which `*` stands for any characters.
    pub tables: Vec<String>,
    /// A table is also selected if it has all of these tags. The values are patterns.
    pub tags: BTreeMap<String, String>,
    /// Patterns of names that are never selected.
    pub exclude: Vec<String>,
    /// The minimum window of point-in-time recovery for the selected tables.
    pub recovery_days: Option<u32>,
    pub schedules: Vec<Schedule>,
    pub retention: Retention,
    /// The region that backs up the global tables while it is Active.
    pub region: Option<String>,
    pub vault: Option<String>,
    /// Whether a copy in the vault is deleted together with its expired backup.
    pub expires_copies: bool,
    pub restore_test: Option<Schedule>,
    pub overdue_after_ms: u64,
    /// The names of removed plans to whose backups this plan's retention applies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub adopted: Vec<String>,
    /// A paused plan changes nothing, but its backups still become overdue.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_paused: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// A plan that is removed and applied again gets another id, and so owns the earlier backups only by adoption.
    pub id: u64,
    /// Increases with every change of the settings.
    pub version: u64,
    /// When the schedules last changed, ms since the Unix epoch. Runs scheduled before then are never started.
    pub since_ms: u64,
    pub settings: PlanSettings,
    #[serde(with = "stored::id_map")]
    pub global_tables: BTreeMap<TableId, GlobalRuns>,
}

/// The state of a plan that the regions of a global table share.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct GlobalRuns {
    /// Tags are local to a region, and those of one region select the table in all.
    pub tagged_in: BTreeSet<String>,
    /// The scheduled time of the last complete backup in any region.
    pub completed_ms: u64,
    /// The region that receives the table's writes, and when it last reported that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub writer: Option<(String, u64)>,
    /// The region that completed the last backup, and a summary of its backups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holder: Option<(String, BackupSummary)>,
}

/// The backups that a region has taken since it became responsible for a table. They supersede those of other regions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSummary {
    pub backups: u32,
    /// The number of hours, days, weeks, months and years that contain one of these backups.
    #[serde(default)]
    pub periods: [u32; 5],
    /// Whether one of them is in the plan's vault.
    pub has_copy: bool,
    /// Whether one of them has passed a restore test.
    pub has_tested: bool,
}

impl Plan {
    /// The plan that results from applying settings. `id` is used only for a new plan, and `at_ms` only for new schedules.
    pub fn replacing(old: Option<&Plan>, settings: PlanSettings, id: u64, at_ms: u64) -> Plan {
        let mut global_tables = old.map(|old| old.global_tables.clone()).unwrap_or_default();
        if old.is_some_and(|old| old.settings.tags != settings.tags) {
            global_tables.values_mut().for_each(|runs| runs.tagged_in.clear());
        }
        let same_schedules = old.filter(|old| old.settings.schedules == settings.schedules);
        Plan {
            id: old.map_or(id, |old| old.id),
            version: 0,
            since_ms: same_schedules.map_or(at_ms, |old| old.since_ms),
            settings,
            global_tables,
        }
    }
}

impl PlanSettings {
    /// Whether these settings may expire backups that the `old` settings kept, or that belonged to no plan.
    pub fn retains_less_than(&self, old: Option<&PlanSettings>) -> bool {
        old.is_some_and(|old| self.retention.is_shorter_than(&old.retention))
            || self.adopted.iter().any(|name| old.is_none_or(|old| !old.adopted.contains(name)))
    }

    fn selector(&self) -> TableSelector<'_> {
        TableSelector { tables: &self.tables, tags: &self.tags, exclude: &self.exclude }
    }

    /// The latest time of any of its schedules that is not after `at_ms`.
    fn latest(&self, at_ms: u64) -> Option<u64> {
        self.schedules.iter().filter_map(|schedule| schedule.latest(at_ms)).max()
    }
}
