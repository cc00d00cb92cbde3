//! Describes the backups, restored tables and exports that may lack writes of other regions.

use meridian_admin::types::{RestoreCompleteness, TableFinding, TableFindingKind};
use meridian_archive::LAG_MS_MAX;
use meridian_control::copy_origin::BackupFacts;
use meridian_control::region::{
    ArchiveOwner, BackupRecord, ExportOutcome, RegionState, RestoreSource,
};
use meridian_control::time::iso_label;
use std::collections::BTreeMap;

/// How long the status names a result.
const REPORTED_MS: u64 = 24 * 3600 * 1000;
/// A plan can make many backups during one outage.
const RESULTS_PER_TABLE_MAX: usize = 5;
/// The status names a backup that has waited this long for its write region.
const LONG_WAIT_MS: u64 = 60_000;

/// Returns `complete_ms` if it precedes a backup's time by more than ordinary lag.
pub(crate) fn incomplete_after_ms(complete_ms: u64, at_ms: u64) -> Option<u64> {
    (at_ms.saturating_sub(complete_ms) > LAG_MS_MAX).then_some(complete_ms)
}

pub(crate) fn backup_incomplete_after_ms(backup: &BackupRecord) -> Option<u64> {
    facts_incomplete_after_ms(&BackupFacts::of(backup))
}

/// The time after which a backup may lack writes. One that has stopped waiting for a write region gets no allowance for lag.
pub(super) fn facts_incomplete_after_ms(backup: &BackupFacts) -> Option<u64> {
    let received_ms = backup.received_ms?;
    if backup.awaited_region.is_some() {
        return Some(received_ms);
    }
    incomplete_after_ms(received_ms, backup.created_ms)
}

/// What the caller of a restore from the archive of `requested_region` must know, if anything.
pub(crate) fn restore_completeness(
    source: &RestoreSource,
    requested_region: &str,
) -> Option<RestoreCompleteness> {
    let history = source.owner.as_ref().filter(|_| source.backup.is_none());
    let region = history.map(|it| ArchiveOwner::region_name(&it.region));
    let other = region.filter(|it| *it != ArchiveOwner::region_name(requested_region));
    let completeness = RestoreCompleteness {
        from_region: other.map(str::to_owned),
        complete_at: source.complete_ms.map(|ms| format!("{}Z", iso_label(ms))),
    };
    (completeness != RestoreCompleteness::default()).then_some(completeness)
}

/// One finding for each table with recent results that may be incomplete.
pub fn findings(state: &RegionState, now_ms: u64) -> Vec<TableFinding> {
    let mut results: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut add = |table: &str, result: String, created_ms: u64, complete_ms: u64| {
        if now_ms.saturating_sub(created_ms) < REPORTED_MS {
            let text = format!("{result} is complete up to {}Z", iso_label(complete_ms));
            results.entry(table.to_owned()).or_default().push(text);
        }
    };
    for table in state.tables().values() {
        if let Some(complete_ms) = table.restore.as_ref().and_then(|it| it.source.complete_ms) {
            add(&table.name, "its restore".to_owned(), table.created_ms, complete_ms);
        }
    }
    for export in state.jobs().exports.values() {
        if let Some((ended_ms, ExportOutcome::Completed { complete_ms: Some(ms), .. })) =
            &export.ended
        {
            add(&export.table_name, format!("export {}", export.id), *ended_ms, *ms);
        }
    }
    for backup in state.backups() {
        if let Some(ms) = backup_incomplete_after_ms(backup) {
            add(&backup.table_name, format!("backup {}", backup.id.0), backup.created_ms, ms);
        }
    }
    for backup in state.backups() {
        if let Some(region) = backup.waits_for()
            && now_ms.saturating_sub(backup.created_ms) >= LONG_WAIT_MS
        {
            let text = format!(
                "backup {} is waiting for the writes of {region}, and will be taken without them at {}Z",
                backup.id.0,
                iso_label(backup.created_ms.saturating_add(BackupRecord::WAIT_MS_MAX))
            );
            results.entry(backup.table_name.clone()).or_default().insert(0, text);
        }
    }
    let mut findings = Vec::new();
    for (table, mut settings) in results {
        let omitted = settings.len().saturating_sub(RESULTS_PER_TABLE_MAX);
        if omitted > 0 {
            settings.truncate(RESULTS_PER_TABLE_MAX);
            settings.push(format!("and {omitted} more"));
        }
        let region = state.name().to_owned();
        findings.push(TableFinding {
            region,
            table,
            kind: TableFindingKind::IncompleteResults,
            settings,
        });
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archived_backup_that_stopped_waiting_gets_no_allowance_for_lag() {
        let incomplete_after = |awaited_region: Option<String>| {
            let facts = BackupFacts {
                created_ms: 10,
                received_ms: Some(9),
                awaited_region,
                ..BackupFacts::default()
            };
            let settings = facts.add_to_settings(Vec::new());
            facts_incomplete_after_ms(&BackupFacts::in_settings(&settings).unwrap())
        };
        assert_eq!(incomplete_after(None), None);
        assert_eq!(incomplete_after(Some("far".to_owned())), Some(9));
    }
}
