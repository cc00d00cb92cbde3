//! Restores the selected tables, and then gives them their replicas, write regions, read shares and RPO limits.
//!
//! # Invariants
//!
//! - Only a table that was restored from the lost cluster's copies is changed.
//! - Each step adds what is missing, and replaces no setting that a table already has.
//!
//! Tested below and by `tests/operations/backup/test_vault_recovery.py`.

use super::placement::{Placement, RegionMap, lacks, place};
use super::report::{Report, time};
use super::selection::Table;
use super::target::{Catalog, POLL_INTERVAL, RETRY_TIMEOUT, Target, insist, send};
use crate::admin::backup::{restore, restore_jobs};
use anyhow::ensure;
use futures_util::{StreamExt, stream};
use meridian_admin::calls;
use meridian_admin::types::{
    Archived, DescribedTable, FillRequest, MoveRequest, RecoverStrongRequest, RecoveredTable,
    RegionsQuery, ReplicaState, RestoreJobRequest, RestorePurpose, SetRpoRequest,
    ShareReadsRequest,
};
use meridian_control::region::ArchiveOwner;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tokio::time::Instant;

const CONVERSIONS_AT_ONCE: usize = 4;

/// The recovery of one table.
pub(super) struct Recovery<'a> {
    pub table: &'a Table<'a>,
    copy: &'a Archived,
    pub placement: Placement,
    /// An earlier command has created it.
    exists: bool,
    /// Whether it has its items.
    pub is_restored: bool,
    /// The step that failed. Later steps are skipped.
    failure: Option<String>,
}

/// `copies` are all that the vault has of the lost cluster.
pub(super) fn plan<'a>(
    table: &'a Table<'a>,
    copies: &[&'a Archived],
    (map, catalog): (&RegionMap, &Catalog),
    report: &mut Report,
) -> Result<Recovery<'a>, String> {
    let name = table.name;
    let best = table.best().ok_or_else(|| {
        format!("the vault has no copy of it; if it needs none, give --exclude {name}")
    })?;
    let earlier = catalog.iter().find_map(|(region, tables)| {
        let restored = tables.get(name)?.copy.as_ref().filter(|it| it.cluster == best.cluster)?;
        let is_it = |it: &&Archived| it.region == restored.region && it.number == restored.backup;
        let own = table.copies.iter().copied().find(is_it);
        // A cluster that still runs may have expired the copy since.
        (own.is_some() || !copies.iter().any(is_it)).then_some((region.as_str(), restored, own))
    });
    let copy = earlier.and_then(|(.., own)| own).unwrap_or(best);
    let placement = place((table, copy), map, earlier.map(|(region, ..)| region));
    let placement = placement.ok_or_else(|| lacks(&table.regions))?;
    let subject = format!("table {name}");
    match earlier {
        Some((_, it, _)) if (&it.region, it.backup) != (&best.region, best.number) => report.warn(
            &subject,
            format!(
                "it was restored earlier as of {}, but backup {} of {} has newer data; to get that, delete the table \
                 and repeat the command",
                time(it.at_ms),
                best.number,
                best.region
            ),
        ),
        Some(_) => {}
        None => {
            let mut regions = placement.replicas.iter().chain([&placement.home]);
            if let Some(region) = regions.find(|it| catalog[*it].contains_key(name)) {
                return Err(format!(
                    "{region} has another table of this name; delete it and repeat the command, or give --exclude {name}"
                ));
            }
        }
    }
    let exists = earlier.is_some();
    let recovery = Recovery { table, copy, placement, exists, is_restored: false, failure: None };
    recovery.note_omissions(&subject, map, report);
    Ok(recovery)
}

impl Recovery<'_> {
    fn note_omissions(&self, subject: &str, map: &RegionMap, report: &mut Report) {
        let Recovery { table, copy, placement, .. } = self;
        if !placement.lacking.is_empty() {
            let lacking = Vec::from_iter(placement.lacking.iter().map(String::as_str));
            let omitted = match table.global {
                Some(it) if it.is_strong => "it stays in one region instead of being strong",
                Some(it) if it.write_region.is_some() && placement.write_region.is_none() => {
                    "it lacks a replica and its write region"
                }
                _ => "it lacks a replica",
            };
            report.fail(subject, format!("{omitted}, because {}", lacks(&lacking)));
        } else if table.regions.len() > 1 && table.is_described && placement.replicas.is_empty() {
            let warning =
                "--map-region leaves it in one region, without replicas, routes or RPO limit";
            report.warn(subject, warning);
        }
        if let Some(attribute) = &copy.time_to_live {
            report.warn(
                subject,
                format!(
                    "time to live is disabled, so that it keeps the items that have expired since; enable it on the \
                     attribute {attribute} with UpdateTimeToLive"
                ),
            );
        }
        for (lost, listed) in &table.listings {
            let Some(region) = map.get(lost) else { continue };
            // The restored table has the other settings of the copy's region.
            let is_restored =
                *lost == ArchiveOwner::region_name(&copy.region) && region == placement.home;
            let mut settings = listed.regional_settings.clone();
            settings.retain(|it| !is_restored || it == DescribedTable::AUTO_SCALING);
            if !settings.is_empty() {
                let settings = settings.join(", ");
                report.warn(
                    subject,
                    format!("set again in {region} what its replica in {lost} had: {settings}"),
                );
            }
        }
    }

    fn is_pending(&self) -> bool {
        self.failure.is_none()
    }

    fn fail(&mut self, step: &str, error: impl std::fmt::Display) {
        self.failure.get_or_insert(format!("{step}: {error:#}"));
    }

    pub fn row(&self, is_dry_run: bool) -> Value {
        let Recovery { table, copy, placement, .. } = self;
        let state = match (is_dry_run, self.is_restored) {
            (true, _) if self.exists => "exists",
            (true, _) => "planned",
            (false, false) => "failed",
            (false, true) if self.is_pending() && placement.lacking.is_empty() => "recovered",
            (false, true) => "incomplete",
        };
        json!({
            "table": table.name,
            "state": state,
            "from_region": copy.region,
            "backup": copy.number,
            "at": copy.latest,
            "complete_at": copy.complete_ms.map(time),
            "regions": Vec::from_iter([&placement.home].into_iter().chain(&placement.replicas)),
            "strong": placement.is_strong,
            "witness": placement.witness,
            "write_region": placement.write_region,
            "rpo_limit_ms": placement.rpo_limit_ms,
        })
    }
}

/// Groups the positions of the recoveries that have not failed by each of their keys.
fn grouped<K: Ord, I: IntoIterator<Item = K>>(
    all: &[Recovery],
    keys: impl Fn(&Recovery) -> I,
) -> BTreeMap<K, Vec<usize>> {
    let mut groups: BTreeMap<K, Vec<usize>> = BTreeMap::new();
    for (at, recovery) in all.iter().enumerate().filter(|(_, it)| it.is_pending()) {
        keys(recovery).into_iter().for_each(|key| groups.entry(key).or_default().push(at));
    }
    groups
}

fn count(tables: usize) -> String {
    if tables == 1 { "1 table".to_owned() } else { format!("{tables} tables") }
}

fn names(all: &[Recovery], group: &[usize]) -> Vec<String> {
    group.iter().map(|at| all[*at].table.name.to_owned()).collect()
}

/// An error means that the cluster stopped responding. What single tables lack goes into the report.
pub(super) async fn execute(
    target: &Target,
    vault: &str,
    all: &mut [Recovery<'_>],
    report: &mut Report,
) -> anyhow::Result<()> {
    let outcome = async {
        restore_items(target, vault, all).await?;
        add_replicas(target, all).await;
        make_strong(target, all).await;
        await_replicas(target, all).await?;
        set_routes(target, all).await
    }
    .await;
    for recovery in all {
        if let Err(error) = &outcome {
            recovery.fail("the command stopped before it was complete", error);
        }
        if let Some(failure) = &recovery.failure {
            report.fail(format!("table {}", recovery.table.name), failure);
        }
    }
    outcome
}

async fn restore_items(
    target: &Target,
    vault: &str,
    all: &mut [Recovery<'_>],
) -> anyhow::Result<()> {
    let source = |it: &Recovery| {
        (!it.exists)
            .then(|| (it.placement.home.clone(), it.copy.cluster.clone(), it.copy.region.clone()))
    };
    // All jobs are started before the first is awaited, so that the regions work at the same time.
    let mut jobs = Vec::new();
    for ((home, cluster, region), group) in grouped(all, source) {
        eprintln!("restoring {} in {home} from the copies of {region}", count(group.len()));
        let numbers = group.iter().map(|at| all[*at].copy.number.to_string());
        let request = RestoreJobRequest {
            purpose: RestorePurpose::Rebuild,
            sources: names(all, &group).into_iter().zip(numbers).collect(),
            backup: true,
            cluster: Some(cluster),
            region: Some(region),
            vault: Some(vault.to_owned()),
            all_settings: true,
            ..RestoreJobRequest::default()
        };
        let job = send(target.region(&home), &calls::start_restore_job(&request)).await;
        jobs.push((home, group, job));
    }
    let mut reasons = BTreeMap::new();
    for (home, group, job) in jobs {
        let ended =
            async { restore_jobs::wait(target.region(&home), job?, RestorePurpose::Rebuild).await };
        match ended.await {
            Ok(job) => reasons
                .extend(job.tables.into_iter().filter_map(|it| Some((it.table, it.failure?)))),
            Err(error) => {
                reasons.extend(names(all, &group).into_iter().map(|it| (it, format!("{error:#}"))))
            }
        }
    }
    // The catalog decides, because the job of a killed command may have created a table first.
    let catalog = target.catalog().await?;
    for recovery in all {
        let (name, home) = (recovery.table.name, &recovery.placement.home);
        let is_own = |table: &&RecoveredTable| {
            table.copy.as_ref().is_some_and(|it| it.cluster == recovery.copy.cluster)
        };
        let outcome = match catalog[home].get(name).filter(is_own) {
            Some(table) if table.is_ready => Ok(()),
            Some(_) => restore::wait(target.region(home), name).await,
            None => Err(anyhow::Error::msg(
                reasons.remove(name).unwrap_or_else(|| "it was deleted meanwhile".to_owned()),
            )),
        };
        recovery.is_restored = outcome.is_ok();
        outcome.unwrap_or_else(|error| recovery.fail("it was not restored", error));
    }
    Ok(())
}

/// A table gets one replica at a time.
async fn add_replicas(target: &Target, all: &mut [Recovery<'_>]) {
    let links = |it: &Recovery| {
        let replicas = it.placement.replicas.iter().filter(|_| !it.placement.is_strong);
        Vec::from_iter(replicas.map(|region| (it.placement.home.clone(), region.clone())))
    };
    for ((home, region), mut group) in grouped(all, links) {
        group.retain(|at| all[*at].is_pending());
        let mut problems = fill(target, (&home, &region), names(all, &group)).await;
        for at in group {
            if let Some(problem) = problems.remove(all[at].table.name) {
                all[at].fail(&format!("it has no replica in {region}"), problem);
            }
        }
    }
}

/// Waits for as long as a replica is being filled. Returns why the other tables have none.
async fn fill(
    target: &Target,
    (home, region): (&str, &str),
    tables: Vec<String>,
) -> BTreeMap<String, String> {
    let unlisted = |name| (name, "the table was deleted meanwhile".to_owned());
    let mut pending: BTreeMap<String, String> = tables.into_iter().map(unlisted).collect();
    if !pending.is_empty() {
        eprintln!("replicating {} from {home} to {region}", count(pending.len()));
    }
    let mut deadline = Instant::now() + RETRY_TIMEOUT;
    while !pending.is_empty() && Instant::now() < deadline {
        let request = FillRequest { tables: Some(pending.keys().cloned().collect()) };
        let listed = match send(target.region(home), &calls::fill_region(region, &request)).await {
            Ok(listed) => listed.tables,
            Err(error) => {
                return pending.into_keys().map(|it| (it, format!("{error:#}"))).collect();
            }
        };
        for table in listed {
            match table.replica {
                Some(ReplicaState::Active) => drop(pending.remove(&table.name)),
                Some(ReplicaState::Creating) => deadline = Instant::now() + RETRY_TIMEOUT,
                Some(state) => drop(pending.insert(table.name, format!("its replica is {state}"))),
                None => pending.extend(table.problem.map(|problem| (table.name, problem))),
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    pending
}

async fn make_strong(target: &Target, all: &mut [Recovery<'_>]) {
    let strong = all.iter_mut().filter(|it| it.is_pending() && it.placement.is_strong);
    let conversions =
        stream::iter(strong).for_each_concurrent(CONVERSIONS_AT_ONCE, async |recovery| {
            if let Err(error) = convert(target, recovery.table.name, &recovery.placement).await {
                recovery.fail("it is not strong", error);
            }
        });
    conversions.await;
}

async fn convert(target: &Target, table: &str, placement: &Placement) -> anyhow::Result<()> {
    eprintln!("making {table} strong");
    let (home, Placement { replicas, witness, .. }) = (target.region(&placement.home), placement);
    let (table, replicas, witness) = (table.to_owned(), replicas.clone(), witness.clone());
    let begin = RecoverStrongRequest { table, replicas, witness, check_only: false };
    let mut conversion = insist(home, &calls::recover_strong_table(&begin)).await?;
    let check = calls::recover_strong_table(&RecoverStrongRequest { check_only: true, ..begin });
    while !conversion.is_complete {
        tokio::time::sleep(POLL_INTERVAL).await;
        conversion = insist(home, &check).await?;
    }
    Ok(())
}

/// A region learns from the global group that its replica is complete.
async fn await_replicas(target: &Target, all: &mut [Recovery<'_>]) -> anyhow::Result<()> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    for (region, mut group) in grouped(all, |it| it.placement.replicas.clone()) {
        loop {
            let tables = target.tables_in(&region).await?;
            group.retain(|at| !tables.get(all[*at].table.name).is_some_and(|it| it.is_ready));
            if group.is_empty() || Instant::now() >= deadline {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        for at in group {
            all[at].fail(&format!("{region} does not serve it yet"), "see `meridian admin status`");
        }
    }
    Ok(())
}

async fn set_routes(target: &Target, all: &mut [Recovery<'_>]) -> anyhow::Result<()> {
    let routes = target.all.regions(&RegionsQuery::default()).await?.table_routes;
    let routes: BTreeMap<_, _> = routes.iter().map(|it| (it.table.as_str(), it)).collect();
    let missing = |it: &Recovery| {
        let has_one = routes.get(it.table.name).is_some_and(|it| it.write_region.is_some());
        it.placement.write_region.clone().filter(|_| !has_one)
    };
    for (region, group) in grouped(all, missing) {
        let request =
            MoveRequest { tables: names(all, &group), write_region: Some(region.clone()) };
        if let Err(error) = insist(target.region(&region), &calls::move_tables(&request)).await {
            group.into_iter().for_each(|at| all[at].fail("it has no write region", &error));
        }
    }
    let catalog = target.catalog().await?;
    for recovery in all.iter_mut().filter(|it| it.is_pending()) {
        let (name, placement) = (recovery.table.name, &recovery.placement);
        let home = target.region(&placement.home);
        let outcome = async {
            let table = catalog[&placement.home].get(name);
            ensure!(table.is_some(), "it was deleted meanwhile");
            if placement.rpo_limit_ms.is_some() && table.is_some_and(|it| it.rpo_limit_ms.is_none())
            {
                let request =
                    SetRpoRequest { table: name.to_owned(), rpo_limit_ms: placement.rpo_limit_ms };
                insist(home, &calls::set_rpo_limit(&request)).await?;
            }
            if placement.read_share.is_some()
                && routes.get(name).is_none_or(|it| it.read_share.is_none())
            {
                let (tables, read_share) = (vec![name.to_owned()], placement.read_share.clone());
                insist(home, &calls::share_reads(&ShareReadsRequest { tables, read_share }))
                    .await?;
            }
            Ok(())
        };
        if let Err(error) = outcome.await {
            recovery.fail("it lacks its RPO limit or its read share", error);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::backup::recover::selection::tests::copy;

    #[test]
    fn auto_scaling_is_reported_as_dropped_in_the_region_of_the_copy_too() {
        let regional_settings = vec!["tags".to_owned(), DescribedTable::AUTO_SCALING.to_owned()];
        let listed = DescribedTable { regional_settings, ..DescribedTable::default() };
        let copy = copy(("a", 1), (1, "t"), 5);
        let mut table = Table::default();
        table.regions = vec!["a", "b"];
        table.listings = vec![("a", &listed), ("b", &listed)];
        table.copies = vec![&copy];
        let active = vec!["a".to_owned(), "b".to_owned()];
        let catalog: Catalog = active.iter().map(|it| (it.clone(), BTreeMap::new())).collect();
        let map = RegionMap { active, renamed: BTreeMap::new() };
        let mut report = Report::default();
        plan(&table, &[&copy], (&map, &catalog), &mut report).unwrap();
        assert_eq!(
            Vec::from_iter(report.warnings.iter().filter_map(|it| it["warning"].as_str())),
            [
                "set again in a what its replica in a had: auto scaling",
                "set again in b what its replica in b had: tags, auto scaling",
            ]
        );
    }
}
