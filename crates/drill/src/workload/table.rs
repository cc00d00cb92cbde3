//! The drill's table: made through the API, global in every region that takes part.
//!
//! # Invariants
//!
//! - Everything goes through DynamoDB's own operations; a request that may be too early is repeated
//!   until a deadline.
//!
//! Tested by `rehearsal.rs` on a cluster in memory.

use std::time::Duration;

use anyhow::Context as _;
use meridian_client::cluster_file::Cluster;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::cli::consistency::ConsistencyArgs;
use crate::workload::load::eventually;
use crate::workload::strong::{self, is_strong};
use meridian_client::dynamo::{Client, Operation, Outcome, error_message, is_refusal};
use meridian_client::json::{list, text};

/// Longest wait for each change of the table to be done.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Longest wait for one answer about the table.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Makes the table, with so many global indexes, in the `home` region and global in the others;
/// returns when every region serves it.
pub async fn prepare(
    cluster: &Cluster,
    home: &str,
    table: &str,
    indexes: u8,
    consistency: &ConsistencyArgs,
) -> anyhow::Result<()> {
    let client = client_of(cluster, home)?;
    let mut create = json!({
        "TableName": table,
        "KeySchema": [{ "AttributeName": "pk", "KeyType": "HASH" }],
        "AttributeDefinitions": [{ "AttributeName": "pk", "AttributeType": "S" }],
        "BillingMode": "PAY_PER_REQUEST",
    });
    if indexes > 0 {
        create["AttributeDefinitions"] = json!([
            { "AttributeName": "pk", "AttributeType": "S" },
            { "AttributeName": "v", "AttributeType": "S" },
        ]);
        let all = indexes_of_drill();
        create["GlobalSecondaryIndexes"] = all.into_iter().take(indexes.into()).collect();
    }
    create_table(&client, &create).await?;
    if consistency.is_strong() {
        let others: Vec<&str> = cluster.others(home).iter().map(|one| one.name.as_str()).collect();
        let update = strong::conversion(table, &others, consistency.witness.as_deref());
        let is_converted = |description: &Value| is_active(description) && is_strong(description);
        change(&client, Operation::UpdateTable, &update, is_converted).await?;
        for region in cluster.others(home) {
            await_table(&client_of(cluster, &region.name)?, table, is_converted).await?;
        }
        return Ok(());
    }
    for region in cluster.others(home) {
        add_replica(cluster, home, table, &region.name).await?;
    }
    Ok(())
}

/// Returns when `region` serves the table.
pub async fn add_replica(
    cluster: &Cluster,
    home: &str,
    table: &str,
    region: &str,
) -> anyhow::Result<()> {
    let update = json!({
        "TableName": table,
        "ReplicaUpdates": [{ "Create": { "RegionName": region } }],
    });
    change(&client_of(cluster, home)?, Operation::UpdateTable, &update, |description| {
        is_active(description) && replica_is_active(description, region)
    })
    .await?;
    await_table(&client_of(cluster, region)?, table, is_active).await
}

/// Both are keyed by what every write changes.
fn indexes_of_drill() -> [Value; 2] {
    let value = json!({ "AttributeName": "v", "KeyType": "HASH" });
    let key = json!({ "AttributeName": "pk", "KeyType": "RANGE" });
    [
        json!({
            "IndexName": "by-value",
            "KeySchema": [value],
            "Projection": { "ProjectionType": "ALL" },
        }),
        json!({
            "IndexName": "by-value-and-key",
            "KeySchema": [value, key],
            "Projection": { "ProjectionType": "KEYS_ONLY" },
        }),
    ]
}

/// Makes a table unless it is there, and waits until it is active.
pub async fn create_table(client: &Client, create: &Value) -> anyhow::Result<()> {
    change(client, Operation::CreateTable, create, is_active).await
}

/// A client for the first node of a region, with a long timeout.
pub fn client_of(cluster: &Cluster, region: &str) -> anyhow::Result<Client> {
    let url = cluster.region(region)?.endpoints.first().context("the region has no endpoint")?;
    Client::with_timeout(url, ANSWER_TIMEOUT)
}

/// Asks for a change until it is accepted, or already so, and waits until it is done.
async fn change(
    client: &Client,
    operation: Operation,
    body: &Value,
    done: impl Fn(&Value) -> bool,
) -> anyhow::Result<()> {
    let table = body["TableName"].as_str().unwrap_or_default().to_owned();
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    let name = operation.name();
    loop {
        match client.call(operation, body).await {
            Outcome::Ok(_) => break,
            Outcome::Failed { code, .. } if is_there_already(operation, &code) => break,
            Outcome::Failed { code, body } if is_refusal(&code) || Instant::now() >= deadline => {
                anyhow::bail!("{name} of {table}: {code}: {body}")
            }
            Outcome::NotSent(error) if Instant::now() >= deadline => {
                anyhow::bail!("{name} of {table}: NotSent: {error:?}")
            }
            Outcome::Unknown(why) if Instant::now() >= deadline => {
                anyhow::bail!("{name} of {table}: {why}")
            }
            Outcome::Failed { code, body } if code == "ValidationException" => {
                // A repeated request for a replica that is there is refused like this.
                let described = describe(client, &table).await;
                anyhow::ensure!(
                    described.is_some_and(|description| done(&description)),
                    "{name} of {table}: {code}: {body}"
                );
                return Ok(());
            }
            Outcome::NotSent(_) | Outcome::Failed { .. } | Outcome::Unknown(_) => {
                tokio::time::sleep(POLL_INTERVAL).await
            }
        }
    }
    await_table(client, &table, done).await
}

fn is_there_already(operation: Operation, code: &str) -> bool {
    operation == Operation::CreateTable && code == "ResourceInUseException"
}

pub async fn describe(client: &Client, table: &str) -> Option<Value> {
    match client.call(Operation::DescribeTable, &json!({ "TableName": table })).await {
        Outcome::Ok(answer) => answer.get("Table").cloned(),
        Outcome::NotSent(_) | Outcome::Failed { .. } | Outcome::Unknown(_) => None,
    }
}

async fn await_table(
    client: &Client,
    table: &str,
    done: impl Fn(&Value) -> bool,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    let mut last = None;
    while Instant::now() < deadline {
        last = describe(client, table).await.or(last);
        if last.as_ref().is_some_and(&done) {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    anyhow::bail!("table {table} did not become ready: {}", last.unwrap_or(Value::Null))
}

/// Deletes a table in every region that has it, with its backups, and waits until it is gone.
pub async fn delete(cluster: &Cluster, table: &str) -> anyhow::Result<()> {
    let name = json!({ "TableName": table });
    for region in &cluster.regions {
        let client = client_of(cluster, &region.name)?;
        forget_history(&client, table).await;
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        loop {
            // A strong table must become regional first. If this request fails, so does the next one.
            if let Some(description) = describe(&client, table).await.filter(is_strong) {
                let regions =
                    |member| list(&description, member).iter().map(|one| text(one, "RegionName"));
                let replicas: Vec<&str> = regions("Replicas").collect();
                let update =
                    strong::reversal(table, &replicas, regions("GlobalTableWitnesses").next());
                client.call(Operation::UpdateTable, &update).await;
            }
            match client.call(Operation::DeleteTable, &name).await {
                Outcome::Failed { code, .. } if code == "ResourceNotFoundException" => break,
                Outcome::Failed { code, body } if is_refusal(&code) => {
                    anyhow::bail!("{code}: {body}")
                }
                Outcome::Failed { code, body } if Instant::now() >= deadline => {
                    let message = error_message(&body).unwrap_or(&code);
                    anyhow::bail!("{} still has it: {message}", region.name)
                }
                last if Instant::now() >= deadline => {
                    anyhow::bail!("{} still has it: {last:?}", region.name)
                }
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }
    Ok(())
}

/// Deleting a table with recovery on would leave a backup. Most drill tables have neither, so errors mean nothing.
async fn forget_history(client: &Client, table: &str) {
    if let Outcome::Ok(listed) =
        client.call(Operation::ListBackups, &json!({ "TableName": table })).await
    {
        for backup in listed["BackupSummaries"].as_array().into_iter().flatten() {
            client
                .call(Operation::DeleteBackup, &json!({ "BackupArn": backup["BackupArn"] }))
                .await;
        }
    }
    let off = json!({ "TableName": table, "PointInTimeRecoverySpecification": { "PointInTimeRecoveryEnabled": false } });
    client.call(Operation::UpdateContinuousBackups, &off).await;
}

/// Waits until a table is ACTIVE.
pub async fn await_active(client: &Client, table: &str, timeout: Duration) -> anyhow::Result<()> {
    let active = async || describe(client, table).await.as_ref().is_some_and(is_active);
    anyhow::ensure!(eventually(timeout, active).await, "{table} was not ACTIVE in {timeout:?}");
    Ok(())
}

fn is_active(description: &Value) -> bool {
    description["TableStatus"] == "ACTIVE"
}

fn replica_is_active(description: &Value, region: &str) -> bool {
    let replicas = description["Replicas"].as_array();
    replicas
        .into_iter()
        .flatten()
        .any(|replica| replica["RegionName"] == region && replica["ReplicaStatus"] == "ACTIVE")
}
