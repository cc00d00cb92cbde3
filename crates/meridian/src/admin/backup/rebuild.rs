//! `admin archive rebuild`: selects the tables of a lost region, and restores them to one point in time.
//!
//! Tested by `rebuild/tests.rs`.

use super::args::RebuildArgs;
use super::recover::selection::newest;
use super::restore::{begin, list, omits_ttl, wait};
use super::restore_jobs;
use crate::admin::ask::Cluster;
use crate::output;
use anyhow::bail;
use meridian_admin::Body;
use meridian_admin::types::{
    Archive, Archived, ArchivedKind, RestoreJobRequest, RestorePurpose, RestoreRequest,
    RestoredTable,
};
use meridian_control::time::iso_label;
use meridian_drill::Shell;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// A table is skipped if its archive ends this long before the newest one, ms. A smaller lag holds back the common time.
const BEHIND_MS: u64 = 10_000;

/// A table to restore.
#[derive(Debug, PartialEq, Eq)]
struct Chosen {
    /// The region whose archive or copy it is restored from.
    region: String,
    number: u64,
    name: String,
    /// The last time that its own archive has.
    until: String,
    until_ms: u64,
    time_to_live: Option<String>,
}

impl Chosen {
    fn of(name: &str, row: &Archived) -> Self {
        Chosen {
            region: row.region.clone(),
            number: row.number,
            name: name.to_owned(),
            until: row.latest.clone().unwrap_or_default(),
            until_ms: row.latest_ms.unwrap_or_default(),
            time_to_live: row.time_to_live.clone(),
        }
    }
}

/// The tables to restore, and their common time.
#[derive(Debug, PartialEq, Eq)]
struct Plan {
    tables: Vec<Chosen>,
    at_ms: u64,
    /// What is left out, and why.
    left: Vec<(String, String)>,
    /// How many entries of `left` make the rebuild fail, because it may lack their data.
    gaps: usize,
}

/// Chooses the tables of a region to restore: the newest of each name, if it is requested by name or its archive
/// ends at about the same time as the others.
fn plan(rows: &[Archived], args: &RebuildArgs) -> Result<Plan, String> {
    let of = |row: &&Archived| row.cluster == args.from_cluster && row.region == args.from_region;
    let (tables, backups): (Vec<&Archived>, Vec<&Archived>) =
        rows.iter().filter(of).partition(|row| row.kind == ArchivedKind::Table);
    let unreadable = tables.iter().filter(|row| row.error.is_some());
    let gaps = if args.table.is_empty() { unreadable.count() } else { 0 };
    let mut left = Vec::new();
    let mut usable: Vec<(&Archived, &str, u64)> = Vec::new();
    for row in tables {
        let label = row.name.clone().unwrap_or_else(|| format!("number {}", row.number));
        match (&row.name, row.latest_ms, &row.error) {
            (_, _, Some(why)) => left.push((label, why.clone())),
            (Some(name), Some(latest_ms), None) => usable.push((row, name, latest_ms)),
            (_, _, None) => left.push((label, "it has no restorable data".to_owned())),
        }
    }
    let is_usable = |name: &str| usable.iter().any(|(_, one, _)| *one == name);
    let only_backups = only_backups(&backups, is_usable, args);
    if let Some(name) = args.table.iter().chain(&args.separately).find(|name| !is_usable(name)) {
        let backup = only_backups.into_iter().find(|(one, _)| one == name);
        let why = backup.map_or_else(
            || format!("the archive has no restorable data of it{}", first_of(&left)),
            |(_, why)| why,
        );
        let option = if args.table.contains(name) { "table" } else { "separately" };
        return Err(format!("--{option} {name}: {why}"));
    }
    if args.table.is_empty() {
        left.extend(only_backups);
    }
    let newest_ms = usable.iter().map(|(_, _, latest_ms)| *latest_ms).max().unwrap_or_default();
    let mut chosen: Vec<(&Archived, &str, u64)> = Vec::new();
    // A name's newest table comes last; numbers do not tell, since regions give them out by themselves.
    usable.sort_unstable_by_key(|(row, name, latest_ms)| (*name, *latest_ms, row.number));
    for (row, name, latest_ms) in usable {
        let asked = args.table.iter().chain(&args.separately).any(|one| one == name);
        if !args.table.is_empty() && !asked {
            continue;
        }
        if !asked && newest_ms.saturating_sub(latest_ms) > BEHIND_MS {
            let ends = row.latest.clone().unwrap_or_default();
            let later = later_backup(&backups, name, latest_ms);
            left.push((name.to_owned(), format!("its archive ends earlier, at {ends}{later}")));
            continue;
        }
        if let Some(before) = chosen.pop_if(|(_, before, _)| *before == name) {
            left.push((
                name.to_owned(),
                format!("number {} has the name of a newer one", before.0.number),
            ));
        }
        chosen.push((row, name, latest_ms));
    }
    let common = chosen.iter().filter(|(_, name, _)| args.separately.iter().all(|one| one != name));
    let last_ms = common.map(|it| it.2).min().or(chosen.first().map(|it| it.2));
    let Some(last_ms) = last_ms else {
        return Err(format!(
            "the archive has no table of region {} of cluster {} that can be restored{}; \
             see `admin archive list`",
            args.from_region,
            args.from_cluster,
            first_of(&left)
        ));
    };
    let tables = chosen.iter().map(|(row, name, _)| Chosen::of(name, row)).collect();
    Ok(Plan { tables, at_ms: args.at.unwrap_or(last_ms), left, gaps })
}

/// Chooses for the region's newest table of each name the copy with the newest data, whichever region made it. Each copy
/// has a time of its own.
fn plan_from_vault(rows: &[Archived], args: &RebuildArgs) -> Result<Plan, String> {
    let is_asked = |name: &&String| args.table.is_empty() || args.table.contains(name);
    let is_early = |row: &&Archived| args.at.is_none_or(|at| row.latest_ms <= Some(at));
    let is_own = |row: &Archived| row.region == args.from_region;
    let mut rows: Vec<&Archived> =
        rows.iter().filter(|row| row.cluster == args.from_cluster).filter(is_early).collect();
    rows.sort_by_key(|row| (row.latest_ms, is_own(row)));
    let mut by_name: BTreeMap<&String, Vec<&Archived>> = BTreeMap::new();
    for row in &rows {
        if let Some(name) = row.name.as_ref().filter(is_asked) {
            by_name.entry(name).or_default().push(row);
        }
    }
    let (mut tables, mut left, mut gaps) = (Vec::new(), Vec::new(), 0);
    for (name, copies) in by_name {
        let own = copies.iter().rfind(|row| is_own(row));
        let id = own.and_then(|row| row.table_id);
        // A copy without an id may be of the same global table, or of a different table of that name.
        let candidates =
            copies.iter().filter(|row| id.zip(row.table_id).is_none_or(|(a, b)| a == b));
        let Some(newest) = newest(&Vec::from_iter(candidates.copied())) else { continue };
        if is_own(newest) || id.is_some() && newest.table_id == id {
            tables.push(Chosen::of(name, newest));
            continue;
        }
        gaps += usize::from(own.is_some());
        let older = own.map(|row| format!("; an older one is {}", copy_label(row)));
        let why = format!(
            "the newest copy of this name is {}{}; restore it with `admin restore`, or use `admin archive recover`",
            copy_label(newest),
            older.unwrap_or_default()
        );
        left.push((name.clone(), why));
    }
    for row in &rows {
        let Some(why) = &row.error else { continue };
        left.push((format!("backup {} of region {}", row.number, row.region), why.clone()));
        // Its table and time are unknown, but a region numbers its backups in order.
        let is_older = is_own(row)
            && tables.iter().all(|it| it.region == row.region && it.number > row.number);
        gaps += usize::from(args.table.is_empty() || !is_older);
    }
    let missing = args.table.iter().find(|name| tables.iter().all(|it| it.name != **name));
    if missing.is_some() || tables.is_empty() {
        return Err(format!(
            "the vault has no current copy of {} of region {} of cluster {}{}; see `admin archive list --vault`",
            missing.map_or("any table".to_owned(), |name| format!("table {name}")),
            args.from_region,
            args.from_cluster,
            first_of(&left)
        ));
    }
    Ok(Plan { tables, at_ms: 0, left, gaps })
}

/// The tables of each job, and its time: first those with the common time, by their source region, then each separate one.
fn jobs<'a>(tables: &'a [Chosen], at_ms: u64, args: &RebuildArgs) -> Vec<(Vec<&'a Chosen>, u64)> {
    let (separate, common): (Vec<_>, Vec<_>) =
        tables.iter().partition(|it| args.separately.contains(&it.name));
    let mut by_region: BTreeMap<&str, Vec<&Chosen>> = BTreeMap::new();
    common.into_iter().for_each(|it| by_region.entry(&it.region).or_default().push(it));
    let common = by_region.into_values().map(|tables| (tables, at_ms));
    common.chain(separate.into_iter().map(|it| (vec![it], it.until_ms))).collect()
}

fn preview(jobs: &[(Vec<&Chosen>, u64)]) -> Vec<Value> {
    let rows = jobs.iter().flat_map(|(tables, at_ms)| tables.iter().map(move |it| (it, *at_ms)));
    rows.map(|(it, at_ms)| {
        let (at, omitted_ms) =
            (format!("{}Z", iso_label(at_ms)), it.until_ms.saturating_sub(at_ms));
        json!({"table": it.name, "at": at, "archived_until": it.until, "omitted_ms": omitted_ms})
    })
    .collect()
}

fn copy_label(row: &Archived) -> String {
    let at = row.latest.as_deref().unwrap_or_default();
    format!("backup {} of region {}, of {at}", row.number, row.region)
}

/// The first of what is left out, as the end of an error.
fn first_of(left: &[(String, String)]) -> String {
    left.first().map(|(table, why)| format!("; table {table}: {why}")).unwrap_or_default()
}

/// The newest backup of a table, if it is later than the table's own history: the end of a reason.
fn later_backup(backups: &[&Archived], name: &str, history_ms: u64) -> String {
    let of = backups.iter().filter(|row| row.name.as_deref() == Some(name));
    let newest = of.max_by_key(|row| row.latest_ms);
    newest.filter(|row| row.latest_ms > Some(history_ms)).map_or_else(String::new, |row| {
        format!("; backup {} is of {}", row.number, row.latest.clone().unwrap_or_default())
    })
}

/// The names of which there are only backups on demand, and how each comes back.
fn only_backups(
    backups: &[&Archived],
    is_usable: impl Fn(&str) -> bool,
    args: &RebuildArgs,
) -> Vec<(String, String)> {
    let mut numbers: BTreeMap<&str, Vec<(u64, u64)>> = BTreeMap::new();
    for row in backups {
        if let (Some(name), Some(latest_ms)) = (&row.name, row.latest_ms)
            && !is_usable(name)
        {
            numbers.entry(name).or_default().push((latest_ms, row.number));
        }
    }
    let told = |(name, mut of): (&str, Vec<(u64, u64)>)| {
        of.sort_unstable();
        let newest = of.last().map_or(0, |(_, number)| *number);
        let all: Vec<String> = of.iter().map(|(_, number)| number.to_string()).collect();
        let why = format!(
            "only backup {} of it: `admin restore {newest} {name} --backup --all-settings \
             --from-cluster {} --from-region {} --in REGION`",
            all.join(", "),
            args.from_cluster,
            args.from_region
        );
        (name.to_owned(), why)
    };
    numbers.into_iter().map(told).collect()
}

pub(super) async fn run(
    cluster: &Cluster,
    args: &RebuildArgs,
    shell: &Shell,
) -> anyhow::Result<Value> {
    let rows = Archive::from_json(&list(cluster, args.vault.as_ref()).await?)?.archived;
    let plan = if args.vault.is_some() { plan_from_vault(&rows, args) } else { plan(&rows, args) };
    let Plan { tables, at_ms, left, gaps } = plan.map_err(anyhow::Error::msg)?;
    let left: Vec<Value> =
        left.into_iter().map(|(table, why)| json!({"table": table, "why": why})).collect();
    let jobs = jobs(&tables, at_ms, args);
    if args.dry_run {
        return Ok(json!({"planned": preview(&jobs), "left": left}));
    }
    warn_about_ttl(&tables, omits_ttl(cluster, args.vault.as_ref()).await?);
    let mut runs = Vec::new();
    for (tables, at_ms) in jobs {
        let is_separate = tables.iter().any(|it| args.separately.contains(&it.name));
        let request = RestoreJobRequest {
            purpose: RestorePurpose::Rebuild,
            sources: tables.iter().map(|it| (it.name.clone(), it.number.to_string())).collect(),
            whole_region: args.table.is_empty() && !is_separate,
            backup: args.vault.is_some(),
            cluster: Some(args.from_cluster.clone()),
            region: tables.first().map(|it| it.region.clone()),
            vault: args.vault.clone(),
            at_ms: args.at,
            default_at_ms: args.vault.is_none().then_some(at_ms),
            all_settings: true,
        };
        runs.push(execute(cluster, request));
    }
    let (mut restored, error) = restore_jobs::in_turn(runs).await?;
    restored.extend(omitted(&tables, &restored, error.is_some()));
    let (mut made, mut failed) = (Vec::new(), Vec::new());
    for RestoredTable { table, at, failure, .. } in restored {
        let until = tables.iter().find(|it| it.name == table).map(|it| &it.until);
        let outdated = args.vault.as_ref().and_then(|_| outdated(at.as_ref()?, until?));
        match failure.or(outdated) {
            None => made.push(json!({"table": table, "at": at, "archived_until": until})),
            Some(why) => failed.push(json!({"table": table, "why": why})),
        }
    }
    let answer = json!({"made": made, "left": left, "failed": failed});
    if failed.is_empty() && gaps == 0 && error.is_none() {
        return Ok(answer);
    }
    output::result(shell.output, &answer, crate::admin::show::text);
    if let Some(error) = error {
        return Err(error);
    }
    if failed.is_empty() {
        bail!(
            "the rebuild may be incomplete: {gaps} of the entries in `left` cannot be read or have a newer copy \
             in another region"
        );
    }
    bail!("{} of {} tables were not restored", failed.len(), made.len() + failed.len())
}

async fn execute(
    cluster: &Cluster,
    request: RestoreJobRequest,
) -> anyhow::Result<Vec<RestoredTable>> {
    if restore_jobs::are_supported(cluster).await? {
        Ok(restore_jobs::run(cluster, &request).await?.tables)
    } else {
        Ok(restore_each(cluster, &request).await)
    }
}

/// A rebuild that was already running keeps its tables, although more may have become readable since.
fn omitted(tables: &[Chosen], restored: &[RestoredTable], is_stopped: bool) -> Vec<RestoredTable> {
    let why = if is_stopped {
        "an error stopped the command before this table was reported; see `meridian admin operations`"
    } else {
        "the rebuild that an earlier command started does not include it; repeat the command"
    };
    let omitted = tables.iter().filter(|it| restored.iter().all(|one| one.table != it.name));
    let failed = |it: &Chosen| RestoredTable {
        table: it.name.clone(),
        at: None,
        status: None,
        failure: Some(why.to_owned()),
    };
    omitted.map(failed).collect()
}

/// A continued rebuild may have restored an earlier copy than the one that is the newest now. Both times are in the
/// same format, which sorts chronologically.
fn outdated(restored: &str, newest: &str) -> Option<String> {
    (restored < newest).then(|| {
        format!(
            "an earlier command restored the copy of {restored}, but the vault now has one of {newest}; delete \
             the table and repeat the command"
        )
    })
}

fn warn_about_ttl(tables: &[Chosen], is_omitted: bool) {
    for Chosen { name, time_to_live, .. } in tables {
        let Some(attribute) = time_to_live else { continue };
        if is_omitted {
            eprintln!(
                "warning: table {name} is restored with time to live disabled, so that it keeps the items that \
                 have expired since; enable it on the attribute {attribute} with UpdateTimeToLive"
            );
        } else {
            eprintln!(
                "warning: table {name} is restored with time to live on the attribute {attribute}, so it deletes \
                 the items that have expired since; `admin restore` without --all-settings keeps them"
            );
        }
    }
}

/// Executes the request in a cluster without restore jobs.
async fn restore_each(cluster: &Cluster, job: &RestoreJobRequest) -> Vec<RestoredTable> {
    let mut tables = Vec::new();
    for (name, source) in &job.sources {
        let request = RestoreRequest {
            source: source.clone(),
            cluster: job.cluster.clone(),
            region: job.region.clone(),
            backup: job.backup,
            vault: job.vault.clone(),
            at_ms: job.at_ms.or(job.default_at_ms).filter(|_| !job.backup),
            to: name.clone(),
            all_settings: job.all_settings,
            scratch: false,
        };
        let (at, failure) = match begin(cluster, &request).await {
            Ok(begun) => (Some(begun.at), None),
            Err(error) => (None, Some(format!("{error:#}"))),
        };
        tables.push(RestoredTable { table: name.clone(), at, status: None, failure });
    }
    for table in tables.iter_mut().filter(|it| it.failure.is_none()) {
        table.failure = wait(cluster, &table.table).await.err().map(|error| format!("{error:#}"));
    }
    tables
}

#[cfg(test)]
mod tests;
