//! `admin region`.

use super::args::RegionCommand;
use super::ask::{Cluster, is_denied};
use super::escaped;
use anyhow::{Context, bail};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Interval between polls of a region's backfill progress.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Does what is asked of a region.
pub(super) async fn run(cluster: &Cluster, command: &RegionCommand) -> anyhow::Result<Value> {
    let path = |region: &str, verb: &str| format!("/admin/region/{}/{verb}", escaped(region));
    match command {
        RegionCommand::Fail { region, override_epoch, without_majority, force } => {
            let body = json!({
                "override_epoch": override_epoch,
                "without_majority": without_majority,
                "force": force,
            });
            let answer = cluster.change(&path(region, "fail"), &body, Some(region)).await?;
            if *without_majority {
                await_votes(cluster).await?;
            }
            Ok(answer)
        }
        RegionCommand::Evacuate { region, to, abort } => {
            let body = json!({ "target": to, "abort": abort });
            cluster.change(&path(region, "evacuate"), &body, Some(region)).await
        }
        RegionCommand::Add { region, tables } => {
            let answer = add(cluster, region, false).await?;
            let tables = match tables {
                Some(tables) => fill(cluster, region, wanted(tables)).await?,
                None => json!([]),
            };
            Ok(json!({"region": region, "nodes": answer["nodes"], "tables": tables}))
        }
        RegionCommand::Rebuild { region, tables } => {
            let answer = add(cluster, region, true).await?;
            let had: Option<Vec<String>> = serde_json::from_value(answer["tables"].clone())?;
            let tables = match (tables, had) {
                (Some(tables), _) => wanted(tables),
                (None, Some(had)) => Some(had),
                (None, None) => bail!(
                    "{region} was given up before, and its list of tables with it: name them by --tables \
                     music,orders or --tables all. A node's log has them: \"a lost region is being given up\""
                ),
            };
            let tables = fill(cluster, region, tables).await?;
            cluster.return_at_router(region).await.with_context(|| {
                format!("{region} is rebuilt, but the router was not told to return to it")
            })?;
            Ok(json!({"region": region, "nodes": answer["nodes"], "tables": tables}))
        }
        RegionCommand::Remove { region, force } => {
            let body = json!({ "force": force });
            cluster.change(&path(region, "remove"), &body, Some(region)).await
        }
        RegionCommand::Failback { region } => {
            let body = Value::Object(Map::new());
            let answer = cluster.change(&path(region, "restore"), &body, Some(region)).await?;
            match cluster.return_at_router(region).await {
                Err(error) if cluster.uses_access_key() && is_denied(&error) => eprintln!(
                    "routers do not accept access keys, so they return to {region} when they see that it is Active"
                ),
                told => told.with_context(|| {
                    format!("{region} is restored, but the router was not told to return to it")
                })?,
            }
            let made = answer["made_meanwhile"].as_array().into_iter().flatten();
            let made: Vec<&str> = made.filter_map(Value::as_str).collect();
            if !made.is_empty() {
                eprintln!(
                    "tables were made while {region} was away. To have them there too: admin region add \
                     {region} --tables {}",
                    made.join(",")
                );
            }
            Ok(answer)
        }
    }
}

/// Which tables `--tables` names; none for all.
fn wanted(tables: &str) -> Option<Vec<String>> {
    let names = || tables.split(',').map(|name| name.trim().to_owned());
    (tables != "all").then(|| names().filter(|name| !name.is_empty()).collect())
}

async fn add(cluster: &Cluster, region: &str, rebuild: bool) -> anyhow::Result<Value> {
    let path = format!("/admin/region/{}/add", escaped(region));
    let answer = cluster.change_where_known(&path, &json!({ "rebuild": rebuild })).await?;
    await_votes(cluster).await?;
    Ok(answer)
}

/// Waits until the votes of the global group are spread over the regions as they should be: before that, the loss of
/// one may cost the majority.
async fn await_votes(cluster: &Cluster) -> anyhow::Result<()> {
    let (began, mut told) = (Instant::now(), String::new());
    loop {
        let answer = cluster.everywhere("/admin/regions").await?;
        // Nodes of earlier releases do not say it.
        if answer["votes_settled"] != false {
            return Ok(());
        }
        let regions = answer["regions"].as_array().into_iter().flatten();
        let votes = regions
            .map(|one| format!("{} {}", one["name"].as_str().unwrap_or_default(), one["votes"]));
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
    let path = format!("/admin/region/{}/fill", escaped(region));
    let body = json!({ "tables": wanted });
    let (began, mut told) = (Instant::now(), None);
    loop {
        // By table, the best that any region says of it.
        let mut tables: BTreeMap<String, Value> = BTreeMap::new();
        for answer in cluster.change_everywhere(&path, &body, region).await? {
            for table in answer["tables"].as_array().into_iter().flatten() {
                let name = table["name"].as_str().unwrap_or_default().to_owned();
                let is_better = tables.get(&name).is_none_or(|known| known["replica"].is_null());
                if is_better {
                    tables.insert(name, table.clone());
                }
            }
        }
        let missing = wanted.iter().flatten().find(|name| !tables.contains_key(*name));
        if let Some(name) = missing {
            bail!("no other region has a table {name}");
        }
        let is_over =
            |table: &&Value| table["replica"] == "Active" || table["replica"] == "CreationFailed";
        let over = tables.values().filter(is_over).count();
        if over == tables.len() {
            return Ok(tables.into_values().collect());
        }
        if told.replace(over) != Some(over) {
            eprintln!("{over} of {} tables are filled in {region}", tables.len());
        }
        if began.elapsed() >= cluster.time() {
            let problem = tables.values().find_map(|table| table["problem"].as_str());
            bail!(
                "{region} has {over} of {} tables so far{}: they go on being filled. The same command waits \
                 for them, with --tables {}",
                tables.len(),
                problem.map_or_else(String::new, |problem| format!(" ({problem})")),
                wanted.as_ref().map_or_else(|| "all".to_owned(), |wanted| wanted.join(","))
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
