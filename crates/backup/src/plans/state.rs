//! The dependencies of backup plans and of the receipt log.

use crate::archive::Archive;
use crate::restore::restores::Restores;
use async_trait::async_trait;
use meridian_admin::backend::AdminError;
use meridian_archive::Receipt;
use meridian_base::{PartitionId, TableId};
use meridian_control::global::GlobalState;
use meridian_control::region::TableRecord;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// How many writes the clients of this region have sent to a partition's current leader.
pub struct ClientWrites {
    pub table: TableId,
    pub partition: PartitionId,
    pub leader: u64,
    pub count: u64,
}

/// What backup plans need from replication.
#[async_trait]
pub trait Regions: Send + Sync {
    /// Waits until this node has the current global state; false if that cannot be confirmed.
    async fn confirm_global(&self) -> bool;

    /// The current global state, confirmed by a majority of the global group.
    async fn confirmed_state(&self) -> Result<Arc<GlobalState>, AdminError>;

    /// Waits for the writes that other regions have acknowledged. If some are missing, returns the time up to which all
    /// have arrived.
    async fn await_earlier_writes(&self, table: &TableRecord) -> Option<u64>;

    /// The time up to which the writes of `region` have arrived; `None` while more writes from before `until_ms` are expected.
    async fn settled_writes_ms(
        &self,
        table: &TableRecord,
        region: &str,
        until_ms: u64,
    ) -> Option<u64>;

    /// How far each of these archived replicas has the writes of the other regions now.
    async fn receipts(&self, tables: &[&TableRecord]) -> Vec<Receipt>;

    async fn client_writes(&self, tables: RangeInclusive<TableId>) -> Vec<ClientWrites>;
}

pub struct Plans {
    pub archive: Arc<Archive>,
    pub restores: Arc<Restores>,
    pub regions: Box<dyn Regions>,
}
