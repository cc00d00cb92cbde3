//! `admin restore` and `admin archive`: tables that are filled from an archive.

use super::archive_args::{ArchiveCommand, RebuildArgs, RestoreArgs, SourceArgs};
use super::ask::{self, Cluster};
use crate::cli::Shell;
use crate::output;
use anyhow::bail;
use indicatif::{ProgressBar, ProgressStyle};
use meridian_admin::client::CallError;
use meridian_admin::types::{
    Archive, ArchiveQuery, Archived, ArchivedKind, RestoreRequest, RestoreStarted, RewrapRequest,
    TableState,
};
use meridian_admin::{Body, ErrorCode, calls};
use meridian_control::feature_level::Feature;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// Interval between polls of a restore's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The table counts as deleted after this many consecutive polls miss it. A node that has just
/// started may not know it yet.
const MISSING_POLLS_MAX: u32 = 6;
/// A table of which the archive ends so much before that of another, ms, was not written to it any more.
/// One that is less behind takes the others back with it.
const BEHIND_MS: u64 = 10_000;

pub(super) fn request(from: &SourceArgs, to: &str) -> RestoreRequest {
    RestoreRequest {
        source: from.source.clone(),
        backup: from.backup,
        cluster: from.from_cluster.clone(),
        region: from.from_region.clone(),
        vault: from.vault.clone(),
        at_ms: from.at,
        to: to.to_owned(),
        ..RestoreRequest::default()
    }
}

pub(super) async fn begin(
    cluster: &Cluster,
    request: &RestoreRequest,
) -> anyhow::Result<RestoreStarted> {
    if request.vault.is_some() {
        require_vaults(cluster).await?;
    }
    cluster.change(&calls::restore(request), None).await.map_err(with_hint)
}

/// A node of an earlier release would ignore the vault in a request, and read the archive instead.
async fn require_vaults(cluster: &Cluster) -> anyhow::Result<()> {
    Ok(cluster.feature_level().await?.require(Feature::BackupPlans)?)
}

async fn list(cluster: &Cluster, vault: Option<&String>) -> anyhow::Result<Value> {
    if vault.is_some() {
        require_vaults(cluster).await?;
    }
    cluster.slowly(&calls::archive(&ArchiveQuery { vault: vault.cloned() }).verbatim()).await
}

/// Adds a hint to the error if the archive lacks the source or the requested time.
fn with_hint(error: anyhow::Error) -> anyhow::Error {
    let lacks_time = matches!(
        error.downcast_ref(),
        Some(CallError::Refused { code: ErrorCode::TimeNotArchived, .. })
    );
    if !ask::is_not_found(&error) && !lacks_time {
        return error;
    }
    anyhow::anyhow!(
        "{error:#}; see `admin archive list`: a `table swap` leaves each history under the other name"
    )
}

/// Waits until a table serves; shows how far it is. Error: it is gone, or the
/// archive lacks what it needs, or has that damaged.
pub(super) async fn wait(cluster: &Cluster, table: &str) -> anyhow::Result<()> {
    let bar = ProgressBar::new(0);
    let style = ProgressStyle::with_template(
        "{msg} [{elapsed_precise}] {bar:30} {bytes}/{total_bytes} {binary_bytes_per_sec}, {eta} left",
    );
    if let Ok(style) = style {
        bar.set_style(style.progress_chars("=> "));
    }
    bar.set_message(table.to_owned());
    let call = calls::restore_progress(table);
    let mut unknown = 0;
    loop {
        let now = cluster.first(&call).await;
        let is_unknown = now.as_ref().is_err_and(ask::is_not_found);
        unknown = if is_unknown { unknown + 1 } else { 0 };
        if unknown >= MISSING_POLLS_MAX {
            bail!("table {table} was deleted meanwhile");
        }
        // While no node answers it may still go on.
        if let Ok(now) = now {
            if let (Some(bytes), Some(total)) = (now.bytes, now.bytes_total) {
                bar.set_length(total.max(bytes));
                bar.set_position(bytes);
            }
            match now.status {
                TableState::Creating => {
                    if let Some(why) = now.failure {
                        bail!(
                            "table {table} cannot be restored now: {why}. It is tried again until \
                             the table is dropped (`admin table drop`)"
                        );
                    }
                }
                TableState::Deleting => bail!("table {table} was deleted meanwhile"),
                _ => {
                    bar.finish_and_clear();
                    return Ok(());
                }
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// `admin restore`.
pub(super) async fn restore(cluster: &Cluster, args: &RestoreArgs) -> anyhow::Result<Value> {
    let cluster = cluster.only()?;
    let request =
        RestoreRequest { all_settings: args.all_settings, ..request(&args.from, &args.to) };
    let begun = begin(cluster, &request).await?;
    wait(cluster, &begun.table).await?;
    Ok(json!({"table": begun.table, "at": begun.at, "status": "Active"}))
}

/// `admin archive`.
pub(super) async fn archive(
    cluster: &Cluster,
    command: &ArchiveCommand,
    shell: &Shell,
) -> anyhow::Result<Value> {
    match command {
        ArchiveCommand::List { vault } => {
            let mut listed = list(cluster.only()?, vault.as_ref()).await?;
            for row in super::show::rows(&mut listed, "archived").filter_map(Value::as_object_mut) {
                row.remove("latest_ms");
            }
            Ok(listed)
        }
        ArchiveCommand::Rewrap { from_cluster, from_region } => {
            let cluster = cluster.only()?;
            let body = RewrapRequest { cluster: from_cluster.clone(), region: from_region.clone() };
            let answer = cluster.change(&calls::rewrap(&body), None).await?;
            let (failed, answer) = (answer.failed.len(), answer.to_json());
            if failed > 0 {
                output::result(shell.output, &answer, super::show::text);
                bail!("the data keys of {failed} tables or backups were not wrapped again");
            }
            Ok(answer)
        }
        ArchiveCommand::Rebuild(args) => rebuild(cluster.only()?, args, shell).await,
    }
}

/// A table that is made again.
#[derive(Debug, PartialEq, Eq)]
struct Chosen {
    number: u64,
    name: String,
    /// The last time that its own archive has.
    until: String,
}

/// What is made again, and as of when.
#[derive(Debug, PartialEq, Eq)]
struct Plan {
    tables: Vec<Chosen>,
    at_ms: u64,
    /// What is left out, and why.
    left: Vec<(String, String)>,
}

/// Chooses the tables of a region that are made again: of each name the newest, if its archive goes on to
/// about the end of the others' or it is asked for by name.
fn plan(rows: &[Archived], args: &RebuildArgs) -> Result<Plan, String> {
    let of = |row: &&Archived| row.cluster == args.from_cluster && row.region == args.from_region;
    let (tables, backups): (Vec<&Archived>, Vec<&Archived>) =
        rows.iter().filter(of).partition(|row| row.kind == ArchivedKind::Table);
    let mut left = Vec::new();
    let mut usable: Vec<(&Archived, &str, u64)> = Vec::new();
    for row in tables {
        let label = row.name.clone().unwrap_or_else(|| format!("number {}", row.number));
        match (&row.name, row.latest_ms, &row.error) {
            (_, _, Some(why)) => left.push((label, why.clone())),
            (Some(name), Some(latest_ms), None) => usable.push((row, name, latest_ms)),
            (_, _, None) => left.push((label, "nothing of it can be brought back".to_owned())),
        }
    }
    let is_usable = |name: &str| usable.iter().any(|(_, one, _)| *one == name);
    let only_backups = only_backups(&backups, is_usable, args);
    if let Some(name) = args.table.iter().find(|name| !is_usable(name)) {
        let backup = only_backups.into_iter().find(|(one, _)| one == name);
        let why = backup.map_or_else(
            || format!("the archive has nothing of it that can be brought back{}", first_of(&left)),
            |(_, why)| why,
        );
        return Err(format!("--table {name}: {why}"));
    }
    if args.table.is_empty() {
        left.extend(only_backups);
    }
    let newest_ms = usable.iter().map(|(_, _, latest_ms)| *latest_ms).max().unwrap_or_default();
    let mut chosen: Vec<(&Archived, &str, u64)> = Vec::new();
    // A name's newest table comes last; numbers do not tell, since regions give them out by themselves.
    usable.sort_unstable_by_key(|(row, name, latest_ms)| (*name, *latest_ms, row.number));
    for (row, name, latest_ms) in usable {
        let asked = args.table.iter().any(|one| one == name);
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
    let last_ms = chosen.iter().map(|(_, _, latest_ms)| *latest_ms).min();
    let Some(last_ms) = last_ms else {
        return Err(format!(
            "the archive has no table of region {} of cluster {} that can be made again{}; \
             `admin archive list` shows what it has",
            args.from_region,
            args.from_cluster,
            first_of(&left)
        ));
    };
    let table = |(row, name, _): &(&Archived, &str, u64)| Chosen {
        number: row.number,
        name: (*name).to_owned(),
        until: row.latest.clone().unwrap_or_default(),
    };
    let tables = chosen.iter().map(table).collect();
    Ok(Plan { tables, at_ms: args.at.unwrap_or(last_ms), left })
}

/// Chooses the newest copy of each table name. Each copy has a time of its own.
fn plan_from_vault(rows: &[Archived], args: &RebuildArgs) -> Result<Plan, String> {
    let (mut newest, mut left): (BTreeMap<&str, &Archived>, _) = (BTreeMap::new(), Vec::new());
    let is_asked = |name: &String| args.table.is_empty() || args.table.contains(name);
    let is_early = |row: &&Archived| args.at.is_none_or(|at| row.latest_ms <= Some(at));
    let mut rows: Vec<&Archived> =
        rows.iter().filter(|row| row.cluster == args.from_cluster).filter(is_early).collect();
    rows.sort_by_key(|row| row.latest_ms);
    for row in rows.iter().filter(|row| row.region == args.from_region) {
        left.extend(row.error.clone().map(|why| (format!("backup {}", row.number), why)));
        newest.extend(
            row.name.as_ref().filter(|name| is_asked(name)).map(|name| (name.as_str(), *row)),
        );
    }
    // Another region may have backed up a global table, or taken it over.
    let mut elsewhere: BTreeMap<&str, &Archived> = BTreeMap::new();
    for row in rows.iter().filter(|row| row.region != args.from_region) {
        let Some(name) = row.name.as_ref().filter(|name| is_asked(name)) else { continue };
        if newest.get(name.as_str()).is_none_or(|own| own.latest_ms < row.latest_ms) {
            elsewhere.insert(name, row);
        }
    }
    left.extend(elsewhere.into_iter().map(|(name, row)| {
        let at = row.latest.as_deref().unwrap_or_default();
        (
            name.to_owned(),
            format!(
                "the newest copy of this name is backup {} of region {}, of {at}",
                row.number, row.region
            ),
        )
    }));
    let missing = args.table.iter().find(|name| !newest.contains_key(name.as_str()));
    if missing.is_some() || newest.is_empty() {
        return Err(format!(
            "the vault has no copy of {} of region {} of cluster {}{}; `admin archive list --vault` shows what it has",
            missing.map_or("any table".to_owned(), |name| format!("table {name}")),
            args.from_region,
            args.from_cluster,
            first_of(&left)
        ));
    }
    let chosen = |(name, row): (&str, &Archived)| Chosen {
        number: row.number,
        name: name.to_owned(),
        until: row.latest.clone().unwrap_or_default(),
    };
    Ok(Plan { tables: newest.into_iter().map(chosen).collect(), at_ms: 0, left })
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

async fn rebuild(cluster: &Cluster, args: &RebuildArgs, shell: &Shell) -> anyhow::Result<Value> {
    let rows = Archive::from_json(&list(cluster, args.vault.as_ref()).await?)?.archived;
    let plan = if args.vault.is_some() { plan_from_vault(&rows, args) } else { plan(&rows, args) };
    let Plan { tables, at_ms, left } = plan.map_err(anyhow::Error::msg)?;
    let (mut begun, mut failed) = (Vec::new(), Vec::new());
    for Chosen { number, name, until } in &tables {
        let request = RestoreRequest {
            source: number.to_string(),
            cluster: Some(args.from_cluster.clone()),
            region: Some(args.from_region.clone()),
            backup: args.vault.is_some(),
            vault: args.vault.clone(),
            at_ms: args.vault.is_none().then_some(at_ms),
            to: name.clone(),
            all_settings: true,
            ..RestoreRequest::default()
        };
        match begin(cluster, &request).await {
            Ok(one) => begun.push((one, until)),
            Err(why) => failed.push(json!({"table": name, "why": format!("{why:#}")})),
        }
    }
    let mut made = Vec::new();
    for (one, until) in &begun {
        match wait(cluster, &one.table).await {
            Ok(()) => {
                made.push(json!({"table": one.table, "at": one.at, "archived_until": until}));
            }
            Err(why) => failed.push(json!({"table": one.table, "why": format!("{why:#}")})),
        }
    }
    let left: Vec<Value> =
        left.into_iter().map(|(table, why)| json!({"table": table, "why": why})).collect();
    let answer = json!({"made": made, "left": left, "failed": failed});
    if failed.is_empty() {
        return Ok(answer);
    }
    output::result(shell.output, &answer, super::show::text);
    bail!("{} of {} tables were not made", failed.len(), tables.len())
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
        assert_eq!(names, ["number 5", "ended"]);
        assert_eq!(plan(&rows, &args(&[], Some(7))).unwrap().at_ms, 7);
        let asked = plan(&rows, &args(&["ended"], None)).unwrap();
        assert_eq!((tables(&asked), asked.at_ms), (vec![(3, "ended", "89999 ms")], 89_999));
        assert!(plan(&rows, &args(&["gone"], None)).unwrap_err().contains("--table gone"));
        assert!(plan(&[], &args(&[], None)).is_err());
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
        assert_eq!(tables(&found), [(4, "films", "60 ms"), (7, "music", "90 ms")]);
        assert!(matches!(&found.left[..], [(_, why)] if why.contains("backup 1 of region s")));
        let earlier = plan_from_vault(&rows, &args(&[], Some(55))).unwrap();
        assert_eq!((tables(&earlier), earlier.left.len()), (vec![(3, "music", "50 ms")], 0));
        assert!(plan_from_vault(&rows, &args(&["gone"], None)).unwrap_err().contains("table gone"));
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
