//! Creates and deletes the drill's table, which has a replica in every participating region.
//!
//! # Invariants
//!
//! - Everything goes through DynamoDB's own operations; a request that may be too early is repeated
//!   until a deadline.
//!
//! Tested by `rehearsal.rs` on a cluster in memory.

use std::fmt;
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
/// The timeout of one request about the table.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The cluster has refused the access key for a table, and the table was not created.
#[derive(Debug)]
pub struct KeyRefused {
    pub table: String,
    /// The error code, and the cluster's message if it gave one.
    reason: String,
}

impl KeyRefused {
    fn new(table: &str, code: &str, body: &Value) -> KeyRefused {
        let reason = error_message(body)
            .map_or_else(|| code.to_owned(), |message| format!("{code}: {message}"));
        KeyRefused { table: table.to_owned(), reason }
    }
}

impl fmt::Display for KeyRefused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the cluster requires an access key that may manage the table {} ({}).\n\
             Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY to such a key. This command creates one:\n  \
             meridian key create owner --tables '*' --manage-tables",
            self.table, self.reason
        )
    }
}

impl std::error::Error for KeyRefused {}

/// Fails with [`KeyRefused`] unless the access key may describe and delete `table`. The table must not exist, so that
/// the requests change nothing. The permission to create it cannot be tested in this way.
pub async fn check_key(cluster: &Cluster, table: &str) -> anyhow::Result<()> {
    let region = cluster.regions.first().context("the cluster has no region")?;
    let client = client_of(cluster, &region.name)?;
    let name = json!({ "TableName": table });
    for operation in [Operation::DescribeTable, Operation::DeleteTable] {
        if let Outcome::Failed { code, body } = client.call(operation, &name).await
            && is_refusal(&code)
        {
            return Err(KeyRefused::new(table, &code, &body).into());
        }
    }
    Ok(())
}

/// Creates the table with `indexes` global indexes in the `home` region, and adds replicas in the other regions.
/// Returns when every region serves the table.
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
        let others: Vec<&str> =
            cluster.others(home).iter().map(|region| region.name.as_str()).collect();
        let update = strong::conversion(table, &others, consistency.witness.as_deref());
        let is_converted = |description: &Value| is_active(description) && is_strong(description);
        apply_change(&client, Operation::UpdateTable, &update, is_converted).await?;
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
    apply_change(&client_of(cluster, home)?, Operation::UpdateTable, &update, |description| {
        is_active(description) && replica_is_active(description, region)
    })
    .await?;
    await_table(&client_of(cluster, region)?, table, is_active).await
}

/// The partition key of both indexes is `v`, which every write changes.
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

/// Creates a table unless it exists, and waits until it is active.
pub async fn create_table(client: &Client, create: &Value) -> anyhow::Result<()> {
    apply_change(client, Operation::CreateTable, create, is_active).await
}

/// A client for the first node of a region, with a long timeout.
pub fn client_of(cluster: &Cluster, region: &str) -> anyhow::Result<Client> {
    let url = cluster.region(region)?.endpoints.first().context("the region has no endpoint")?;
    Client::with_timeout(url, RESPONSE_TIMEOUT)
}

/// Repeats a request until it is accepted or has already been applied, and waits until the change is complete.
async fn apply_change(
    client: &Client,
    operation: Operation,
    body: &Value,
    done: impl Fn(&Value) -> bool,
) -> anyhow::Result<()> {
    let table = body["TableName"].as_str().unwrap_or_default().to_owned();
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    let name = operation.name();
    // An earlier attempt may have taken effect.
    let mut is_repeated = false;
    loop {
        match client.call(operation, body).await {
            Outcome::Ok(_) => break,
            Outcome::Failed { code, body }
                if operation == Operation::CreateTable && is_refusal(&code) && !is_repeated =>
            {
                return Err(KeyRefused::new(&table, &code, &body).into());
            }
            Outcome::Failed { code, .. } if already_exists(operation, &code) => break,
            Outcome::Failed { code, body } if is_refusal(&code) || Instant::now() >= deadline => {
                anyhow::bail!("{name} of {table}: {code}: {body}")
            }
            Outcome::NotSent(error) if Instant::now() >= deadline => {
                anyhow::bail!("{name} of {table}: NotSent: {error:?}")
            }
            Outcome::Unknown(reason) if Instant::now() >= deadline => {
                anyhow::bail!("{name} of {table}: {reason}")
            }
            Outcome::Failed { code, body } if code == "ValidationException" => {
                // A repeated request to add an existing replica gets this error.
                let described = describe(client, &table).await;
                anyhow::ensure!(
                    described.is_some_and(|description| done(&description)),
                    "{name} of {table}: {code}: {body}"
                );
                return Ok(());
            }
            Outcome::NotSent(_) | Outcome::Failed { .. } | Outcome::Unknown(_) => {
                is_repeated = true;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
    await_table(client, &table, done).await
}

fn already_exists(operation: Operation, code: &str) -> bool {
    operation == Operation::CreateTable && code == "ResourceInUseException"
}

pub async fn describe(client: &Client, table: &str) -> Option<Value> {
    match client.call(Operation::DescribeTable, &json!({ "TableName": table })).await {
        Outcome::Ok(response) => response.get("Table").cloned(),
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
        delete_backups(&client, table).await;
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        loop {
            // A strong table must become regional first. If this request fails, so does the next one.
            if let Some(description) = describe(&client, table).await.filter(is_strong) {
                let regions = |member| {
                    list(&description, member).iter().map(|region| text(region, "RegionName"))
                };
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

/// Deletes the table's backups and disables point-in-time recovery, which would otherwise leave a backup when the
/// table is deleted. Most drill tables have neither, so errors are ignored.
async fn delete_backups(client: &Client, table: &str) {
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
