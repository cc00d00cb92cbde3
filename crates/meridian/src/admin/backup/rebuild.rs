//! `admin archive rebuild`: selects the tables of a lost region, and restores them to one point in time.

use super::args::RebuildArgs;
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

/// Chooses the newest copy of each table name, unless another region made it. Each copy has a time of its own.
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
        let Some(newest) = copies.last() else { continue };
        if is_own(newest) {
            tables.push(Chosen::of(name, newest));
            continue;
        }
        // Another region has backed up a global table or taken it over, or has a different table of that name.
        let own = copies.iter().rfind(|row| is_own(row));
        gaps += usize::from(own.is_some());
        let older = own.map(|row| format!("; an older one is {}", copy_label(row)));
        let why = format!(
            "the newest copy of this name is {}{}; restore it with `admin restore`",
            copy_label(newest),
            older.unwrap_or_default()
        );
        left.push((name.clone(), why));
    }
    for row in &rows {
        let Some(why) = &row.error else { continue };
        left.push((format!("backup {} of region {}", row.number, row.region), why.clone()));
        // Its table and time are unknown, but a region numbers its backups in order.
        let is_older = is_own(row) && tables.iter().all(|it| it.number > row.number);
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

/// The tables of each job, and its time: first those with the common time, then each separate one.
fn jobs<'a>(tables: &'a [Chosen], at_ms: u64, args: &RebuildArgs) -> Vec<(Vec<&'a Chosen>, u64)> {
    let (separate, common): (Vec<_>, Vec<_>) =
        tables.iter().partition(|it| args.separately.contains(&it.name));
    let common = (!common.is_empty()).then_some((common, at_ms));
    common.into_iter().chain(separate.into_iter().map(|it| (vec![it], it.until_ms))).collect()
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
             --from-cluster {} --from-region {}`",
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
            region: Some(args.from_region.clone()),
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
mod tests {
    use super::*;

    fn row(number: u64, name: &str, latest_ms: u64) -> Archived {
        Archived {
            cluster: "c".to_owned(),
            region: "r".to_owned(),
            kind: ArchivedKind::Table,
            number,
            name: Some(name.to_owned()),
            latest: Some(format!("{latest_ms} ms")),
            latest_ms: Some(latest_ms),
            ..Archived::default()
        }
    }

    fn args(table: &[&str], at: Option<u64>) -> RebuildArgs {
        RebuildArgs {
            from_cluster: "c".to_owned(),
            from_region: "r".to_owned(),
            at,
            vault: None,
            separately: Vec::new(),
            dry_run: false,
            table: table.iter().map(|name| (*name).to_owned()).collect(),
        }
    }

    /// Number, name, and until when it is archived.
    fn tables(plan: &Plan) -> Vec<(u64, &str, &str)> {
        plan.tables.iter().map(|one| (one.number, &*one.name, &*one.until)).collect()
    }

    #[test]
    fn a_region_is_made_again_as_of_one_moment() {
        let ended = row(3, "ended", 89_999);
        let other = Archived { region: "s".to_owned(), ..row(4, "other", 999_000) };
        let damaged = Archived { error: Some("broken".to_owned()), name: None, ..row(5, "", 0) };
        let backup = Archived { kind: ArchivedKind::Backup, ..row(6, "music", 999_000) };
        let rows =
            [row(1, "music", 100_000), row(2, "films", 90_000), ended, other, damaged, backup];
        let found = plan(&rows, &args(&[], None)).unwrap();
        assert_eq!(tables(&found), [(2, "films", "90000 ms"), (1, "music", "100000 ms")]);
        assert_eq!(found.at_ms, 90_000, "what both have");
        let names: Vec<&str> = found.left.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!((names, found.gaps), (vec!["number 5", "ended"], 1));
        assert_eq!(plan(&rows, &args(&[], Some(7))).unwrap().at_ms, 7);
        let asked = plan(&rows, &args(&["ended"], None)).unwrap();
        assert_eq!((tables(&asked), asked.at_ms), (vec![(3, "ended", "89999 ms")], 89_999));
        assert!(plan(&rows, &args(&["gone"], None)).unwrap_err().contains("--table gone"));
        assert!(plan(&[], &args(&[], None)).is_err());
    }

    #[test]
    fn a_separate_table_holds_back_no_other() {
        let rows = [
            row(1, "music", 100_000),
            row(2, "films", 99_000),
            row(3, "early", 92_000),
            row(4, "old", 5),
        ];
        let planned = |separately: &[&str]| {
            let args = RebuildArgs { separately: args(separately, None).table, ..args(&[], None) };
            let plan = plan(&rows, &args)?;
            let rows = preview(&jobs(&plan.tables, plan.at_ms, &args));
            Ok::<_, String>(Value::from_iter(
                rows.iter().map(|it| json!([it["table"], it["omitted_ms"]])),
            ))
        };
        assert_eq!(planned(&[]), Ok(json!([["early", 0], ["films", 7000], ["music", 8000]])));
        assert_eq!(
            planned(&["early", "old"]),
            Ok(json!([["films", 0], ["music", 1000], ["early", 0], ["old", 0]]))
        );
        assert!(planned(&["gone"]).unwrap_err().starts_with("--separately gone"));
    }

    #[test]
    fn a_vault_gives_the_newest_copy_of_each_name_and_reports_newer_ones_of_other_regions() {
        let taken_over = Archived { region: "s".to_owned(), ..row(1, "films", 95) };
        let rows = [
            row(1, "music", 10),
            row(7, "music", 90),
            row(3, "music", 50),
            row(4, "films", 60),
            taken_over,
        ];
        let found = plan_from_vault(&rows, &args(&[], None)).unwrap();
        assert_eq!((tables(&found), found.gaps), (vec![(7, "music", "90 ms")], 1));
        let asked = plan_from_vault(&rows, &args(&["films"], None)).unwrap_err();
        assert!(asked.contains("an older one is backup 4 of region r"), "{asked}");
        assert!(matches!(&found.left[..], [(_, why)] if why.contains("backup 1 of region s")));
        let earlier = plan_from_vault(&rows, &args(&[], Some(55))).unwrap();
        assert_eq!((tables(&earlier), earlier.left.len()), (vec![(3, "music", "50 ms")], 0));
        assert!(plan_from_vault(&rows, &args(&["gone"], None)).unwrap_err().contains("table gone"));
    }

    #[test]
    fn a_copy_that_may_be_newer_than_a_restored_one_fails_the_rebuild() {
        let unread = |number| Archived {
            name: None,
            latest_ms: None,
            error: Some("needs the master key".to_owned()),
            ..row(number, "", 0)
        };
        let foreign = |row| Archived { region: "s".to_owned(), ..row };
        for (other, asked, gaps) in [
            (unread(6), Some("music"), 1),
            (unread(4), Some("music"), 0),
            (unread(4), None, 1),
            (foreign(unread(4)), Some("music"), 1),
            (foreign(row(9, "films", 90)), None, 0),
        ] {
            let found =
                plan_from_vault(&[row(5, "music", 50), other], &args(asked.as_slice(), None));
            assert_eq!(found.map(|it| (it.tables.len(), it.left.len(), it.gaps)), Ok((1, 1, gaps)));
        }
        let (earlier, later) = ("2027-01-01T09:00:00.000Z", "2027-01-01T10:00:00.000Z");
        assert!(outdated(earlier, later).is_some() && outdated(later, later).is_none());
    }

    #[test]
    fn a_table_that_a_continued_rebuild_lacks_has_failed() {
        let rows = [row(1, "music", 50), row(2, "films", 50)];
        let tables = plan_from_vault(&rows, &args(&[], None)).unwrap().tables;
        let music = RestoredTable { table: "music".into(), at: None, status: None, failure: None };
        let omitted = omitted(&tables, &[music], false);
        assert!(matches!(&omitted[..], [it] if it.table == "films" && it.failure.is_some()));
    }

    #[test]
    fn of_one_name_the_newest_is_made_again() {
        let rows = [row(2, "music", 100_000), row(9, "music", 99_000)];
        let found = plan(&rows, &args(&[], None)).unwrap();
        assert_eq!((tables(&found), found.at_ms), (vec![(2, "music", "100000 ms")], 100_000));
        assert_eq!(found.left.len(), 1);
    }

    #[test]
    fn a_backup_that_is_later_than_the_table_is_named() {
        for (at_ms, is_named) in [(30_000, false), (50_000, true)] {
            let backup = Archived { kind: ArchivedKind::Backup, ..row(9, "films", at_ms) };
            let rows = [row(1, "music", 100_000), row(2, "films", 40_000), backup];
            let found = plan(&rows, &args(&[], None)).unwrap();
            assert_eq!(found.left.len(), 1);
            assert_eq!(found.left[0].1.ends_with("; backup 9 is of 50000 ms"), is_named);
        }
    }

    #[test]
    fn an_error_explains_why_nothing_can_be_read() {
        let unread = |number| Archived {
            name: None,
            latest_ms: None,
            error: Some("needs the master key".to_owned()),
            ..row(number, "", 0)
        };
        let rows = [unread(5), unread(6)];
        for asked in [None, Some("music")] {
            let why = plan(&rows, &args(asked.as_slice(), None)).unwrap_err();
            assert!(why.contains("table number 5: needs the master key"), "{why}");
        }
    }

    #[test]
    fn a_table_that_only_backups_have_is_named() {
        let backup = |number, name, at_ms| Archived {
            kind: ArchivedKind::Backup,
            ..row(number, name, at_ms)
        };
        let rows = [
            row(1, "music", 100_000),
            backup(7, "music", 50_000),
            backup(8, "films", 40_000),
            backup(9, "films", 30_000),
        ];
        let found = plan(&rows, &args(&[], None)).unwrap();
        let [(name, why)] = found.left.as_slice() else { panic!("{:?}", found.left) };
        assert_eq!(name, "films");
        assert!(
            why.starts_with("only backup 9, 8 of it: `admin restore 8 films --backup"),
            "{why}"
        );
        assert!(plan(&rows, &args(&["music"], None)).unwrap().left.is_empty());
        let asked = plan(&rows, &args(&["films"], None)).unwrap_err();
        assert_eq!(asked, format!("--table films: {why}"));
        assert!(plan(&rows[2..], &args(&[], None)).unwrap_err().contains(why.as_str()));
    }
}
