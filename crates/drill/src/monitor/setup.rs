//! Finds the monitor's table, or creates it in every region.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use meridian_client::cluster_file::{Cluster, Region};
use serde_json::{Value, json};

use crate::cli::consistency::ConsistencyArgs;
use crate::measure::lag;
use crate::workload::{items, rpo_limit, strong, table};
use meridian_client::dynamo::{Client, Operation, Outcome, is_refusal};

/// Longest wait for one response.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The attempts to create the table, which another monitor may be creating concurrently, and to send the first
/// request through the router.
const ATTEMPTS: u32 = 5;
const BACKOFF: Duration = Duration::from_secs(1);

/// Returns when the table exists in every region that responds, and the router serves it.
pub(super) async fn prepare(
    cluster: &Cluster,
    name: &str,
    consistency: &ConsistencyArgs,
) -> anyhow::Result<()> {
    let mut responding = Cluster { regions: Vec::new(), ..cluster.clone() };
    let mut holders = Vec::new();
    let mut silent = Vec::new();
    for region in &cluster.regions {
        let Some((url, exists)) = inspect(region, name).await? else {
            silent.push(region.name.as_str());
            continue;
        };
        holders.extend(exists.then_some(region.name.as_str()));
        responding.regions.push(Region { endpoints: vec![url], ..region.clone() });
    }
    let silent = silent.join(", ");
    if let Some(holder) = holders.first().filter(|_| consistency.is_given()) {
        check_mode(&table::client_of(&responding, holder)?, name, consistency).await?;
    }
    if holders.len() < responding.regions.len() {
        ensure!(
            silent.is_empty() || !(holders.is_empty() || consistency.is_strong()),
            "table {name} cannot be created while a region does not respond ({silent}); \
             start the monitor when all regions are up"
        );
        let home = holders.first().copied().unwrap_or(&cluster.regions[0].name);
        let created =
            retry(async || table::prepare(&responding, home, name, 0, consistency).await).await;
        created.with_context(|| format!("cannot create table {name} in every region"))?;
    }
    if consistency.is_given() && !consistency.is_strong() {
        rpo_limit::set(cluster, name, consistency.limit()).await?;
    }
    if !silent.is_empty() {
        meridian_client::stderr::line(format!("warning: no response from {silent}"));
    }
    let router = Client::with_timeout(&cluster.router, CALL_TIMEOUT)?;
    // Deleting a key that nobody writes proves the permission to write, and leaves no item.
    let probe = json!({ "TableName": name, "Key": { "pk": { "S": "probe" } } });
    let served =
        retry(async || router.call_checked(Operation::DeleteItem, &probe).await.map(drop)).await;
    served.with_context(|| format!("cannot write to table {name} through {}", cluster.router))
}

/// Refuses a global table that would have to be recreated to get the mode.
async fn check_mode(
    client: &Client,
    name: &str,
    consistency: &ConsistencyArgs,
) -> anyhow::Result<()> {
    let table = table::describe(client, name).await;
    let table = table.with_context(|| format!("cannot describe table {name}"))?;
    let mode = if strong::is_strong(&table) { "strongly" } else { "eventually" };
    ensure!(
        table["Replicas"].is_null() || strong::is_strong(&table) == consistency.is_strong(),
        "table {name} is {mode} consistent, which --consistency cannot change; choose another --table"
    );
    Ok(())
}

async fn retry(attempt: impl AsyncFn() -> anyhow::Result<()>) -> anyhow::Result<()> {
    for _ in 1..ATTEMPTS {
        if attempt().await.is_ok() {
            return Ok(());
        }
        tokio::time::sleep(BACKOFF).await;
    }
    attempt().await
}

/// An endpoint of the region that responds, and whether the table exists there. Refuses a table
/// of an application.
async fn inspect(region: &Region, name: &str) -> anyhow::Result<Option<(String, bool)>> {
    for url in &region.endpoints {
        let client = Client::with_timeout(url, CALL_TIMEOUT)?;
        match client.call(Operation::Scan, &json!({ "TableName": name, "Limit": 25 })).await {
            Outcome::Ok(page) => {
                let is_ours = |item: &Value| {
                    (items::key_of(item).is_some() && items::write_of(item).is_some())
                        || item["pk"]["S"].as_str().is_some_and(lag::is_marker)
                };
                ensure!(
                    page["Items"].as_array().into_iter().flatten().all(is_ours),
                    "table {name} contains items that no monitor wrote; choose another --table"
                );
                return Ok(Some((url.clone(), true)));
            }
            Outcome::Failed { code, .. } if code == "ResourceNotFoundException" => {
                return Ok(Some((url.clone(), false)));
            }
            Outcome::Failed { code, body }
                if is_refusal(&code) || code == "ValidationException" =>
            {
                bail!("cannot read table {name} in {}: {code}: {body}", region.name)
            }
            Outcome::NotSent(_) | Outcome::Failed { .. } | Outcome::Unknown(_) => {}
        }
    }
    Ok(None)
}
