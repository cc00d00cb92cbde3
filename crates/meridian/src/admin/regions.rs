//! `admin region`.

use super::args::RegionCommand;
use super::ask::{Cluster, is_denied};
use anyhow::{Context, bail};
use meridian_admin::types::{
    AddRegionRequest, EvacuateRequest, FailRequest, FailbackRequest, Fill, FillRequest,
    RegionAdded, RegionsQuery, RemoveRegionRequest, ReplicaState, TableFill,
};
use meridian_admin::{Body, calls};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Interval between polls of a region's backfill progress.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Does what is asked of a region.
pub(super) async fn run(cluster: &Cluster, command: &RegionCommand) -> anyhow::Result<Value> {
    match command {
        RegionCommand::Fail { region, override_epoch, without_majority, force } => {
            let body = FailRequest {
                override_epoch: *override_epoch,
                without_majority: *without_majority,
                force: *force,
            };
            let answer =
                cluster.change(&calls::fail_region(region, &body).verbatim(), Some(region)).await?;
            if *without_majority {
                await_votes(cluster).await?;
            }
            Ok(answer)
        }
        RegionCommand::Evacuate { region, to, abort, keep_regional } => {
            let body = EvacuateRequest {
                target: to.clone(),
                abort: *abort,
                keep_regional: *keep_regional,
            };
            let answer =
                cluster.change(&calls::evacuate_region(region, &body), Some(region)).await?;
            print_warnings(&answer.warnings);
            Ok(answer.to_json())
        }
        RegionCommand::Add { region, tables } => {
            let answer = add(cluster, region, false).await?;
            let tables = match tables {
                Some(tables) => fill(cluster, region, wanted(tables)).await?,
                None => json!([]),
            };
            Ok(json!({"region": region, "nodes": answer.nodes, "tables": tables}))
        }
        RegionCommand::Rebuild { region, tables } => {
            let answer = add(cluster, region, true).await?;
            let tables = match (tables, answer.tables) {
                (Some(tables), _) => wanted(tables),
                (None, Some(had)) => {
                    if had.is_empty() {
                        eprintln!(
                            "warning: {region} had no replicas, so it gets none. If an earlier rebuild was \
                             interrupted, repeat this command with --tables"
                        );
                    }
                    Some(had)
                }
                (None, None) => bail!(
                    "{region} was given up before, and its list of tables with it: name them by --tables \
                     music,orders or --tables all. A node's log has them: \"a lost region is being given up\""
                ),
            };
            let tables = fill(cluster, region, tables).await?;
            cluster.return_at_router(region).await.with_context(|| {
                format!("{region} is rebuilt, but the router was not told to return to it")
            })?;
            Ok(json!({"region": region, "nodes": answer.nodes, "tables": tables}))
        }
        RegionCommand::Remove { region, force } => {
            let body = RemoveRegionRequest { force: *force };
            cluster.change(&calls::remove_region(region, &body).verbatim(), Some(region)).await
        }
        RegionCommand::Failback { region, force } => {
            let body = FailbackRequest { force: *force };
            let answer =
                cluster.change(&calls::fail_back_region(region, &body), Some(region)).await?;
            print_warnings(&answer.warnings);
            match cluster.return_at_router(region).await {
                Err(error) if cluster.uses_access_key() && is_denied(&error) => eprintln!(
                    "routers do not accept access keys, so they return to {region} when they see that it is Active"
                ),
                told => told.with_context(|| {
                    format!("{region} is restored, but the router was not told to return to it")
                })?,
            }
            let made = &answer.made_meanwhile;
            if !made.is_empty() {
                eprintln!(
                    "tables were made while {region} was away. To have them there too: admin region add \
                     {region} --tables {}",
                    made.join(",")
                );
            }
            Ok(answer.to_json())
        }
    }
}

fn print_warnings(warnings: &[String]) {
    warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
}

/// Which tables `--tables` names; none for all.
fn wanted(tables: &str) -> Option<Vec<String>> {
    let names = || tables.split(',').map(|name| name.trim().to_owned());
    (tables != "all").then(|| names().filter(|name| !name.is_empty()).collect())
}

async fn add(cluster: &Cluster, region: &str, rebuild: bool) -> anyhow::Result<RegionAdded> {
    let call = calls::add_region(region, &AddRegionRequest { rebuild });
    let answer = cluster.change_where_known(&call).await?;
    print_warnings(&answer.warnings);
    await_votes(cluster).await?;
    Ok(answer)
}

/// Waits until the votes of the global group are spread over the regions as they should be: before that, the loss of
/// one may cost the majority.
async fn await_votes(cluster: &Cluster) -> anyhow::Result<()> {
    let (began, mut told) = (Instant::now(), String::new());
    loop {
        let answer = cluster.regions(&RegionsQuery::default()).await?;
        // Nodes of earlier releases do not say it.
        if answer.votes_settled != Some(false) {
            return Ok(());
        }
        let votes =
            answer.regions.iter().map(|one| format!("{} {}", one.name, one.votes.unwrap_or(0)));
        let votes = votes.collect::<Vec<_>>().join(", ");
        if told != votes {
            eprintln!("votes of the global group are being spread: {votes}");
        }
        if began.elapsed() >= cluster.time() {
            bail!(
                "the votes of the global group are not spread as they should be ({votes}): the loss of one region may \
                 cost its majority. `admin status` shows which nodes do not answer; the same command waits again"
            );
        }
        told = votes;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Has the other regions give a region replicas of these tables, and waits until all are filled.
async fn fill(
    cluster: &Cluster,
    region: &str,
    wanted: Option<Vec<String>>,
) -> anyhow::Result<Value> {
    let call = calls::fill_region(region, &FillRequest { tables: wanted.clone() });
    let (began, mut told, mut warned) = (Instant::now(), None, BTreeSet::new());
    loop {
        let (responses, unreachable) = cluster.fill_everywhere(&call, region).await?;
        for other in unreachable.into_iter().filter(|other| warned.insert(*other)) {
            eprintln!(
                "warning: {other} is unreachable, so tables that exist only there are not copied"
            );
        }
        let progress = FillProgress::of(&responses, wanted.as_deref())?;
        if progress.is_complete() {
            return Ok(progress.tables.into_values().map(Body::to_json).collect());
        }
        let (finished, total) = (progress.finished(), progress.tables.len());
        if told.replace(finished) != Some(finished) {
            eprintln!("{finished} of {total} tables are filled in {region}");
        }
        if began.elapsed() >= cluster.time() {
            if let Some(why) = progress.incomplete_list {
                bail!(
                    "{region} has {finished} of {total} known tables, but the list may be incomplete because {why}. \
                     Check `admin status` and run the command again, or name only reachable tables with --tables"
                );
            }
            let problem = progress.tables.values().find_map(|table| table.problem.as_deref());
            bail!(
                "{region} has {finished} of {total} tables so far{}: they go on being filled. The same command waits \
                 for them, with --tables {}",
                problem.map_or_else(String::new, |problem| format!(" ({problem})")),
                wanted.as_ref().map_or_else(|| "all".to_owned(), |wanted| wanted.join(","))
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The combined responses of all regions to a fill request.
struct FillProgress<'a> {
    /// For each table, the first report that shows a replica.
    tables: BTreeMap<&'a str, &'a TableFill>,
    /// Why a requested table may be missing from `tables`.
    incomplete_list: Option<&'a str>,
}

impl<'a> FillProgress<'a> {
    /// Fails if a requested table exists in none of the regions.
    fn of(responses: &'a [Fill], wanted: Option<&[String]>) -> anyhow::Result<Self> {
        let mut tables: BTreeMap<&str, &TableFill> = BTreeMap::new();
        for table in responses.iter().flat_map(|it| &it.tables) {
            let name = table.name.as_str();
            if tables.get(name).is_none_or(|known| known.replica.is_none()) {
                tables.insert(name, table);
            }
        }
        let missing = wanted.into_iter().flatten().find(|name| !tables.contains_key(name.as_str()));
        let stale = responses.iter().find_map(|response| response.problem.as_deref());
        if let (Some(name), None) = (missing, stale) {
            bail!("no other region has a table {name}");
        }
        let incomplete_list = stale.filter(|_| wanted.is_none() || missing.is_some());
        Ok(FillProgress { tables, incomplete_list })
    }

    fn finished(&self) -> usize {
        let states = self.tables.values().map(|table| &table.replica);
        states
            .filter(|state| {
                matches!(state, Some(ReplicaState::Active | ReplicaState::CreationFailed))
            })
            .count()
    }

    fn is_complete(&self) -> bool {
        self.incomplete_list.is_none() && self.finished() == self.tables.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_catalog_proves_neither_completion_nor_absence() {
        let table =
            TableFill { name: "a".into(), replica: Some(ReplicaState::Active), problem: None };
        let responses = [
            Fill { tables: vec![table], ..Fill::default() },
            Fill { problem: Some("no quorum".into()), ..Fill::default() },
        ];
        let is_complete = |responses: &[Fill], tables| {
            FillProgress::of(responses, wanted(tables).as_deref()).ok().map(|it| it.is_complete())
        };
        assert_eq!(is_complete(&responses, "all"), Some(false));
        assert_eq!(is_complete(&responses, "a,b"), Some(false));
        assert_eq!(is_complete(&responses, "a"), Some(true));
        assert_eq!(is_complete(&responses[..1], "all"), Some(true));
        assert_eq!(is_complete(&responses[..1], "a,b"), None);
    }
}
