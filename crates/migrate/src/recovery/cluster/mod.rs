//! Recovers all regions of a lost cluster from its vault, for `admin archive recover`.
//!
//! # Invariants
//!
//! - The recovery succeeds only if no name is ambiguous and nothing has failed.
//!
//! `placement` decides, and `tables` and `activities` execute. Tested by `tests/operations/backup/test_vault_recovery.py`.

mod activities;
mod placement;
mod tables;

use crate::recovery::connection::Nodes;
use crate::recovery::report::{Outcome, Report, restore_command, time};
use crate::recovery::request::{ClusterScope, Request};
use crate::recovery::selection::{CLEARLY_LATER_MS, LostCluster, Selection};
use crate::recovery::source::Source;
use crate::recovery::target::Target;
use activities::Activities;
use anyhow::{anyhow, bail};
use placement::RegionMap;
use serde_json::json;
use std::collections::BTreeSet;
use tables::Recovery;

pub(crate) async fn recover(
    nodes: &Nodes,
    request: &Request,
    scope: &ClusterScope,
    source: &Source,
    lost: &LostCluster<'_>,
    selection: &Selection<'_>,
) -> anyhow::Result<Outcome> {
    let target = Target::new(nodes).await?;
    let mut report = Report::default();
    if !scope.resumes {
        report_unrestored(selection, request, &mut report);
        report_uncertainties(selection, lost, &mut report);
        for it in &source.stored.unreadable {
            let reason =
                format!("it cannot be read, so its latest changes may be missing: {}", it.error);
            report.fail(format!("the newest description of {}", it.region), reason);
        }
    }
    let map = region_map(&target, scope)?;
    let context = Context { target, map, request, resumes: scope.resumes };
    let outcome = execute(&context, source, lost, selection, &mut report).await;
    let Report { tables, activities, deleted, ambiguous, warnings, failed } = report;
    let is_paused = !scope.resumes && activities.iter().any(|it| it["state"] == "paused");
    let is_complete = failed.is_empty() && ambiguous.is_empty();
    let document = json!({
        "from_cluster": source.cluster,
        "described_at": lost.regions.iter().map(|it| it.at_ms).max().map(time),
        "tables": tables,
        "activities": activities,
        "deleted": deleted,
        "ambiguous": ambiguous,
        "warnings": warnings,
        "failed": failed,
    });
    if is_paused {
        nodes.show(
            "note: triggers, Kinesis destinations and plans are paused, so no backups are taken; once this cluster \
             replaces the lost one, repeat the command with --resume",
        );
    }
    let verb = if request.is_dry_run { "would be" } else { "is" };
    let incomplete = (!is_complete).then(|| {
        anyhow!(
            "the recovery {verb} incomplete; see `failed` and `ambiguous`, and then repeat the command"
        )
    });
    Ok(Outcome { document, error: outcome.err().or(incomplete) })
}

struct Context<'a> {
    target: Target,
    map: RegionMap,
    request: &'a Request,
    resumes: bool,
}

async fn execute(
    context: &Context<'_>,
    source: &Source,
    lost: &LostCluster<'_>,
    selection: &Selection<'_>,
    report: &mut Report,
) -> anyhow::Result<()> {
    let Context { target, map, request, .. } = context;
    let resumes = context.resumes;
    let copies = Vec::from_iter(&source.entries);
    let catalog = target.catalog().await?;
    // With `--resume`, the report omits the tables.
    let mut unreported = Report::default();
    let table_report = if resumes { &mut unreported } else { &mut *report };
    let mut recoveries = Vec::new();
    for table in &selection.tables {
        match tables::plan(table, &copies, map, &catalog, table_report) {
            Ok(recovery) => recoveries.push(recovery),
            Err(reason) => table_report.fail(format!("table {}", table.name), reason),
        }
    }
    let restores = !resumes && !request.is_dry_run;
    let outcome = match restores {
        true => {
            tables::execute(target, request.vault.as_deref(), &mut recoveries, table_report).await
        }
        false => Ok(()),
    };
    table_report.tables.extend(recoveries.iter().map(|it| it.row(request.is_dry_run)));
    outcome?;
    for recovery in recoveries.iter().filter(|it| resumes && !it.exists) {
        let name = recovery.table.name;
        let reason = format!(
            "it has not been recovered; run the command without --resume first, or give --exclude {name}"
        );
        report.fail(format!("table {name}"), reason);
    }

    let Some(cluster) = lost.cluster else { return Ok(()) };
    let has_table = |it: &Recovery| it.is_restored || !restores;
    let ambiguous_tables = selection.ambiguous.iter().flatten();
    let mut missing =
        BTreeSet::from_iter(selection.tables.iter().chain(ambiguous_tables).map(|it| it.name));
    for recovery in recoveries.iter().filter(|it| has_table(it)) {
        missing.remove(recovery.table.name);
    }
    let activities = Activities::new(target, map, resumes, request.is_dry_run).await?;
    for trigger in cluster.triggers.iter().filter(|it| request.selects(&it.table)) {
        activities.trigger(trigger, !missing.contains(trigger.table.as_str()), report).await;
    }
    for recovery in &recoveries {
        activities.destinations(recovery, has_table(recovery), report).await;
    }
    let unplanned = selection.tables.iter().chain(selection.ambiguous.iter().flatten());
    for table in unplanned
        .filter(|it| resumes && recoveries.iter().all(|planned| planned.table.name != it.name))
    {
        if table.listings.iter().any(|(_, listed)| listed.kinesis.is_some()) {
            let reason = "it was not enabled; repeat the --choose and --map-region of the recovery";
            report.fail(format!("the Kinesis destination of table {}", table.name), reason);
        }
    }
    for plan in cluster.plans.iter().filter(|_| request.tables.is_empty()) {
        activities.plan(plan, report).await;
    }
    for objective in cluster.objectives.iter().filter(|_| request.tables.is_empty() && !resumes) {
        activities.objective(objective, report).await;
    }
    Ok(())
}

fn region_map(target: &Target, scope: &ClusterScope) -> anyhow::Result<RegionMap> {
    let active = target.region_names();
    if let Some((lost, new)) = scope.renamed_regions.iter().find(|(_, new)| !active.contains(new)) {
        bail!(
            "--map-region {lost}={new}: the Active regions of this cluster are {}",
            active.join(", ")
        );
    }
    Ok(RegionMap { active, renamed: scope.renamed_regions.clone() })
}

fn report_unrestored(selection: &Selection, request: &Request, report: &mut Report) {
    let vault = request.vault.as_deref().unwrap_or_default();
    for copy in &selection.deleted {
        let restore = restore_command(copy, Some(vault));
        report.deleted.push(json!({"table": copy.name, "at": copy.latest, "restore": restore}));
    }
    for table in selection.ambiguous.iter().flatten() {
        let copy = table.newest_copy();
        report.ambiguous.push(json!({
            "table": table.name,
            "regions": table.regions,
            "at": copy.map(|it| &it.latest),
            "choose": table.regions.first().map(|it| format!("--choose {}={it}", table.name)),
            "restore": copy.map(|it| restore_command(it, Some(vault))),
        }));
    }
    for table in &selection.tables {
        if let Some(reason) = table.divergence_message(vault) {
            report.fail(format!("table {}", table.name), reason);
        }
    }
    for copy in &selection.unreadable {
        let error = copy.error.as_deref().unwrap_or_default();
        let reason = format!("it cannot be read, and may have the newest data of a table: {error}");
        report.fail(format!("backup {} of {}", copy.number, copy.region), reason);
    }
    let found = selection.tables.iter().chain(selection.ambiguous.iter().flatten());
    let found = BTreeSet::from_iter(found.map(|it| it.name));
    for name in request.tables.iter().filter(|it| !found.contains(it.as_str())) {
        let reason = "the lost cluster had no such table in the end; see `deleted`, and `meridian admin archive list --vault`";
        report.fail(format!("table {name}"), reason);
    }
}

fn report_uncertainties(selection: &Selection, lost: &LostCluster, report: &mut Report) {
    for table in &selection.tables {
        let chosen_ms =
            table.newest_copy().and_then(|it| it.latest_ms).map(|ms| ms + CLEARLY_LATER_MS);
        let last = table.copies.iter().max_by_key(|it| it.latest_ms);
        if let Some(last) = last.filter(|it| it.latest_ms > chosen_ms) {
            report.warn(
                format!("table {}", table.name),
                format!(
                    "backup {} of {} is later, but lacks writes of other regions",
                    last.number, last.region
                ),
            );
        }
    }
    let Some(cluster) = lost.cluster else {
        return report.warn(
            "the cluster",
            "the vault has no description of it; replicas, write \
             regions, RPO limits, triggers, Kinesis destinations and plans are unknown, and deleted tables return",
        );
    };
    for region in cluster.regions.iter().filter(|it| lost.region(it).is_none()) {
        report.warn(
            format!("region {region}"),
            "the vault has no description of it, so its Kinesis destinations and its tables without copies are unknown",
        );
    }
    for table in selection.tables.iter().filter(|it| !it.is_described) {
        report.warn(
            format!("table {}", table.name),
            "no description is as recent as its copy, so its replicas are unknown, and it may have been deleted",
        );
    }
}
