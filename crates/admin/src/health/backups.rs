//! Findings about a failing archive and overdue or failed backups. They are concerns, which fail only a strict check,
//! so that they do not block the restart that repairs them.

use super::report::{NextStep, Report, Runbook, format_table_names};
use crate::types::{ArchiveFailure, ClusterStatus, TableProtection};
use std::collections::{BTreeMap, BTreeSet};

/// The tables of one region with the same finding, and the first of their errors.
type Affected<'a> = (BTreeSet<&'a str>, Option<&'a String>);

pub(super) fn find(status: &ClusterStatus, report: &mut Report) {
    // The hold endangers nothing, and an operator may keep it deliberately, so it does not fail even a strict check.
    if status.keeps_old_backups {
        report.warning(
            Runbook::Upgrade,
            "since an upgrade, the cluster keeps old backups and histories that would otherwise expire",
            NextStep::admin("to review and release them, run", "upgrade finalize"),
        );
    }
    for ArchiveFailure { region, node, error } in &status.archive_failures {
        report.concern(
            Runbook::Archive,
            format!("node {node} of {region} cannot archive or back up: {error}"),
            NextStep::admin(
                "repair the object store or the node's access to it, and check",
                "tasks",
            ),
        );
    }
    for TableProtection { region, table, damaged_backups, .. } in &status.backups {
        if !damaged_backups.is_empty() {
            let numbers = Vec::from_iter(damaged_backups.iter().map(u64::to_string)).join(", ");
            report.concern(
                Runbook::Archive,
                format!("backups of table {table} in {region} need a damaged object: {numbers}"),
                NextStep::admin(
                    "put the object back from a copy, or delete these backups; to find it, run",
                    "backup list",
                ),
            );
        }
    }
    let mut findings: BTreeMap<(&str, String), Affected<'_>> = BTreeMap::new();
    for TableProtection { region, table, overdue, restore_test_error, copy_error, .. } in
        &status.backups
    {
        let overdue =
            overdue.iter().map(|description| (format!("the {description} is overdue"), None));
        let errors = [
            ("the last restore test failed", restore_test_error),
            ("copying to a vault fails", copy_error),
        ];
        let errors = errors.into_iter().filter(|(_, error)| error.is_some());
        for (description, error) in overdue
            .chain(errors.map(|(description, error)| (description.to_owned(), error.as_ref())))
        {
            findings
                .entry((region, description))
                .or_insert((BTreeSet::new(), error))
                .0
                .insert(table);
        }
    }
    for ((region, description), (tables, error)) in findings {
        let error = error.map(|error| format!(": {error}")).unwrap_or_default();
        report.concern(
            Runbook::BackupPlans,
            format!("{description} for {} in {region}{error}", format_table_names(&tables)),
            NextStep::admin("check the archive and the vault, and then", "backup list"),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Overdue;

    #[test]
    fn failures_are_concerns_that_name_their_tables_once() {
        let table = |table: &str| TableProtection {
            region: "eu".into(),
            table: table.into(),
            ..Default::default()
        };
        let late = |name| TableProtection { overdue: vec![Overdue::Backup], ..table(name) };
        let failed = TableProtection { restore_test_error: Some("damaged".into()), ..late("b") };
        let status = ClusterStatus {
            backups: vec![
                late("a"),
                failed,
                TableProtection { damaged_backups: vec![3, 4], ..table("c") },
            ],
            archive_failures: vec![ArchiveFailure {
                region: "eu".into(),
                node: 2,
                error: "denied".into(),
            }],
            ..Default::default()
        };
        let mut report = Report::default();
        find(&status, &mut report);
        assert!(report.problems.is_empty());
        assert_eq!(
            Vec::from_iter(report.concerns.iter().map(|one| one.what.as_str())),
            [
                "node 2 of eu cannot archive or back up: denied",
                "backups of table c in eu need a damaged object: 3, 4",
                "the backup is overdue for tables a, b in eu",
                "the last restore test failed for table b in eu: damaged",
            ]
        );
    }
}
