//! Sends the entries of one table partition to the partitions of a global index.

use meridian_base::{Position, TableId};
use meridian_model::GlobalIndex;
use meridian_partition::{IndexBatch, IndexEntry};
use meridian_replica::context::NodeContext;
use meridian_replica::messages::items::ItemRequest;
use meridian_replica::partitions::hosting::HostedPartition;
use std::sync::Arc;
use tokio::sync::Semaphore;

pub struct IndexClient {
    pub node: Arc<NodeContext>,
    /// The source partition in the base table.
    pub hosted: Arc<HostedPartition>,
    /// The hidden table that stores the index's entries.
    pub id: TableId,
    pub index: GlobalIndex,
    /// One for each [run](super::runs) of the index that this node may hold.
    pub run_permits: Arc<Semaphore>,
}

impl IndexClient {
    /// Sends entries of the backfill.
    pub async fn send_copies(&self, entries: Vec<IndexEntry>) -> Result<(), String> {
        self.send(entries, Position(0), true).await
    }

    /// Sends the entries of the changes up to a position.
    pub async fn send_changes(
        &self,
        entries: Vec<IndexEntry>,
        upto: Position,
    ) -> Result<(), String> {
        self.send(entries, upto, false).await
    }

    /// Sends each entry to the index partition that owns its key.
    async fn send(
        &self,
        entries: Vec<IndexEntry>,
        upto: Position,
        is_backfill: bool,
    ) -> Result<(), String> {
        let source = self.hosted.spec.partition;
        let batch =
            |entries| ItemRequest::IndexBatch(IndexBatch { source, upto, is_backfill, entries });
        let sent = self.node.items.scatter(self.id, entries, entry_key, batch).await;
        sent.map(drop).map_err(|e| e.to_string())
    }
}

fn entry_key(entry: &IndexEntry) -> &[u8] {
    &entry.key
}
