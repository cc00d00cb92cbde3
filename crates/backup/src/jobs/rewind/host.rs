//! What a rewind needs from the rest of the node.

use crate::jobs::JobError;
use async_trait::async_trait;
use meridian_base::PartitionId;
use meridian_control::region::{BulkCaller, TableRecord};
use meridian_partition::{ConflictRecord, MissedWrite};

/// Provides authorization and the state of replication, which are implemented outside this crate.
#[async_trait]
pub trait Host: Send + Sync {
    /// Checks a caller against the current access keys and policies.
    async fn authorize_rewind(&self, table: &str, caller: &BulkCaller) -> Result<(), JobError>;

    /// Waits briefly for the writes that other regions have acknowledged, and returns the time up to which all have
    /// arrived. Returns `None` if no other region writes to the table.
    async fn await_earlier_writes(&self, table: &TableRecord) -> Option<u64>;

    async fn missed_writes(&self, partition: PartitionId) -> Result<Vec<MissedWrite>, JobError>;

    async fn conflicts(&self, partition: PartitionId) -> Result<Vec<ConflictRecord>, JobError>;
}
