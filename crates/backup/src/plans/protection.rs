//! Shows how well each table of the region is protected, in the status and as metrics.

use meridian_admin::types::{Overdue, TableProtection};
use meridian_control::backup_plan::{self, Planning, Protection};
use meridian_control::region::BackupRecord;
use meridian_replica::context::NodeContext;
use meridian_runtime as rt;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(5);

pub fn list(node: &NodeContext) -> Vec<TableProtection> {
    let global = node.control.global_state();
    let region = node.control.region_state();
    if global.backup_plans().is_empty() && region.all_backups().is_empty() {
        return Vec::new();
    }
    let now_ms = node.options.clock.now_ms();
    let age_s = |ms: u64| now_ms.saturating_sub(ms) / 1000;
    let row =
        |Protection { table, plans, newest, newest_copied, passed, failed, overdue }: Protection<'_>| {
            let overdue = overdue.into_iter().map(|what| match what {
                backup_plan::Overdue::Backup => Overdue::Backup,
                backup_plan::Overdue::Copy => Overdue::Copy,
                backup_plan::Overdue::RestoreTest => Overdue::RestoreTest,
            });
            TableProtection {
                region: node.options.region.clone(),
                table: table.name.clone(),
                plans: plans.into_iter().map(str::to_owned).collect(),
                backup_age_s: newest.map(|backup| age_s(backup.complete_ms())),
                copy_age_s: newest_copied.map(|backup| age_s(backup.complete_ms())),
                restore_test_age_s: passed.map(|test| age_s(test.ended_ms)),
                restore_ms: passed.map(|test| test.restore_ms),
                overdue: overdue.collect(),
                restore_test_error: failed.and_then(|test| test.error.clone()),
                copy_error: newest.and_then(copy_error),
                damaged_backups: Vec::new(),
            }
        };
    let mut rows = Vec::from_iter(
        Planning::new(&global, &region, now_ms).table_protections().into_iter().map(row),
    );
    for backup in region.backups().filter(|backup| backup.damage().is_some()) {
        let table = region.table_by_id(backup.table).map_or(&backup.table_name, |it| &it.name);
        let damaged_backups = vec![backup.id.0];
        match rows.iter_mut().find(|row| row.table == *table) {
            Some(row) => row.damaged_backups.extend(damaged_backups),
            None => {
                let region = node.options.region.clone();
                let table = table.clone();
                rows.push(TableProtection { region, table, damaged_backups, ..Default::default() });
            }
        }
    }
    rows
}

pub(crate) fn copy_error(backup: &BackupRecord) -> Option<String> {
    let copies = backup.copies.iter();
    let errors =
        copies.filter_map(|(vault, copy)| Some(format!("vault {vault}: {}", copy.error.as_ref()?)));
    errors.reduce(|all, next| format!("{all}; {next}"))
}

/// Runs until the node stops.
pub async fn publish(node: Arc<NodeContext>) {
    let mut published_tables = BTreeSet::new();
    loop {
        let rows = list(&node);
        let before = std::mem::replace(
            &mut published_tables,
            rows.iter().map(|row| row.table.clone()).collect(),
        );
        let ended = before
            .difference(&published_tables)
            .map(|table| TableProtection { table: table.clone(), ..Default::default() });
        rows.into_iter().chain(ended).for_each(|row| set_gauges(&row));
        rt::sleep(INTERVAL).await;
    }
}

/// An unknown age or duration is NaN.
fn set_gauges(row: &TableProtection) {
    let seconds = |value: Option<u64>| value.map_or(f64::NAN, |value| value as f64);
    for (name, value) in [
        ("meridian_backup_age_seconds", seconds(row.backup_age_s)),
        ("meridian_backup_copy_age_seconds", seconds(row.copy_age_s)),
        ("meridian_backup_overdue", f64::from(!row.overdue.is_empty())),
        ("meridian_backups_damaged", row.damaged_backups.len() as f64),
        ("meridian_restore_test_age_seconds", seconds(row.restore_test_age_s)),
        ("meridian_restore_test_duration_seconds", seconds(row.restore_ms) / 1000.0),
        ("meridian_restore_test_failed", f64::from(row.restore_test_error.is_some())),
    ] {
        metrics::gauge!(name, "table" => row.table.clone()).set(value);
    }
}
