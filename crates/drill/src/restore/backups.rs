//! The drill's recovery and backup calls, which use DynamoDB's own operations.
//!
//! # Invariants
//!
//! - A restore is timed from its first request, even if that request is too early and must be repeated.
//!
//! Tested by running the drill.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::context::RestoreContext;
use crate::safety::operator::Operator;
use crate::workload::load::eventually;
use crate::workload::record::{Clock, Key, Nanos};
use crate::workload::table;
use meridian_client::dynamo::{Client, Operation, Outcome};

/// The timeout of one request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// Longest wait for the first base backup of every partition, or for the deletion of a table.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(180);
/// Backoff before repeating a restore request that came too early.
const BACKOFF: Duration = Duration::from_millis(50);

/// What a table is restored to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoreTime {
    /// A second since the Unix epoch.
    Second(u64),
    /// The latest restorable time.
    Latest,
}

/// The times at which a restore was requested, its table became active, and an item was first read.
#[derive(Debug, Clone, Copy)]
pub struct RestoreTimes {
    pub requested: Nanos,
    pub active: Nanos,
    /// The time of the response to the first successful read.
    pub read: Nanos,
}

/// The operations of a table's recovery and backups.
pub struct Backups {
    client: Arc<Client>,
    table: String,
    timeout: Duration,
}

impl Backups {
    /// A client for the drill's table, which calls the first node.
    pub fn of(context: &RestoreContext) -> anyhow::Result<Backups> {
        Backups::new(&context.endpoints()?, &context.table, context.args.recovery_timeout)
    }

    /// A client for any table. `timeout` applies to a restore or a backup.
    pub fn new(endpoints: &[String], table: &str, timeout: Duration) -> anyhow::Result<Backups> {
        let endpoint = endpoints.first().context("the region has no endpoint")?;
        let client = Client::with_timeout(endpoint, RESPONSE_TIMEOUT)?;
        Ok(Backups { client: Arc::new(client), table: table.to_owned(), timeout })
    }

    /// Enables point-in-time recovery, and waits until the table has a restorable time.
    pub async fn enable_recovery(&self) -> anyhow::Result<()> {
        let update = json!({
            "TableName": self.table,
            "PointInTimeRecoverySpecification": { "PointInTimeRecoveryEnabled": true },
        });
        self.client.call_checked(Operation::UpdateContinuousBackups, &update).await?;
        let timeout = self.timeout.max(CHANGE_TIMEOUT);
        let begun = eventually(timeout, async || {
            latest_restorable_time(&self.client, &self.table).await.is_some()
        });
        anyhow::ensure!(begun.await, "there is no restorable time after {timeout:?}");
        Ok(())
    }

    /// Restores to the new table `target`, and reads the item `probe` as soon as that table is active.
    ///
    /// # Errors
    ///
    /// If the request is rejected for any reason other than being too early, or the timeout
    /// expires.
    pub async fn restore(
        &self,
        operator: &Operator,
        clock: Clock,
        target: &str,
        to: RestoreTime,
        probe: Key,
    ) -> anyhow::Result<RestoreTimes> {
        operator.record_table(target)?;
        let mut body = json!({ "SourceTableName": self.table, "TargetTableName": target });
        match to {
            RestoreTime::Second(epoch_s) => body["RestoreDateTime"] = json!(epoch_s),
            RestoreTime::Latest => body["UseLatestRestorableTime"] = json!(true),
        }
        let requested = clock.now();
        let deadline = Instant::now() + self.timeout;
        loop {
            match self.client.call(Operation::RestoreTableToPointInTime, &body).await {
                Outcome::Ok(_) => break,
                Outcome::Failed { code, .. }
                    if code == "InvalidRestoreTimeException" && Instant::now() < deadline =>
                {
                    tokio::time::sleep(BACKOFF).await;
                }
                Outcome::Failed { code, body } => anyhow::bail!("the restore: {code}: {body}"),
                Outcome::NotSent(error) => anyhow::bail!("the restore: NotSent: {error:?}"),
                Outcome::Unknown(reason) => anyhow::bail!("the restore: {reason}"),
            }
        }
        table::await_active(&self.client, target, self.timeout).await?;
        let active = clock.now();
        let key = json!({ "pk": { "S": probe.to_string() } });
        let get = json!({ "TableName": target, "Key": key, "ConsistentRead": true });
        let served =
            async || matches!(self.client.call(Operation::GetItem, &get).await, Outcome::Ok(_));
        let read = eventually(self.timeout, served).await;
        anyhow::ensure!(read, "table {target} is ACTIVE and cannot be read");
        Ok(RestoreTimes { requested, active, read: clock.now() })
    }

    /// Creates an on-demand backup, and returns its ARN when it is AVAILABLE.
    pub async fn back_up(&self, name: &str) -> anyhow::Result<String> {
        let create = json!({ "TableName": self.table, "BackupName": name });
        let response = self.client.call_checked(Operation::CreateBackup, &create).await?;
        let arn =
            response["BackupDetails"]["BackupArn"].as_str().context("the backup has no ARN")?;
        let describe = json!({ "BackupArn": arn });
        let available = eventually(self.timeout, async || {
            match self.client.call(Operation::DescribeBackup, &describe).await {
                Outcome::Ok(response) => {
                    response["BackupDescription"]["BackupDetails"]["BackupStatus"] == "AVAILABLE"
                }
                Outcome::NotSent(_) | Outcome::Failed { .. } | Outcome::Unknown(_) => false,
            }
        });
        anyhow::ensure!(available.await, "backup {arn} was not AVAILABLE in {:?}", self.timeout);
        Ok(arn.to_owned())
    }

    pub async fn delete_backup(&self, arn: &str) -> anyhow::Result<()> {
        self.client
            .call_checked(Operation::DeleteBackup, &json!({ "BackupArn": arn }))
            .await
            .map(drop)
    }

    /// Deletes a restored table, and waits until it is gone.
    pub async fn delete_table(&self, target: &str) -> anyhow::Result<()> {
        let body = json!({ "TableName": target });
        self.client.call_checked(Operation::DeleteTable, &body).await?;
        let gone = async || match self.client.call(Operation::DescribeTable, &body).await {
            Outcome::Failed { code, .. } => code == "ResourceNotFoundException",
            Outcome::Ok(_) | Outcome::NotSent(_) | Outcome::Unknown(_) => false,
        };
        let gone = eventually(CHANGE_TIMEOUT, gone).await;
        anyhow::ensure!(gone, "table {target} was not deleted within {CHANGE_TIMEOUT:?}");
        Ok(())
    }
}

/// A table's latest restorable time in seconds since the Unix epoch, if it has one.
pub async fn latest_restorable_time(client: &Client, table: &str) -> Option<u64> {
    match client.call(Operation::DescribeContinuousBackups, &json!({ "TableName": table })).await {
        Outcome::Ok(response) => latest_of(&response),
        Outcome::NotSent(_) | Outcome::Failed { .. } | Outcome::Unknown(_) => None,
    }
}

fn latest_of(response: &Value) -> Option<u64> {
    let description = &response["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"];
    // The response has seconds, possibly with a fraction.
    let latest =
        description["LatestRestorableDateTime"].as_f64().filter(|seconds| *seconds >= 0.0)?;
    Some(latest as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_second_is_read_where_there_is_one() {
        let response = |shown: Value| json!({ "ContinuousBackupsDescription": { "PointInTimeRecoveryDescription": shown } });
        assert_eq!(latest_of(&response(json!({ "LatestRestorableDateTime": 17 }))), Some(17));
        assert_eq!(latest_of(&response(json!({ "LatestRestorableDateTime": 17.9 }))), Some(17));
        assert_eq!(latest_of(&response(json!({ "PointInTimeRecoveryStatus": "ENABLED" }))), None);
    }
}
