//! The sample table of a playground, and its light traffic.
//!
//! # Invariants
//!
//! - It writes only the items `sample-001` to `sample-050`, and never starts on a table that has only other items.
//! - The table has no replica and no recovery until the user adds them.
//!
//! Tested by `tests/operations/cluster/test_selection.py`.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, bail, ensure};
use meridian_client::dynamo::{Client, Operation, Outcome};
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The name of the sample table.
pub const TABLE: &str = "orders";
const ID_PREFIX: &str = "sample-";
const ITEMS: usize = 50;
/// The pause after each write and its read.
const INTERVAL: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);
/// The traffic ends when this many writes in a row do not find the table, because the user has then deleted it.
const MISSES_MAX: usize = 10;
const CUSTOMERS: [&str; 7] = ["Amara", "Bruno", "Chen", "Dana", "Elif", "Farid", "Greta"];
const STATES: [&str; 4] = ["placed", "paid", "shipped", "delivered"];

/// Starts and stops the traffic. Its clones control the same traffic.
#[derive(Clone)]
pub struct Sample {
    client: Arc<Client>,
    traffic: Arc<Mutex<Option<JoinHandle<()>>>>,
}

impl Sample {
    /// A sample behind a router that accepts unsigned requests. Nothing is sent yet.
    pub fn new(router: &str) -> anyhow::Result<Sample> {
        let client = Client::with_timeout(router, CALL_TIMEOUT)?.with_access_key(None, "");
        Ok(Sample { client: Arc::new(client), traffic: Arc::default() })
    }

    /// Creates and fills the table if necessary, and starts the traffic unless it is running.
    pub async fn start(&self) -> anyhow::Result<()> {
        if self.is_running() {
            return Ok(());
        }
        self.prepare().await.context("cannot start the sample")?;
        let task = tokio::spawn(send_traffic(Arc::clone(&self.client)));
        let concurrent = self.traffic().replace(task);
        if let Some(task) = concurrent {
            task.abort();
        }
        Ok(())
    }

    /// Stops the traffic, and keeps the table.
    pub fn stop(&self) {
        if let Some(task) = self.traffic().take() {
            task.abort();
        }
    }

    pub fn is_running(&self) -> bool {
        self.traffic().as_ref().is_some_and(|task| !task.is_finished())
    }

    fn traffic(&self) -> MutexGuard<'_, Option<JoinHandle<()>>> {
        self.traffic.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn prepare(&self) -> anyhow::Result<()> {
        let table = json!({"TableName": TABLE});
        let described = self.client.call(Operation::DescribeTable, &table).await;
        if !matches!(described, Outcome::Ok(_)) {
            let definition = json!({
                "TableName": TABLE,
                "BillingMode": "PAY_PER_REQUEST",
                "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
                "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
            });
            self.insist(Operation::CreateTable, &definition).await?;
        }
        let page = self.insist(Operation::Scan, &table).await?;
        let items = page["Items"].as_array().map(Vec::as_slice).unwrap_or_default();
        let is_sample =
            |item: &Value| item["id"]["S"].as_str().is_some_and(|id| id.starts_with(ID_PREFIX));
        if !items.is_empty() {
            ensure!(
                items.iter().any(is_sample),
                "a table named {TABLE} already has your own items; delete it, or use another playground"
            );
            return Ok(());
        }
        for turn in 0..ITEMS {
            self.insist(Operation::PutItem, &json!({"TableName": TABLE, "Item": item(turn)}))
                .await?;
        }
        Ok(())
    }

    /// Repeats an idempotent call while the table or the cluster is still starting.
    async fn insist(&self, operation: Operation, body: &Value) -> anyhow::Result<Value> {
        let deadline = Instant::now() + SETUP_TIMEOUT;
        loop {
            let error = match self.client.call(operation, body).await {
                Outcome::Ok(response) => return Ok(response),
                Outcome::Failed { code, .. } if code == "ResourceInUseException" => {
                    return Ok(Value::Null);
                }
                Outcome::Failed { code, body } if code == "ValidationException" => {
                    bail!("the table {TABLE} exists with another definition: {body}")
                }
                Outcome::Failed { code, body } => format!("{code}: {body}"),
                Outcome::NotSent(reason) | Outcome::Unknown(reason) => reason,
            };
            ensure!(Instant::now() < deadline, "{} of {TABLE} failed: {error}", operation.name());
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

/// The order that a turn writes. Each round moves every order to its next state.
fn item(turn: usize) -> Value {
    let number = turn % ITEMS + 1;
    json!({
        "id": {"S": format!("{ID_PREFIX}{number:03}")},
        "customer": {"S": CUSTOMERS[number % CUSTOMERS.len()]},
        "total": {"N": format!("{}.{:02}", 5 + number * 37 % 190, number * 13 % 100)},
        "state": {"S": STATES[(number + turn / ITEMS) % STATES.len()]},
        "updated": {"S": humantime::format_rfc3339_seconds(SystemTime::now()).to_string()},
    })
}

/// Failures are expected, because the user takes regions down.
async fn send_traffic(client: Arc<Client>) {
    let mut turn = ITEMS;
    let mut misses = 0;
    while misses < MISSES_MAX {
        let item = item(turn);
        let read = json!({"TableName": TABLE, "Key": {"id": item["id"]}});
        let write = json!({"TableName": TABLE, "Item": item});
        misses = match client.call(Operation::PutItem, &write).await {
            Outcome::Failed { code, .. } if code == "ResourceNotFoundException" => misses + 1,
            _ => 0,
        };
        client.call(Operation::GetItem, &read).await;
        turn += 1;
        tokio::time::sleep(INTERVAL).await;
    }
}
