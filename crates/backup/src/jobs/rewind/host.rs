//! What a rewind needs from the rest of the node.

use crate::jobs::Stop;
use async_trait::async_trait;
use meridian_base::PartitionId;
use meridian_control::region::{BulkCaller, TableRecord};
use meridian_partition::{ConflictRecord, MissedWrite};

/// Access keys and replication, which this crate does not know.
#[async_trait]
pub trait Host: Send + Sync {
    /// Checks a caller against the current access keys and policies.
    async fn authorize_rewind(&self, table: &str, caller: &BulkCaller) -> Result<(), Stop>;

    /// Waits briefly for the writes that other regions have acknowledged, and returns the time up to which all have
    /// arrived. Returns `None` if no other region writes to the table.
    async fn await_earlier_writes(&self, table: &TableRecord) -> Option<u64>;

    async fn missed_writes(&self, partition: PartitionId) -> Result<Vec<MissedWrite>, Stop>;

    async fn conflicts(&self, partition: PartitionId) -> Result<Vec<ConflictRecord>, Stop>;
}
