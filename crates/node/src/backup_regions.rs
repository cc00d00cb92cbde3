//! Adapts replication to the `Regions` trait of backup plans, so that neither crate depends on the other.

use async_trait::async_trait;
use meridian_admin::backend::AdminError;
use meridian_archive::Receipt;
use meridian_backup::plans::state::{ClientWrites, Regions};
use meridian_base::TableId;
use meridian_control::global::GlobalState;
use meridian_control::region::TableRecord;
use meridian_replication::context::Replication;
use std::ops::RangeInclusive;
use std::sync::Arc;

pub struct BackupRegions(pub Arc<Replication>);

#[async_trait]
impl Regions for BackupRegions {
    async fn confirm_global(&self) -> bool {
        self.0.confirm_global().await
    }

    async fn confirmed_state(&self) -> Result<Arc<GlobalState>, AdminError> {
        self.0.confirmed_state().await
    }

    async fn await_earlier_writes(&self, table: &TableRecord) -> Option<u64> {
        self.0.await_earlier_writes(table).await
    }

    async fn settled_writes_ms(
        &self,
        table: &TableRecord,
        region: &str,
        until_ms: u64,
    ) -> Option<u64> {
        self.0.settled_writes_ms(table, region, until_ms).await
    }

    async fn receipts(&self, tables: &[&TableRecord]) -> Vec<Receipt> {
        let received = self.0.received_writes(tables).await;
        let receipts = tables.iter().zip(received).map(|(table, received)| Receipt {
            table: table.id,
            archived_since_ms: table.own.recovery.map_or(0, |it| it.since_ms),
            received_ms: received.upto_ms,
            write_epoch: received.write_epoch,
        });
        receipts.collect()
    }

    async fn client_writes(&self, tables: RangeInclusive<TableId>) -> Vec<ClientWrites> {
        let status = self.0.status_of_tables(&self.0.node.options.region, tables).await;
        let writes = status.led.iter().map(|(id, led)| ClientWrites {
            table: led.table(),
            partition: *id,
            leader: led.node,
            count: led.client_writes.unwrap_or(0),
        });
        writes.collect()
    }
}
