//! The parts of `admin backup status` that list every table and every plan.
//!
//! Tested below.

use crate::admin::ask::Cluster;
use meridian_admin::calls;
use meridian_admin::types::{BackupPlan, CopyProtections, ProtectionsQuery, TableProtection};
use meridian_client::{now_ms, readable};
use meridian_control::backup_plan::Schedule;
use serde_json::{Value, json};

/// A list that cannot be read is replaced by the reason, so that the rest of the status is still shown.
pub(super) async fn add_tables_and_plans(
    cluster: &Cluster,
    backups: &[TableProtection],
    shown: &mut Value,
) {
    match cluster.survey(&ProtectionsQuery { tables: None, windows: true }).await {
        Ok(survey) => {
            let mut rows = Vec::new();
            for copy in survey.tables().into_values().flatten() {
                let has_backup = backups.iter().any(|it| {
                    it.table == copy.table.name
                        && it.region == copy.region
                        && it.backup_age_s.is_some()
                });
                let restorable = restorable(copy.table, has_backup);
                rows.push(json!({"table": copy.table.name, "region": copy.region, "restorable": restorable}));
            }
            shown["tables"] = json!(rows);
            let mut silent = survey.silent_regions();
            silent.retain(|region| cluster.includes(region));
            if !silent.is_empty() {
                shown["unchecked_regions"] = json!(silent);
            }
        }
        Err(error) => shown["tables_error"] = json!(format!("{error:#}")),
    }
    match cluster.read_any(&calls::backup_plans()).await {
        Ok(listed) => {
            let row = |plan: &BackupPlan| json!({"plan": plan.name, "next_run": next_run(plan, now_ms())});
            shown["plans"] = listed.plans.iter().map(row).collect();
        }
        Err(error) => shown["plans_error"] = json!(format!("{error:#}")),
    }
}

fn restorable(copy: &CopyProtections, has_backup: bool) -> String {
    match copy.window {
        Some(window) => {
            let earliest_ms = window.earliest_ms.next_multiple_of(1000).min(window.latest_ms);
            format!("{} to {}", readable::time(earliest_ms), readable::time(window.latest_ms))
        }
        None if copy.recovery_days.is_some() => {
            "recovery is on; its times are not known yet".to_owned()
        }
        None if has_backup => "only from its backups".to_owned(),
        None => "unprotected".to_owned(),
    }
}

fn next_run(plan: &BackupPlan, now_ms: u64) -> String {
    let schedules = plan.schedules.iter().filter_map(|text| Schedule::try_from(text.clone()).ok());
    match schedules.filter_map(|schedule| schedule.next_after(now_ms)).min() {
        _ if plan.paused => "paused".to_owned(),
        Some(next_ms) => readable::time(next_ms),
        None => "no schedule".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_run_is_the_earliest_of_the_schedules() {
        let schedules = vec!["@daily".to_owned(), "30 3 * * *".to_owned()];
        let plan = BackupPlan { schedules, ..BackupPlan::default() };
        assert_eq!(next_run(&plan, 1), "1970-01-01 03:30:00 UTC");
        assert_eq!(next_run(&BackupPlan { paused: true, ..plan }, 1), "paused");
    }
}
