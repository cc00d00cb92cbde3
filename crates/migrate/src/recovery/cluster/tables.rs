//! Restores the selected tables, and then gives them their replicas, write regions, read shares and RPO limits.
//!
//! # Invariants
//!
//! - Only a table that was restored from the lost cluster's copies is changed.
//! - A table that was restored earlier from a copy with older data has failed, but still gets its replicas.
//! - Each step adds what is missing, and replaces no setting that a table already has.
//!
//! Tested below and by `tests/operations/backup/test_vault_recovery.py`.

use super::placement::{Placement, RegionMap, missing_regions_message, place};
use crate::recovery::backfill::{await_serving, backfill_replicas};
use crate::recovery::jobs::{Job, job_request, run_jobs};
use crate::recovery::report::{Report, table_count, time};
use crate::recovery::selection::Table;
use crate::recovery::target::{Catalog, POLL_INTERVAL, Target, send_until_accepted};
use anyhow::ensure;
use futures_util::{StreamExt, stream};
use meridian_admin::calls;
use meridian_admin::types::{
    Archived, DescribedTable, MoveRequest, RecoverStrongRequest, RecoveredTable, RestoredCopy,
    SetRpoRequest, ShareReadsRequest,
};
use meridian_control::region::ArchiveOwner;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const CONCURRENT_CONVERSIONS_MAX: usize = 4;

/// The recovery of one table.
pub(super) struct Recovery<'a> {
    pub table: &'a Table<'a>,
    copy: &'a Archived,
    pub placement: Placement,
    /// Whether an earlier command has created the table.
    pub exists: bool,
    /// The copy from which an earlier command restored the table, if another has newer data.
    outdated: Option<RestoredCopy>,
    /// Whether the table's items have been restored.
    pub is_restored: bool,
    /// The step that failed. Later steps are skipped.
    failure: Option<String>,
}

/// Plans the recovery of one table. `copies` are all copies of the lost cluster in the vault.
pub(super) fn plan<'a>(
    table: &'a Table<'a>,
    copies: &[&'a Archived],
    map: &RegionMap,
    catalog: &Catalog,
    report: &mut Report,
) -> Result<Recovery<'a>, String> {
    let name = table.name;
    let best = table.newest_copy().ok_or_else(|| {
        format!("the vault has no copy of it; if it needs none, give --exclude {name}")
    })?;
    let earlier = catalog.iter().find_map(|(region, tables)| {
        let restored = tables.get(name)?.copy.as_ref().filter(|it| it.cluster == best.cluster)?;
        let is_restored_copy = |it: &&Archived| is_same_copy(restored, it);
        let restored_copy = table.copies.iter().copied().find(is_restored_copy);
        // A cluster that still runs may have expired the copy since.
        (restored_copy.is_some() || !copies.iter().any(is_restored_copy)).then_some((
            region.as_str(),
            restored,
            restored_copy,
        ))
    });
    let copy = earlier.and_then(|(.., restored_copy)| restored_copy).unwrap_or(best);
    let placement = place(table, copy, map, earlier.map(|(region, ..)| region));
    let placement = placement.ok_or_else(|| missing_regions_message(&table.regions))?;
    let subject = format!("table {name}");
    let outdated = earlier.and_then(|(_, restored, stored)| {
        let has_newer_data = match stored {
            Some(_) => !is_same_copy(restored, best),
            None => best.latest_ms > Some(restored.at_ms),
        };
        has_newer_data.then(|| restored.clone())
    });
    if let Some(restored) = &outdated {
        let reason = format!(
            "it was restored earlier as of {}, but backup {} of {} has newer data. If that backup is damaged, keep \
             the table, because the command would restore that backup again. Otherwise, delete the table and repeat \
             the command. To keep the table without this failure, give --exclude {name}",
            time(restored.at_ms),
            best.number,
            best.region
        );
        report.fail(&subject, reason);
    }
    let mut regions = placement.replicas.iter().chain(std::iter::once(&placement.home));
    if earlier.is_none()
        && let Some(region) = regions.find(|it| catalog[*it].contains_key(name))
    {
        return Err(format!(
            "{region} has another table of this name; delete it and repeat the command, or give --exclude {name}"
        ));
    }
    let exists = earlier.is_some();
    let recovery =
        Recovery { table, copy, placement, exists, outdated, is_restored: false, failure: None };
    recovery.note_omissions(&subject, map, report);
    Ok(recovery)
}

fn is_same_copy(restored: &RestoredCopy, copy: &Archived) -> bool {
    restored.region == copy.region && restored.backup == copy.number
}

impl Recovery<'_> {
    fn note_omissions(&self, subject: &str, map: &RegionMap, report: &mut Report) {
        let Recovery { table, copy, placement, .. } = self;
        if !placement.missing_regions.is_empty() {
            let missing_regions =
                Vec::from_iter(placement.missing_regions.iter().map(String::as_str));
            let omitted = match table.global {
                Some(it) if it.is_strong => "it stays in one region instead of being strong",
                Some(it) if it.write_region.is_some() && placement.write_region.is_none() => {
                    "it lacks a replica and its write region"
                }
                _ => "it lacks a replica",
            };
            report.fail(
                subject,
                format!("{omitted}, because {}", missing_regions_message(&missing_regions)),
            );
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
            (true, _) | (_, true) if self.outdated.is_some() => "outdated",
            (true, _) if self.exists => "exists",
            (true, _) => "planned",
            (false, false) => "failed",
            (false, true) if self.is_pending() && placement.missing_regions.is_empty() => {
                "recovered"
            }
            (false, true) => "incomplete",
        };
        // The vault may no longer have the copy of an outdated table.
        let expired = self.outdated.as_ref().filter(|it| !is_same_copy(it, copy));
        json!({
            "table": table.name,
            "state": state,
            "from_region": expired.map_or(&copy.region, |it| &it.region),
            "backup": expired.map_or(copy.number, |it| it.backup),
            "at": expired.map(|it| time(it.at_ms)).or_else(|| copy.latest.clone()),
            "complete_at": copy.complete_ms.filter(|_| expired.is_none()).map(time),
            "regions": Vec::from_iter([&placement.home].into_iter().chain(&placement.replicas)),
            "strong": placement.is_strong,
            "witness": placement.witness,
            "write_region": placement.write_region,
            "rpo_limit_ms": placement.rpo_limit_ms,
        })
    }
}

/// Maps each key that `keys` returns to the indexes in `all` of the recoveries that have the key and have not failed.
fn group_by_keys<K: Ord, I: IntoIterator<Item = K>>(
    all: &[Recovery],
    keys: impl Fn(&Recovery) -> I,
) -> BTreeMap<K, Vec<usize>> {
    let mut groups: BTreeMap<K, Vec<usize>> = BTreeMap::new();
    for (index, recovery) in all.iter().enumerate().filter(|(_, it)| it.is_pending()) {
        keys(recovery).into_iter().for_each(|key| groups.entry(key).or_default().push(index));
    }
    groups
}

fn names(all: &[Recovery], group: &[usize]) -> Vec<String> {
    group.iter().map(|index| all[*index].table.name.to_owned()).collect()
}

/// Fails only if the cluster stops responding. The failures of individual tables are added to the report.
pub(super) async fn execute(
    target: &Target,
    vault: Option<&str>,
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
    vault: Option<&str>,
    all: &mut [Recovery<'_>],
) -> anyhow::Result<()> {
    let source =
        |it: &Recovery| (!it.exists).then(|| (it.placement.home.clone(), it.copy.region.clone()));
    let mut jobs = Vec::new();
    for ((home, region), group) in group_by_keys(all, source) {
        let tables = table_count(group.len());
        target.all.show(&format!("restoring {tables} in {home} from the copies of {region}"));
        let sources =
            group.iter().map(|index| (all[*index].table.name, all[*index].copy)).collect();
        let request = job_request(vault, &sources);
        jobs.push(Job { nodes: target.region(&home), request, entries: &[] });
    }
    let mut outcomes = run_jobs(&jobs).await;
    // Consult the catalog instead of the job's result, because the job of a killed command may have created the table
    // first.
    let catalog = target.catalog().await?;
    for recovery in all {
        let name = recovery.table.name;
        let home = &recovery.placement.home;
        let has_planned_copy = |table: &&RecoveredTable| {
            table.copy.as_ref().is_some_and(|it| {
                it.cluster == recovery.copy.cluster
                    && (recovery.exists || is_same_copy(it, recovery.copy))
            })
        };
        let outcome = match catalog[home].get(name).filter(has_planned_copy) {
            Some(table) if table.is_ready => Ok(()),
            Some(_) => target.region(home).await_table(name).await,
            None => {
                let failure = outcomes.remove(name).and_then(|it| it.failure);
                let unknown = "it was deleted meanwhile, or has an older copy; repeat the command";
                Err(anyhow::Error::msg(failure.unwrap_or_else(|| unknown.to_owned())))
            }
        };
        recovery.is_restored = outcome.is_ok();
        outcome.unwrap_or_else(|error| recovery.fail("it was not restored", error));
    }
    Ok(())
}

/// Adds the replicas region by region, because a table accepts only one new replica at a time.
async fn add_replicas(target: &Target, all: &mut [Recovery<'_>]) {
    let links = |it: &Recovery| {
        let replicas = it.placement.replicas.iter().filter(|_| !it.placement.is_strong);
        Vec::from_iter(replicas.map(|region| (it.placement.home.clone(), region.clone())))
    };
    for ((home, region), mut group) in group_by_keys(all, links) {
        group.retain(|index| all[*index].is_pending());
        let mut problems = backfill_replicas(target, &home, &region, names(all, &group)).await;
        for index in group {
            if let Some(problem) = problems.remove(all[index].table.name) {
                all[index].fail(&format!("it has no replica in {region}"), problem);
            }
        }
    }
}

async fn make_strong(target: &Target, all: &mut [Recovery<'_>]) {
    let strong = all.iter_mut().filter(|it| it.is_pending() && it.placement.is_strong);
    let conversions =
        stream::iter(strong).for_each_concurrent(CONCURRENT_CONVERSIONS_MAX, async |recovery| {
            if let Err(error) = convert(target, recovery.table.name, &recovery.placement).await {
                recovery.fail("it is not strong", error);
            }
        });
    conversions.await;
}

async fn convert(target: &Target, table: &str, placement: &Placement) -> anyhow::Result<()> {
    target.all.show(&format!("making {table} strong"));
    let home = target.region(&placement.home);
    let Placement { replicas, witness, .. } = placement;
    let table = table.to_owned();
    let replicas = replicas.clone();
    let witness = witness.clone();
    let begin = RecoverStrongRequest { table, replicas, witness, check_only: false };
    let mut conversion = send_until_accepted(home, calls::recover_strong_table(&begin)).await?;
    let check = RecoverStrongRequest { check_only: true, ..begin };
    while !conversion.is_complete {
        tokio::time::sleep(POLL_INTERVAL).await;
        conversion = send_until_accepted(home, calls::recover_strong_table(&check)).await?;
    }
    Ok(())
}

async fn await_replicas(target: &Target, all: &mut [Recovery<'_>]) -> anyhow::Result<()> {
    for (region, mut group) in group_by_keys(all, |it| it.placement.replicas.clone()) {
        let unserved = await_serving(target, &region, names(all, &group)).await?;
        group.retain(|index| unserved.iter().any(|name| name == all[*index].table.name));
        for index in group {
            all[index]
                .fail(&format!("{region} does not serve it yet"), "see `meridian admin status`");
        }
    }
    Ok(())
}

async fn set_routes(target: &Target, all: &mut [Recovery<'_>]) -> anyhow::Result<()> {
    let routes = target.all.regions().await?.table_routes;
    let routes: BTreeMap<_, _> = routes.iter().map(|it| (it.table.as_str(), it)).collect();
    let missing = |it: &Recovery| {
        let has_write_region =
            routes.get(it.table.name).is_some_and(|it| it.write_region.is_some());
        it.placement.write_region.clone().filter(|_| !has_write_region)
    };
    for (region, group) in group_by_keys(all, missing) {
        let request =
            MoveRequest { tables: names(all, &group), write_region: Some(region.clone()) };
        if let Err(error) =
            send_until_accepted(target.region(&region), calls::move_tables(&request)).await
        {
            group.into_iter().for_each(|index| all[index].fail("it has no write region", &error));
        }
    }
    let catalog = target.catalog().await?;
    for recovery in all.iter_mut().filter(|it| it.is_pending()) {
        let name = recovery.table.name;
        let placement = &recovery.placement;
        let home = target.region(&placement.home);
        let outcome = async {
            let table = catalog[&placement.home].get(name);
            ensure!(table.is_some(), "it was deleted meanwhile");
            if placement.rpo_limit_ms.is_some() && table.is_some_and(|it| it.rpo_limit_ms.is_none())
            {
                let request =
                    SetRpoRequest { table: name.to_owned(), rpo_limit_ms: placement.rpo_limit_ms };
                send_until_accepted(home, calls::set_rpo_limit(&request)).await?;
            }
            if placement.read_share.is_some()
                && routes.get(name).is_none_or(|it| it.read_share.is_none())
            {
                let tables = vec![name.to_owned()];
                let read_share = placement.read_share.clone();
                send_until_accepted(
                    home,
                    calls::share_reads(&ShareReadsRequest { tables, read_share }),
                )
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
    use crate::recovery::selection::tests::copy;

    #[test]
    fn auto_scaling_is_reported_as_dropped_in_the_region_of_the_copy_too() {
        let regional_settings = vec!["tags".to_owned(), DescribedTable::AUTO_SCALING.to_owned()];
        let listed = DescribedTable { regional_settings, ..DescribedTable::default() };
        let copy = copy("a", 1, 1, "t", 5);
        let mut table = Table::default();
        table.regions = vec!["a", "b"];
        table.listings = vec![("a", &listed), ("b", &listed)];
        table.copies = vec![&copy];
        let active = vec!["a".to_owned(), "b".to_owned()];
        let catalog: Catalog = active.iter().map(|it| (it.clone(), BTreeMap::new())).collect();
        let map = RegionMap { active, renamed: BTreeMap::new() };
        let mut report = Report::default();
        plan(&table, &[&copy], &map, &catalog, &mut report).unwrap();
        assert_eq!(
            Vec::from_iter(report.warnings.iter().filter_map(|it| it["warning"].as_str())),
            [
                "set again in a what its replica in a had: auto scaling",
                "set again in b what its replica in b had: tags, auto scaling",
            ]
        );
    }

    #[test]
    fn a_table_that_a_rehearsal_restored_from_an_older_copy_has_failed() {
        let older = copy("a", 1, 1, "t", 5);
        let newer = copy("a", 2, 1, "t", 9);
        let map = RegionMap { active: vec!["a".to_owned()], renamed: BTreeMap::new() };
        let outcome = |copies: &[&Archived], restored: &Archived| {
            let copy = Some(RestoredCopy {
                cluster: restored.cluster.clone(),
                region: restored.region.clone(),
                backup: restored.number,
                at_ms: restored.latest_ms.unwrap(),
            });
            let existing = RecoveredTable { copy, ..RecoveredTable::default() };
            let tables = BTreeMap::from([("t".to_owned(), existing)]);
            let catalog = Catalog::from([("a".to_owned(), tables)]);
            let mut table = Table::default();
            table.name = "t";
            table.regions = vec!["a"];
            table.copies = copies.to_vec();
            let mut report = Report::default();
            let row = plan(&table, copies, &map, &catalog, &mut report).unwrap().row(true);
            let advice = "If that backup is damaged, keep the table";
            assert!(report.failed.iter().all(|it| it.to_string().contains(advice)));
            json!([row["state"], row["backup"], report.failed.len()])
        };
        assert_eq!(outcome(&[&older, &newer], &older), json!(["outdated", 1, 1]));
        assert_eq!(outcome(&[&newer], &older), json!(["outdated", 1, 1]), "its copy has expired");
        assert_eq!(outcome(&[&older, &newer], &newer), json!(["exists", 2, 0]));
    }
}
