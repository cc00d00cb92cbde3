//! Tables that lack items or protections after the loss of a region, lack their encryption key, or have versions
//! that are ahead of the clock.

use super::report::{NextStep, Report, Runbook};
use crate::types::{ClusterStatus, TableFinding, TableFindingKind};
use std::collections::BTreeMap;

pub(super) fn find(status: &ClusterStatus, report: &mut Report) {
    for TableFinding { region, table, kind, settings } in &status.table_findings {
        let (settings, waive) = (settings.join("; "), format!("table waive {table} --in {region}"));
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
