//! Keeps a lagging replica from serving a table or global index that was filled before it began to serve.
//!
//! A backfill, restore or import ends when a quorum has its items. The catalog of a node can learn of that before the
//! node's replica has them. An eventually consistent read would then lack items that no client has just written.
//!
//! # Invariants
//!
//! - Until a replica has caught up once after its table began to serve, it catches up before each read, and does
//!   not sleep.
//! - A [`load_marker`] keeps that true across restarts and splits. A replica of a table
//!   that had no initial load gets none, so it needs no quorum after a restart.
//!
//! Tested by `cluster_tests/tables/reads.rs`, and by the property `complete-replicas` of the cluster simulation.

use crate::partitions::hosting::HostedPartition;
use crate::refused::Refused;
use meridian_control::region::{Catalog, TableRecord};
use meridian_control::table::{IndexStatus, TableStatus};
use meridian_partition::{PartitionError, PartitionReplica, load_marker};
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

/// The state of a table's initial load, according to the catalog.
#[derive(Clone, Copy)]
pub enum InitialLoad {
    /// The table began to serve empty.
    Absent,
    Running,
    /// The load has ended, if there was one.
    Ended,
}

impl InitialLoad {
    pub fn of(catalog: &Catalog, table: &TableRecord) -> Self {
        let is_imported = || catalog.state().jobs().imports.values().any(|it| it.table == table.id);
        if is_loading(catalog, table) {
            InitialLoad::Running
        } else if table.index_of.is_some()
            || table.restore.is_some()
            || table.global.is_some()
            || is_imported()
        {
            InitialLoad::Ended
        } else {
            InitialLoad::Absent
        }
    }

    /// Returns whether a replica may lack the load, and stores that. It may block, and must
    /// be called before the replica is rebuilt or its group is opened.
    pub fn check(self, replica: &PartitionReplica) -> Result<bool, PartitionError> {
        let engine = replica.engine().as_ref();
        let partition = replica.spec().partition;
        if load_marker::exists(engine, partition)? {
            return Ok(true);
        }
        let may_lack = match self {
            InitialLoad::Absent => false,
            InitialLoad::Running => true,
            InitialLoad::Ended => replica.applied().is_none(),
        };
        if may_lack {
            load_marker::store(engine, partition)?;
        }
        Ok(may_lack)
    }
}

impl HostedPartition {
    /// Must be called before a replica of a regional group is made available. `table` is the record that opened it,
    /// and `may_lack` the result of [`InitialLoad::check`].
    pub fn follow_initial_load(
        self: &Arc<Self>,
        table: &TableRecord,
        may_lack: bool,
        catalog: watch::Receiver<Arc<Catalog>>,
    ) {
        let has_missed_creation = table.status != TableStatus::Creating
            && self.replica.header().applied.is_none()
            && self.replica.marks().birth.is_none();
        if may_lack || has_missed_creation {
            self.may_lack_initial_load.store(true, Relaxed);
            rt::spawn(confirm(Arc::downgrade(self), catalog));
        }
    }

    /// Whether the replica may lack its table's initial items. Such a replica must not sleep, because a sleeping
    /// replica serves reads without catching up.
    pub fn may_lack_initial_load(&self) -> bool {
        self.may_lack_initial_load.load(Relaxed)
    }

    /// Catches up with the leader if the replica may lack its initial load. Call it before an eventually consistent
    /// read.
    pub(crate) async fn refresh_for_read(&self) -> Result<(), Refused> {
        if self.may_lack_initial_load() {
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
    let (table, partition) = hosted.upgrade().map(|it| (it.spec.table, it.spec.partition))?;
    let is_over = |catalog: &Arc<Catalog>| {
        hosted.strong_count() == 0
            || catalog.table_by_id(table).is_none_or(|table| !is_loading(catalog, table))
    };
    catalog.wait_for(is_over).await.map(drop).ok()?;
    loop {
        let group = hosted.upgrade()?.group.clone();
        if group.catch_up(CONFIRM_TIMEOUT).await.is_some() {
            let engine = Arc::clone(&hosted.upgrade()?.engine);
            match rt::blocking(move || load_marker::remove(engine.as_ref(), partition)).await {
                Ok(()) => {
                    hosted.upgrade()?.may_lack_initial_load.store(false, Relaxed);
                    return Some(());
                }
                Err(error) => {
                    tracing::debug!(%partition, %error, "cannot remove a load marker; retrying")
                }
            }
        }
        drop(group);
        rt::sleep(RETRY_INTERVAL).await;
    }
}
