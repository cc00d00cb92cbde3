//! Decides which backups of the plans begin now, by their schedules or at an operator's request.

use super::{Planning, backup_name};
use crate::backup_plan::Plan;
use crate::region::{NewRun, ScheduledRun};
use meridian_base::TableId;
use std::collections::BTreeMap;

/// The most backups of plans that a region takes concurrently.
const CONCURRENT_BACKUPS_MAX: usize = 8;

impl Planning<'_> {
    /// The scheduled backups to begin now.
    pub fn due_backups(&self) -> Vec<NewRun> {
        let mut missing = Vec::new();
        for (name, plan) in self.running_plans() {
            if let Some(scheduled_ms) = plan.settings.latest(self.now_ms) {
                missing.extend(self.missing_backups(name, plan, scheduled_ms));
            }
        }
        self.admit(missing)
    }

    /// The backups that a plan's run for `scheduled_ms` has not begun in this region. Their sizes are left at zero.
    pub fn missing_backups(&self, name: &str, plan: &Plan, scheduled_ms: u64) -> Vec<NewRun> {
        let preceding_ms = plan.settings.latest(scheduled_ms.saturating_sub(1)).unwrap_or(0);
        let mut missing = Vec::new();
        for table in self.responsible_tables(plan) {
            let runs = self.region.runs_of(table.id);
            let previous_ms = runs.and_then(|runs| runs.backed_up_ms.get(&plan.id)).copied();
            let last_ms = self.last_run_ms(previous_ms);
            if scheduled_ms <= last_ms.max(self.no_backup_due_until_ms(plan, table)) {
                continue;
            }
            missing.push(NewRun {
                table: table.id,
                name: backup_name(name, scheduled_ms),
                run: ScheduledRun { plan: plan.id, scheduled_ms },
                previous_ms,
                follows_gap: last_ms < preceding_ms,
                vault: plan.settings.vault.clone(),
                expires_copy: plan.settings.expires_copies,
                items: 0,
                bytes: 0,
                at_ms: self.now_ms,
                received_ms: None,
                may_share: true,
            });
        }
        missing
    }

    /// Those of the backups that may begin now, given the ones that are running.
    pub fn admit(&self, missing: Vec<NewRun>) -> Vec<NewRun> {
        let all = self.backups.values().flatten();
        let running = all.filter(|backup| backup.run.is_some() && !backup.is_available()).count();
        // The longest wait comes first, so that a frequent schedule starves no table.
        let mut due: BTreeMap<(u64, TableId), NewRun> = BTreeMap::new();
        for run in missing {
            if self.backups_of(run.table).iter().all(|backup| backup.is_available()) {
                due.insert((self.last_run_ms(run.previous_ms), run.table), run);
            }
        }
        due.into_values().take(CONCURRENT_BACKUPS_MAX.saturating_sub(running)).collect()
    }

    fn last_run_ms(&self, recorded_ms: Option<u64>) -> u64 {
        recorded_ms.and_then(|ms| self.plausible_time(ms)).unwrap_or(0)
    }
}
