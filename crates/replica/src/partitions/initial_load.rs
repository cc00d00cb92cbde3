//! Keeps a lagging replica from serving a table or global index that was filled before it began to serve.
//!
//! A backfill, restore or import ends when a quorum has its items. The catalog of a node can learn of that before the
//! node's replica has them. An eventually consistent read would then lack items that no client has just written.
//!
//! # Invariants
//!
//! - Until a replica has caught up once after its table began to serve, it catches up before each read.
//!
//! Tested by `cluster_tests/tables/reads.rs`, and by the property `complete-replicas` of the cluster simulation.

use crate::partitions::hosting::HostedPartition;
use crate::refused::Refused;
use meridian_control::region::{Catalog, TableRecord};
use meridian_control::table::{IndexStatus, TableStatus};
use meridian_runtime as rt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;

/// After this time, a read tries another replica.
const READ_TIMEOUT: Duration = Duration::from_millis(500);
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

fn is_loading(catalog: &Catalog, table: &TableRecord) -> bool {
    let Some(base) = catalog.state().base_table(table) else { return false };
    base.is_being_filled()
        || catalog.state().is_incomplete(base)
        || base.indexes.iter().any(|it| it.id == table.id && it.status == IndexStatus::Creating)
}

impl HostedPartition {
    /// Must be called before a replica of a regional group is made available. `table` is the record that opened it.
    pub fn follow_initial_load(
        self: &Arc<Self>,
        table: &TableRecord,
        catalog: watch::Receiver<Arc<Catalog>>,
    ) {
        let has_missed_creation = table.status != TableStatus::Creating
            && self.replica.header().applied.is_none()
            && self.replica.marks().birth.is_none();
        if has_missed_creation || is_loading(&catalog.borrow(), table) {
            self.may_lack_initial_load.store(true, Relaxed);
            rt::spawn(confirm(Arc::downgrade(self), catalog));
        }
    }

    /// Must precede an eventually consistent read.
    pub(crate) async fn refresh_for_read(&self) -> Result<(), Refused> {
        if self.may_lack_initial_load.load(Relaxed) {
            return self.group.catch_up(READ_TIMEOUT).await.ok_or(Refused::Retry);
        }
        self.group.refresh_for_read().await;
        Ok(())
    }
}

/// Ends when the replica has caught up or is closed.
async fn confirm(
    hosted: Weak<HostedPartition>,
    mut catalog: watch::Receiver<Arc<Catalog>>,
) -> Option<()> {
    let table = hosted.upgrade()?.spec.table;
    let is_over = |catalog: &Arc<Catalog>| {
        hosted.strong_count() == 0
            || catalog.table_by_id(table).is_none_or(|table| !is_loading(catalog, table))
    };
    catalog.wait_for(is_over).await.map(drop).ok()?;
    loop {
        let group = hosted.upgrade()?.group.clone();
        if group.catch_up(CONFIRM_TIMEOUT).await.is_some() {
            hosted.upgrade()?.may_lack_initial_load.store(false, Relaxed);
            return Some(());
        }
        drop(group);
        rt::sleep(RETRY_INTERVAL).await;
    }
}
