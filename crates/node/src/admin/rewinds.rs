//! Gives rewinds access to the authorization checks and to replication, on which the crate `backup` cannot depend.

use crate::auth::bulk_puts::check_caller;
use crate::node::Node;
use async_trait::async_trait;
use meridian_api::check_rewind;
use meridian_backup::jobs::JobError;
use meridian_backup::jobs::rewind::Host;
use meridian_base::PartitionId;
use meridian_control::region::{BulkCaller, TableRecord};
use meridian_partition::{ConflictRecord, MissedWrite};
use meridian_replica::messages::regions::Findings;
use meridian_replication::watch::holders;
use meridian_runtime as rt;
use std::time::Duration;

/// How long a partition that was asleep may take to elect a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[async_trait]
impl Host for Node {
    async fn authorize_rewind(&self, table: &str, caller: &BulkCaller) -> Result<(), JobError> {
        let region = &self.context.options.region;
        let checked =
            check_caller(self, caller, |key| check_rewind(self, region, table, caller, key)).await;
        checked.map_err(|mut stop| {
            if let JobError::Failed(failure) = &mut stop {
                failure.message += "; a rewind needs Scan, GetItem, PutItem and DeleteItem on the table, \
                                    without conditions on keys or attributes";
            }
            stop
        })
    }

    async fn await_earlier_writes(&self, table: &TableRecord) -> Option<u64> {
        self.replication.await_earlier_writes(table).await
    }

    async fn missed_writes(&self, partition: PartitionId) -> Result<Vec<MissedWrite>, JobError> {
        let records = findings(self, partition, Findings::Missed).await?;
        records
            .iter()
            .map(|bytes| MissedWrite::decode(bytes).map_err(JobError::transient))
            .collect()
    }

    async fn conflicts(&self, partition: PartitionId) -> Result<Vec<ConflictRecord>, JobError> {
        let records = findings(self, partition, Findings::Conflicts).await?;
        records
            .iter()
            .map(|bytes| ConflictRecord::decode(bytes).map_err(JobError::transient))
            .collect()
    }
}

async fn findings(
    node: &Node,
    partition: PartitionId,
    kind: Findings,
) -> Result<Vec<Vec<u8>>, JobError> {
    let catalog = node.context.catalog();
    let Some(record) = catalog.partition(partition) else { return Ok(Vec::new()) };
    let deadline = rt::now() + ELECTION_TIMEOUT;
    loop {
        let holders = holders(&node.replication, record);
        match node.replication.findings(partition, &holders, kind).await {
            Err(_) if rt::now() < deadline => rt::sleep(RETRY_INTERVAL).await,
            outcome => return outcome.map_err(|error| JobError::Transient(error.to_string())),
        }
    }
}
