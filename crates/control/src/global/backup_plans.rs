//! Stores the backup plans, and what the regions report about their global tables.

use super::{CommandResult, Done, GlobalState, Refusal};
use crate::backup_plan::{BackupSummary, GlobalRuns, Plan, PlanSettings};
use crate::stored;
use meridian_base::TableId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const PLANS_MAX: usize = 100;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlanCommand {
    /// Creates or changes a plan, provided that its version is `expected_version`, which is `None` for a new plan.
    Apply {
        name: String,
        expected_version: Option<u64>,
        settings: Box<PlanSettings>,
        id: u64,
        at_ms: u64,
    },
    Remove {
        name: String,
        id: u64,
    },
    Report {
        name: String,
        id: u64,
        region: String,
        tables: Vec<TableReport>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableReport {
    #[serde(with = "stored::id")]
    pub table: TableId,
    pub is_tagged: bool,
    /// The scheduled time of a backup that the region has completed.
    pub completed_ms: Option<u64>,
    /// When the region received a write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub written_ms: Option<u64>,
    /// A summary of the region's backups of the table, if they include the newest backup of any region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holding: Option<BackupSummary>,
}

impl GlobalState {
    pub fn backup_plans(&self) -> &BTreeMap<String, Plan> {
        &self.backup_plans
    }

    pub(super) fn change_plan(&mut self, command: &PlanCommand) -> CommandResult {
        match command {
            PlanCommand::Apply { name, expected_version, settings, id, at_ms } => {
                let old = self.backup_plans.get(name);
                if old.map(|plan| plan.version) != *expected_version {
                    return Err(Refusal::StalePlan);
                }
                if old.is_none() && self.backup_plans.len() >= PLANS_MAX {
                    return Err(Refusal::LimitExceeded);
                }
                let plan = Plan::replacing(old, (**settings).clone(), *id, *at_ms);
                self.backup_plans.insert(name.clone(), Plan { version: self.revision(), ..plan });
            }
            PlanCommand::Remove { name, id } => {
                if self.backup_plans.get(name).is_none_or(|plan| plan.id != *id) {
                    return Err(Refusal::StalePlan);
                }
                self.backup_plans.remove(name);
            }
            PlanCommand::Report { name, id, region, tables } => {
                let plan = self.backup_plans.get_mut(name).filter(|plan| plan.id == *id);
                let all = &mut plan.ok_or(Refusal::StalePlan)?.global_tables;
                for TableReport { table, is_tagged, completed_ms, written_ms, holding } in tables {
                    let runs = all.entry(*table).or_default();
                    runs.completed_ms = completed_ms.unwrap_or(runs.completed_ms);
                    runs.writer = written_ms.map(|ms| (region.clone(), ms)).or(runs.writer.take());
                    runs.holder = holding.map(|it| (region.clone(), it)).or(runs.holder.take());
                    runs.tagged_in.retain(|other| other != region);
                    runs.tagged_in.extend(is_tagged.then(|| region.clone()));
                }
                all.retain(|id, runs| {
                    self.tables.by_id(*id).is_some() && *runs != GlobalRuns::default()
                });
            }
        }
        Ok(Done::Changed)
    }
}
