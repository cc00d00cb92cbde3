//! Finds the monitor's table, or creates it in every region.
//!
//! # Invariants
//!
//! - A table with items of an application is refused before anything is changed.
//! - The monitor does not start unless it can both write and verify its writes.
//! - With `--endpoint`, each endpoint belongs to its region, and no replica is omitted. Otherwise a write would count as
//!   replicated before it has reached the region to which the traffic moves.
//! - A load balancer leads to the regions that the monitor reads.
//!
//! Tested by `tests/operations/drills/test_monitor_balanced.py`.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use meridian_client::cluster_file::{Cluster, Region};
use meridian_client::dynamo::{Client, Operation, Outcome, is_refusal, is_throttling};
use meridian_client::json::list;
use serde_json::{Value, json};

use super::clients::{Clients, probe_request};
use super::creation::{GlobalTable, Replica};
use super::moves::region_of_table;
use crate::cli::consistency::ConsistencyArgs;
use crate::measure::lag;
use crate::workload::{items, rpo_limit, strong, table};

/// Longest wait for one response.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The attempts to send a request that is throttled, or the first requests of the load.
const ATTEMPTS: u32 = 5;
const BACKOFF: Duration = Duration::from_secs(1);

/// Returns when the table exists in every region that responds.
pub(super) async fn prepare(
    cluster: &Cluster,
    clients: &Clients,
    name: &str,
    consistency: &ConsistencyArgs,
) -> anyhow::Result<()> {
    let has_admin = cluster.nodes().next().is_some();
    ensure!(
        has_admin || consistency.limit().is_none(),
        "--consistency bounded needs Meridian's admin API; give --cluster instead of --endpoint"
    );
    let mut replicas = Vec::new();
    let mut lacking = Vec::new();
    let mut silent = Vec::new();
    for region in &cluster.regions {
        match inspect(region, clients, name).await? {
            Presence::Exists(replica) => replicas.push(replica),
            Presence::Absent(replica) => lacking.push(replica),
            Presence::Unknown(reason) => silent.push(format!("{} ({reason})", region.name)),
        }
    }
    let silent = silent.join(", ");
    if !has_admin {
        ensure!(
            !replicas.is_empty() || !lacking.is_empty(),
            "no region responds: {silent}; check the URLs of --endpoint"
        );
        check_endpoints(&cluster.regions, &replicas, name).await?;
    }
    if let Some(holder) = replicas.first().filter(|_| consistency.is_given()) {
        check_mode(&holder.client, name, consistency).await?;
    }
    if !lacking.is_empty() {
        ensure!(
            silent.is_empty() || !(replicas.is_empty() || consistency.is_strong()),
            "table {name} cannot be created while a region does not respond: {silent}; \
             start the monitor when all regions are up"
        );
        let regions = Vec::from_iter(lacking.iter().map(|replica| replica.region)).join(", ");
        meridian_client::stderr::line(format!(
            "creating table {name} in {regions}; it remains when the monitor stops"
        ));
        replicas.append(&mut lacking);
        let table = GlobalTable { name, consistency, needs_stream: !has_admin };
        let created = table.create(&replicas[0], &replicas[1..]).await;
        created.with_context(|| format!("cannot create table {name} in every region"))?;
        if !has_admin {
            check_endpoints(&cluster.regions, &replicas, name).await?;
        }
    }
    if has_admin && consistency.is_given() && !consistency.is_strong() {
        rpo_limit::set(cluster, name, consistency.limit()).await?;
    }
    if !silent.is_empty() {
        meridian_client::stderr::line(format!(
            "warning: no response from {silent}; the monitor reports the loss of a region only after it has responded"
        ));
    }
    Ok(())
}

/// Compares the regions of `--endpoint` with each replica's description of the table.
async fn check_endpoints(
    regions: &[Region],
    replicas: &[Replica<'_>],
    name: &str,
) -> anyhow::Result<()> {
    let request = json!({ "TableName": name });
    for Replica { region, client } in replicas {
        let outcome = call_while(client, Operation::DescribeTable, &request, has_failed).await;
        let response = outcome
            .checked(Operation::DescribeTable)
            .with_context(|| format!("cannot list the replicas of table {name} in {region}"))?;
        if let Some(actual) = region_of_table(&response) {
            ensure!(
                actual == *region,
                "the endpoint of {region} leads to region {actual}; correct its name or its URL in --endpoint"
            );
        }
        let described = list(&response["Table"], "Replicas");
        for other in described.iter().filter_map(|replica| replica["RegionName"].as_str()) {
            ensure!(
                regions.iter().any(|region| region.name == other),
                "table {name} has a replica in {other}, so the monitor must check which writes arrive there; \
                 add --endpoint {other}=URL"
            );
        }
    }
    Ok(())
}

fn has_failed(outcome: &Outcome) -> bool {
    !matches!(outcome, Outcome::Ok(_))
}

/// Returns when the routers or the load balancer serve the table. The requests leave no item.
pub(super) async fn check_ingress(client: &Client, name: &str) -> anyhow::Result<()> {
    let delete = probe_request(name);
    let read = json!({ "RequestItems": { name: { "Keys": [delete["Key"]] } } });
    for (operation, body) in [(Operation::DeleteItem, delete), (Operation::BatchGetItem, read)] {
        let outcome = call_while(client, operation, &body, has_failed).await;
        let is_invalid = outcome.error_code() == Some("ValidationException");
        let result = outcome.checked(operation);
        if is_invalid {
            result.context("its only key attribute must be the string `pk`")?;
        } else {
            result?;
        }
    }
    Ok(())
}

/// Refuses a load balancer that acknowledges a write which none of the regions has. It leads to another store, whose
/// outages would be reported as those of this one.
pub(super) async fn check_same_store(
    cluster: &Cluster,
    clients: &Clients,
    ingress: &Client,
    name: &str,
) -> anyhow::Result<()> {
    // No monitor's id is as large, so this is no marker of a running monitor.
    let key = json!({ "pk": { "S": lag::marker_key(rand::random_range(1 << 16..u64::MAX)) } });
    let put = json!({ "TableName": name, "Item": key });
    let written = ingress.call_within(Operation::PutItem, &put, CALL_TIMEOUT).await.outcome;
    let get = json!({ "TableName": name, "Key": key, "ConsistentRead": true });
    let mut is_absent_everywhere = !has_failed(&written);
    for region in &cluster.regions {
        let readers = clients.of_region(region, CALL_TIMEOUT)?;
        is_absent_everywhere = is_absent_everywhere && lacks_item(&readers, &get).await;
    }
    let delete = json!({ "TableName": name, "Key": key });
    call_while(ingress, Operation::DeleteItem, &delete, has_failed).await;
    let regions = Vec::from_iter(cluster.regions.iter().map(|it| it.name.as_str())).join(", ");
    ensure!(
        !is_absent_everywhere,
        "{} leads to another store: it acknowledged a write that is in none of {regions}; correct --via",
        clients.routers.describe()
    );
    Ok(())
}

/// Whether the first endpoint that responds to a GetItem finds no item.
async fn lacks_item(endpoints: &[Client], get: &Value) -> bool {
    for client in endpoints {
        if let Outcome::Ok(response) = client.call(Operation::GetItem, get).await {
            return response["Item"].is_null();
        }
    }
    false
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

/// Repeats a call, at most [`ATTEMPTS`] times, while its outcome is transient.
async fn call_while(
    client: &Client,
    operation: Operation,
    body: &Value,
    is_transient: impl Fn(&Outcome) -> bool,
) -> Outcome {
    for _ in 1..ATTEMPTS {
        let outcome = client.call_within(operation, body, CALL_TIMEOUT).await.outcome;
        if !is_transient(&outcome) {
            return outcome;
        }
        tokio::time::sleep(BACKOFF).await;
    }
    client.call_within(operation, body, CALL_TIMEOUT).await.outcome
}

/// Whether a region has the table.
enum Presence<'a> {
    Exists(Replica<'a>),
    Absent(Replica<'a>),
    /// No endpoint has responded. Contains the last error.
    Unknown(String),
}

/// Refuses a table of an application.
async fn inspect<'a>(
    region: &'a Region,
    clients: &Clients,
    name: &str,
) -> anyhow::Result<Presence<'a>> {
    let scan = json!({ "TableName": name, "Limit": 25 });
    let is_throttled = |outcome: &Outcome| outcome.error_code().is_some_and(is_throttling);
    let mut failure = "it has no endpoint".to_owned();
    for client in clients.of_region(region, CALL_TIMEOUT)? {
        let outcome = call_while(&client, Operation::Scan, &scan, is_throttled).await;
        let replica = Replica { region: &region.name, client };
        match outcome {
            Outcome::Ok(page) => {
                let is_ours = |item: &Value| {
                    (items::key_of(item).is_some() && items::write_of(item).is_some())
                        || item["pk"]["S"].as_str().is_some_and(lag::is_marker)
                };
                ensure!(
                    page["Items"].as_array().into_iter().flatten().all(is_ours),
                    "table {name} contains items that no monitor wrote; choose another --table"
                );
                return Ok(Presence::Exists(replica));
            }
            Outcome::Failed { code, .. } if code == "ResourceNotFoundException" => {
                return Ok(Presence::Absent(replica));
            }
            Outcome::Failed { code, body }
                if is_refusal(&code) || code == "ValidationException" =>
            {
                bail!("cannot read table {name} in {}: {code}: {body}", region.name)
            }
            Outcome::NotSent(reason)
            | Outcome::Failed { code: reason, .. }
            | Outcome::Unknown(reason) => failure = reason,
        }
    }
    Ok(Presence::Unknown(failure))
}
