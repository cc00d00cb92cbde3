//! Creates the monitor's global table, or adds the replicas that it lacks.
//!
//! # Invariants
//!
//! - Each step follows from the table's description, so that monitors can start concurrently, and one that was stopped
//!   can continue.
//! - The table is changed only while it is active, and one replica is added at a time, as DynamoDB requires.
//!
//! Tested below, and by `tests/operations/drills/test_monitor_balanced.py`.

use std::time::Duration;

use anyhow::bail;
use meridian_client::dynamo::{Client, Operation, Outcome, is_refusal};
use meridian_client::json::list;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::cli::consistency::ConsistencyArgs;
use crate::workload::strong;

/// DynamoDB takes minutes to add a replica.
const CREATION_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// An invalid change may only have raced with that of another monitor, so it is repeated for this long.
const INVALID_TIMEOUT: Duration = Duration::from_secs(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(100);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(5);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);

/// A region that responds, and a client of one of its endpoints.
pub(super) struct Replica<'a> {
    pub(super) region: &'a str,
    pub(super) client: Client,
}

pub(super) struct GlobalTable<'a> {
    pub(super) name: &'a str,
    pub(super) consistency: &'a ConsistencyArgs,
    /// DynamoDB replicates an eventually consistent table through its stream.
    pub(super) needs_stream: bool,
}

#[derive(Debug, PartialEq)]
enum Step {
    Change(Operation, Value),
    Wait,
    Done,
}

impl GlobalTable<'_> {
    /// Returns when every region serves the table. The changes are sent to `home`.
    pub(super) async fn create(
        &self,
        home: &Replica<'_>,
        others: &[Replica<'_>],
    ) -> anyhow::Result<()> {
        let regions: Vec<&str> = others.iter().map(|replica| replica.region).collect();
        let mut progress = Progress::start(self.name);
        self.complete(home, &mut progress, |table| self.next_step(table, &regions)).await?;
        for replica in others {
            let step = |table: &Value| if self.is_served(table) { Step::Done } else { Step::Wait };
            self.complete(replica, &mut progress, step).await?;
        }
        Ok(())
    }

    /// Takes the steps in one region. `next_step` receives the description, which is null if there is no table.
    async fn complete(
        &self,
        replica: &Replica<'_>,
        progress: &mut Progress<'_>,
        next_step: impl Fn(&Value) -> Step,
    ) -> anyhow::Result<()> {
        // A description may not show an accepted change yet.
        let mut accepted = Value::Null;
        let describe = json!({ "TableName": self.name });
        loop {
            let described = call(replica, Operation::DescribeTable, &describe).await;
            let table = match described {
                Outcome::Ok(mut response) if response.is_object() => response["Table"].take(),
                _ if described.error_code() == Some("ResourceNotFoundException") => Value::Null,
                failure => {
                    progress.wait_after(failure, Operation::DescribeTable, replica.region).await?;
                    continue;
                }
            };
            match next_step(&table) {
                Step::Done => return Ok(()),
                Step::Change(operation, body) if body != accepted => {
                    match call(replica, operation, &body).await {
                        Outcome::Ok(_) => accepted = body,
                        failure => progress.wait_after(failure, operation, replica.region).await?,
                    }
                }
                Step::Change(..) | Step::Wait => {
                    progress.invalid_since = None;
                    progress.wait(&state_of(&table, replica.region)).await?;
                }
            }
        }
    }

    fn is_served(&self, table: &Value) -> bool {
        table["TableStatus"] == "ACTIVE"
            && (strong::is_strong(table) || !self.consistency.is_strong())
    }

    /// `others` has the regions other than the one that described the table.
    fn next_step(&self, table: &Value, others: &[&str]) -> Step {
        if table.is_null() {
            return Step::Change(Operation::CreateTable, self.definition());
        }
        if table["TableStatus"] != "ACTIVE" {
            return Step::Wait;
        }
        if !self.is_served(table) {
            let update = strong::conversion(self.name, others, self.consistency.witness.as_deref());
            return Step::Change(Operation::UpdateTable, update);
        }
        for region in others {
            let replicas = list(table, "Replicas");
            let Some(replica) = replicas.iter().find(|it| it["RegionName"] == *region) else {
                let update = json!({
                    "TableName": self.name,
                    "ReplicaUpdates": [{ "Create": { "RegionName": region } }],
                });
                return Step::Change(Operation::UpdateTable, update);
            };
            if replica["ReplicaStatus"] != "ACTIVE" {
                return Step::Wait;
            }
        }
        Step::Done
    }

    fn definition(&self) -> Value {
        let mut create = json!({
            "TableName": self.name,
            "KeySchema": [{ "AttributeName": "pk", "KeyType": "HASH" }],
            "AttributeDefinitions": [{ "AttributeName": "pk", "AttributeType": "S" }],
            "BillingMode": "PAY_PER_REQUEST",
        });
        if self.needs_stream && !self.consistency.is_strong() {
            create["StreamSpecification"] =
                json!({ "StreamEnabled": true, "StreamViewType": "NEW_AND_OLD_IMAGES" });
        }
        create
    }
}

async fn call(replica: &Replica<'_>, operation: Operation, body: &Value) -> Outcome {
    replica.client.call_within(operation, body, CALL_TIMEOUT).await.outcome
}

fn state_of(table: &Value, region: &str) -> String {
    let mut state =
        format!("it is {} in {region}", table["TableStatus"].as_str().unwrap_or("absent"));
    for replica in list(table, "Replicas").iter().filter(|it| it["ReplicaStatus"] != "ACTIVE") {
        state +=
            &format!(", and its replica {} is {}", replica["RegionName"], replica["ReplicaStatus"]);
    }
    state
}

/// Paces the requests, tells the user about a long wait, and ends it.
struct Progress<'a> {
    table: &'a str,
    began: Instant,
    reported: Instant,
    invalid_since: Option<Instant>,
}

impl Progress<'_> {
    fn start(table: &str) -> Progress<'_> {
        let now = Instant::now();
        Progress { table, began: now, reported: now, invalid_since: None }
    }

    /// Fails if repeating the request cannot help.
    async fn wait_after(
        &mut self,
        failure: Outcome,
        operation: Operation,
        region: &str,
    ) -> anyhow::Result<()> {
        let code = failure.error_code().unwrap_or_default().to_owned();
        let state = match failure.checked(operation) {
            Ok(_) => format!("{region} returned no description"),
            Err(error) => format!("{region} returned {error}"),
        };
        if is_refusal(&code) {
            bail!("{state}. Allow the monitor's key to create the table, or create it yourself");
        }
        if matches!(code.as_str(), "ValidationException" | "UnknownOperationException")
            && self.invalid_since.get_or_insert_with(Instant::now).elapsed() >= INVALID_TIMEOUT
        {
            bail!("{state}");
        }
        self.wait(&state).await
    }

    async fn wait(&mut self, state: &str) -> anyhow::Result<()> {
        let elapsed = self.began.elapsed();
        if elapsed >= CREATION_TIMEOUT {
            bail!("after {} minutes, {state}", elapsed.as_secs() / 60);
        }
        if self.reported.elapsed() >= PROGRESS_INTERVAL {
            meridian_client::stderr::line(format!("waiting for table {}: {state}", self.table));
            self.reported = Instant::now();
        }
        sleep((elapsed / 10).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_are_added_one_at_a_time_to_an_active_table() {
        let consistency = ConsistencyArgs::default();
        let table = GlobalTable { name: "t", consistency: &consistency, needs_stream: true };
        let step = |status: &str, replicas: &[&str]| {
            let replica = |(region, status)| json!({"RegionName": region, "ReplicaStatus": status});
            let replicas: Value = ["b", "c"].iter().zip(replicas).map(replica).collect();
            table.next_step(&json!({"TableStatus": status, "Replicas": replicas}), &["b", "c"])
        };
        let added = |step: Step| match step {
            Step::Change(_, body) => body["ReplicaUpdates"][0]["Create"]["RegionName"].clone(),
            Step::Wait | Step::Done => Value::Null,
        };
        let Step::Change(Operation::CreateTable, create) = table.next_step(&Value::Null, &[])
        else {
            panic!("no table is created");
        };
        assert_eq!(create["StreamSpecification"]["StreamViewType"], "NEW_AND_OLD_IMAGES");
        assert_eq!(step("CREATING", &[]), Step::Wait);
        assert_eq!(added(step("ACTIVE", &[])), "b");
        assert_eq!(step("ACTIVE", &["CREATING"]), Step::Wait);
        assert_eq!(step("UPDATING", &["ACTIVE"]), Step::Wait);
        assert_eq!(added(step("ACTIVE", &["ACTIVE"])), "c");
        assert_eq!(step("ACTIVE", &["ACTIVE", "ACTIVE"]), Step::Done);
    }
}
