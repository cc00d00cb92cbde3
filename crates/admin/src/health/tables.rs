//! Tables that lack items or protections after the loss of a region, lack their encryption key, or have versions
//! that are ahead of the clock.
//!
//! Tested below.

use super::report::{NextStep, Report, Runbook, format_table_names};
use crate::types::{ClusterStatus, TableFinding, TableFindingKind};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn find(status: &ClusterStatus, report: &mut Report) {
    report_displaced_write_regions(status, report);
    for TableFinding { region, table, kind, settings } in &status.table_findings {
        let settings = settings.join("; ");
        let waive = format!("table waive {table} --in {region}");
        match kind {
            TableFindingKind::PartialReplica => report.problem(
                Runbook::LostRegion,
                format!("table {table} has lost its last complete replica, and the partial one in \
                     {region} serves no requests"),
                NextStep::admin(
                    "fail back a region that has the table, restore it, or accept the loss of the missing items",
                    format!("table promote {table}"),
                ),
            ),
            TableFindingKind::StalledDeletion => report.concern(
                Runbook::LostNode,
                format!("table {table} in {region} stays DELETING until its transactions are complete: {settings}"),
                NextStep::admin(
                    "start the missing nodes, or accept that a transaction may stay partial in other tables",
                    format!("table drop {table} --force --in {region}"),
                ),
            ),
            TableFindingKind::SuspendedRpoLimit => report.warning(
                Runbook::LostRegion,
                format!("the RPO limit of table {table} is suspended, because its only replica is in {region}"),
                NextStep::admin("add a replica, or remove the limit", format!("table set-rpo {table} off")),
            ),
            TableFindingKind::MissingPolicy => report.problem(
                Runbook::LostRegion,
                format!("table {table} in {region} serves no requests, because it has not inherited: \
                     {settings}"),
                NextStep::admin("call PutResourcePolicy in that region, or accept the loss", waive),
            ),
            TableFindingKind::MissingSettings => report.concern(
                Runbook::LostRegion,
                format!("table {table} in {region} has not inherited: {settings}"),
                NextStep::admin("set what it needs, and then", waive),
            ),
            TableFindingKind::UncopiedSettings => report.concern(
                Runbook::LostRegion,
                format!("the cluster has no room for a copy of these settings of table {table} in {region}: {settings}"),
                NextStep::admin("keep them elsewhere for a rebuild, or shorten tags and policies; then", "status"),
            ),
            TableFindingKind::MissingKey => report.concern(
                Runbook::Encryption,
                format!("table {table} in {region} is not encrypted with its key on every node: {settings}"),
                "add the key to named_keys on each of these nodes, and restart it",
            ),
            TableFindingKind::UnusedKey => report.warning(
                Runbook::Encryption,
                format!("the KMSMasterKeyId of table {table} in {region} has no effect: {settings}"),
                "add the key to named_keys on every node, or remove it from the table with UpdateTable; \
                 `require_named_keys = true` refuses such keys",
            ),
            TableFindingKind::IneffectiveDeny => report.concern(
                Runbook::Policies,
                format!("a Deny does not protect table {table} in {region}: {settings}"),
                "correct or remove the statement with PutResourcePolicy in that region",
            ),
            TableFindingKind::IneffectiveAllow => report.warning(
                Runbook::Policies,
                format!("an Allow grants no access to table {table} in {region}: {settings}"),
                "correct or remove the statement with PutResourcePolicy in that region",
            ),
            TableFindingKind::IncompleteResults => report.warning(
                Runbook::Archive,
                format!("results of table {table} in {region} may lack writes of other regions: {settings}"),
                "repeat the backup, export or restore in a region that had those writes",
            ),
            TableFindingKind::Other(value) => report.concern(
                Runbook::LostRegion,
                format!("table {table} in {region} has a finding that this release does not know (`{value}`)"),
                NextStep::admin("use the release that the nodes run", "status"),
            ),
            _ => {}
        }
    }
    find_versions_ahead(status, report);
}

/// Each node reports its own replicas, so a table can have several findings. The latest time counts.
fn find_versions_ahead(status: &ClusterStatus, report: &mut Report) {
    let mut latest = BTreeMap::new();
    for TableFinding { region, table, kind, settings } in &status.table_findings {
        if *kind == TableFindingKind::VersionsAhead {
            let known = latest.entry((table, region)).or_insert(settings);
            *known = settings.max(*known);
        }
    }
    for ((table, region), times) in latest {
        let time = times.concat();
        report.problem(
            Runbook::Clocks,
            format!(
                "table {table} in {region} has versions that are ahead of the clock; its new writes are not \
                 replicated or restorable until {time}"
            ),
            "check the clocks; if they are correct, wait until that time, or copy the items into a new table",
        );
    }
}

/// Reports the tables of a region together, because those of one transaction must move together.
fn report_displaced_write_regions(status: &ClusterStatus, report: &mut Report) {
    let mut by_region: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for finding in &status.table_findings {
        if finding.kind == TableFindingKind::DisplacedWriteRegion {
            by_region.entry(&finding.region).or_default().insert(&finding.table);
        }
    }
    for (region, tables) in by_region {
        let names = Vec::from_iter(tables.iter().copied()).join(",");
        report.concern(
            Runbook::Failback,
            format!(
                "the write region of {} has not returned to {region} after a failover or an evacuation, so \
                 transactions with other tables can be refused",
                format_table_names(&tables)
            ),
            NextStep::admin(
                "confirm the present write region with a move to it, or return",
                format!("table move {names} --to {region}"),
            ),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_displaced_tables_of_a_region_return_with_one_command() {
        let displaced = |table: &str| TableFinding {
            region: "us".to_owned(),
            table: table.to_owned(),
            kind: TableFindingKind::DisplacedWriteRegion,
            settings: vec!["eu".to_owned()],
        };
        let table_findings = vec![displaced("stock"), displaced("orders")];
        let mut report = Report::default();
        find(&ClusterStatus { table_findings, ..ClusterStatus::default() }, &mut report);
        let [concern] = &report.concerns[..] else { panic!("{report:?}") };
        assert!(concern.to_string().ends_with("table move orders,stock --to us"), "{concern}");
    }
}
