//! `admin archive recover`: recovers a lost cluster from its vault into this one. See `docs/internals/vaults.md`.
//!
//! # Invariants
//!
//! - The command keeps no state. It derives each step from the vault and the cluster, so it can be repeated at any point.
//! - It only reads the vault.
//! - The exit status is 0 only if no name is ambiguous and nothing has failed.
//!
//! `selection` and `placement` decide, and `tables` and `activities` execute. The whole is tested by
//! `tests/operations/backup/test_vault_recovery.py`.

mod activities;
mod placement;
mod report;
pub(super) mod selection;
mod tables;
mod target;

use super::args::RecoverArgs;
use crate::admin::ask::Cluster;
use crate::admin::show;
use crate::output;
use activities::Activities;
use anyhow::{bail, ensure};
use meridian_admin::calls;
use meridian_admin::types::{Archive, ArchiveQuery, Archived, DescriptionsQuery};
use meridian_control::feature_level::Feature;
use meridian_drill::Shell;
use placement::RegionMap;
use report::{Report, restore_command, time};
use selection::{CLEARLY_LATER_MS, Lost, Selection, select};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use tables::Recovery;
use target::{Target, send};

pub(super) async fn run(
    cluster: &Cluster,
    args: &RecoverArgs,
    shell: &Shell,
) -> anyhow::Result<Value> {
    cluster.feature_level().await?.require(Feature::VaultRecovery)?;
    let target = Target::new(cluster).await?;
    let map = region_map(&target, args)?;
    let vault = args.vault.clone();
    let listing =
        send(cluster, &calls::archive(&ArchiveQuery { vault: Some(vault.clone()) })).await?;
    let source = source_cluster(&listing, args.from_cluster.as_deref())?;
    let copies = Vec::from_iter(listing.archived.iter().filter(|it| it.cluster == source));
    let query = DescriptionsQuery { vault, cluster: source.to_owned() };
    let stored = send(cluster, &calls::vault_descriptions(&query)).await?;
    let lost = Lost::new(&stored.descriptions);
    let choices = args.choose.iter().cloned().collect();
    let selection = select(&copies, &lost, |name| args.selects(name), &choices);

    let mut report = Report::default();
    if !args.resume {
        note_unrestored(&selection, args, &mut report);
        note_unknown(&selection, &lost, &mut report);
        for it in &stored.unreadable {
            let why =
                format!("it cannot be read, so its latest changes may be missing: {}", it.error);
            report.fail(format!("the newest description of {}", it.region), why);
        }
    }
    let outcome = recover((&target, &map), (&selection, &copies, &lost), args, &mut report).await;
    let Report { tables, activities, deleted, ambiguous, warnings, failed } = report;
    let is_paused = !args.resume && activities.iter().any(|it| it["state"] == "paused");
    let is_complete = failed.is_empty() && ambiguous.is_empty();
    let result = json!({
        "from_cluster": source,
        "described_at": lost.regions.iter().map(|it| it.at_ms).max().map(time),
        "tables": tables,
        "activities": activities,
        "deleted": deleted,
        "ambiguous": ambiguous,
        "warnings": warnings,
        "failed": failed,
    });
    if is_paused {
        eprintln!(
            "note: triggers, Kinesis destinations and plans are paused, so no backups are taken; once this cluster \
             replaces the lost one, repeat the command with --resume"
        );
    }
    if is_complete && outcome.is_ok() {
        return Ok(result);
    }
    output::result(shell.output, &result, show::text);
    outcome?;
    let verb = if args.dry_run { "would be" } else { "is" };
    bail!(
        "the recovery {verb} incomplete; see `failed` and `ambiguous`, and then repeat the command"
    )
}

async fn recover<'a>(
    (target, map): (&Target, &RegionMap),
    (selection, copies, lost): (&'a Selection<'a>, &[&'a Archived], &Lost<'a>),
    args: &RecoverArgs,
    report: &mut Report,
) -> anyhow::Result<()> {
    let catalog = target.catalog().await?;
    // Resuming reports nothing about tables.
    let mut unreported = Report::default();
    let of_tables = if args.resume { &mut unreported } else { &mut *report };
    let mut recoveries = Vec::new();
    for table in &selection.tables {
        match tables::plan(table, copies, (map, &catalog), of_tables) {
            Ok(recovery) => recoveries.push(recovery),
            Err(why) => of_tables.fail(format!("table {}", table.name), why),
        }
    }
    let restores = !args.resume && !args.dry_run;
    let outcome = match restores {
        true => tables::execute(target, &args.vault, &mut recoveries, of_tables).await,
        false => Ok(()),
    };
    of_tables.tables.extend(recoveries.iter().map(|it| it.row(args.dry_run)));
    outcome?;

    let Some(cluster) = lost.cluster else { return Ok(()) };
    let has_table = |it: &Recovery| it.is_restored || !restores;
    let namesakes = selection.ambiguous.iter().flatten();
    let mut missing =
        BTreeSet::from_iter(selection.tables.iter().chain(namesakes).map(|it| it.name));
    for recovery in recoveries.iter().filter(|it| has_table(it)) {
        missing.remove(recovery.table.name);
    }
    let activities = Activities::new((target, map), args.resume, args.dry_run).await?;
    for trigger in cluster.triggers.iter().filter(|it| args.selects(&it.table)) {
        activities.trigger(trigger, !missing.contains(trigger.table.as_str()), report).await;
    }
    for recovery in &recoveries {
        activities.destinations(recovery, has_table(recovery), report).await;
    }
    let unplanned = selection.tables.iter().chain(selection.ambiguous.iter().flatten());
    for table in
        unplanned.filter(|it| args.resume && recoveries.iter().all(|one| one.table.name != it.name))
    {
        if table.listings.iter().any(|(_, listed)| listed.kinesis.is_some()) {
            let why = "it was not enabled; repeat the --choose and --map-region of the recovery";
            report.fail(format!("the Kinesis destination of table {}", table.name), why);
        }
    }
    for plan in cluster.plans.iter().filter(|_| args.table.is_empty()) {
        activities.plan(plan, report).await;
    }
    for objective in cluster.objectives.iter().filter(|_| args.table.is_empty() && !args.resume) {
        activities.objective(objective, report).await;
    }
    Ok(())
}

fn region_map(target: &Target, args: &RecoverArgs) -> anyhow::Result<RegionMap> {
    let active = target.region_names();
    if let Some((lost, new)) = args.map_region.iter().find(|(_, new)| !active.contains(new)) {
        bail!(
            "--map-region {lost}={new}: the Active regions of this cluster are {}",
            active.join(", ")
        );
    }
    Ok(RegionMap { active, renamed: args.map_region.iter().cloned().collect() })
}

/// The cluster that the operator has named, or else the only other one that has copies.
fn source_cluster<'a>(listing: &'a Archive, named: Option<&str>) -> anyhow::Result<&'a str> {
    let own = listing.cluster.as_deref();
    ensure!(
        named.is_none() || named != own,
        "--from-cluster names this cluster; restore single copies with `meridian admin restore --vault`"
    );
    let mut clusters: BTreeMap<&str, Vec<&Archived>> = BTreeMap::new();
    for copy in listing.archived.iter().filter(|it| Some(it.cluster.as_str()) != own) {
        clusters.entry(&copy.cluster).or_default().push(copy);
    }
    let fitting = Vec::from_iter(clusters.keys().filter(|it| named.is_none_or(|id| id == **it)));
    if let [only] = fitting[..] {
        return Ok(only);
    }
    ensure!(
        !clusters.is_empty(),
        "the vault has no copies of another cluster; check its `url` in the configuration of the nodes"
    );
    let described = clusters.iter().map(|(id, copies)| {
        let newest = copies.iter().filter_map(|it| it.latest.as_deref()).max();
        format!(
            "{id} ({} copies, the newest of {})",
            copies.len(),
            newest.unwrap_or("an unknown time")
        )
    });
    bail!(
        "give --from-cluster with one of the clusters in the vault: {}",
        Vec::from_iter(described).join(", ")
    )
}

fn note_unrestored(selection: &Selection, args: &RecoverArgs, report: &mut Report) {
    for copy in &selection.deleted {
        let restore = restore_command(copy, &args.vault);
        report.deleted.push(json!({"table": copy.name, "at": copy.latest, "restore": restore}));
    }
    for table in selection.ambiguous.iter().flatten() {
        let copy = table.best();
        report.ambiguous.push(json!({
            "table": table.name,
            "regions": table.regions,
            "at": copy.map(|it| &it.latest),
            "choose": table.regions.first().map(|it| format!("--choose {}={it}", table.name)),
            "restore": copy.map(|it| restore_command(it, &args.vault)),
        }));
    }
    for copy in &selection.unreadable {
        let error = copy.error.as_deref().unwrap_or_default();
        let why = format!("it cannot be read, and may have the newest data of a table: {error}");
        report.fail(format!("backup {} of {}", copy.number, copy.region), why);
    }
    let found = selection.tables.iter().chain(selection.ambiguous.iter().flatten());
    let found = BTreeSet::from_iter(found.map(|it| it.name));
    for name in args.table.iter().filter(|it| !found.contains(it.as_str())) {
        let why = "the lost cluster had no such table in the end; see `deleted`, and `meridian admin archive list --vault`";
        report.fail(format!("table {name}"), why);
    }
}

fn note_unknown(selection: &Selection, lost: &Lost, report: &mut Report) {
    for table in &selection.tables {
        let chosen_ms = table.best().and_then(|it| it.latest_ms).map(|ms| ms + CLEARLY_LATER_MS);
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
            "the vault has no description of it, which a cluster writes from feature level 4 on; replicas, write \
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_source_is_the_only_other_cluster_or_must_be_named() {
        let source = |clusters: &[&str], named| {
            let copy = |id: &&str| Archived { cluster: (*id).to_owned(), ..Archived::default() };
            let archived = clusters.iter().map(copy).collect();
            let listing =
                Archive { cluster: Some("own".to_owned()), archived, ..Archive::default() };
            source_cluster(&listing, named).map_or_else(|error| error.to_string(), str::to_owned)
        };
        assert_eq!(source(&["a", "own", "a"], None), "a");
        assert_eq!(source(&["a", "b"], Some("b")), "b");
        for named in [None, Some("c")] {
            let error = source(&["a", "b", "b"], named);
            assert!(
                error.starts_with("give --from-cluster") && error.contains("b (2 copies"),
                "{error}"
            );
        }
        assert!(source(&["own"], None).contains("no copies of another cluster"));
        assert!(source(&["own", "a"], Some("own")).contains("names this cluster"));
    }
}
