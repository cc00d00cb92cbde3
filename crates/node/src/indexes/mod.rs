//! Global secondary indexes, which the leaders of the base table's partitions maintain.
//!
//! The entries of an index are the items of a hidden table with its own partitions and groups. For
//! each index, the leader of each base table partition runs an [`updater`], which [`backfill`]s the
//! index and then follows the change log.
//!
//! # Invariants
//!
//! - Only a leader updates an index. Updates that a former leader still sends are harmless
//!   (`meridian_partition::indexes::index_batch`).
//! - An index's change log reader is dropped only when the catalog, which never moves backwards,
//!   has allocated the index's id and no longer contains the index.
//!
//! Tested by `cluster_tests/tables/indexes.rs`.

mod backfill;
mod index_client;
mod reads;
mod runs;
mod updater;

use async_trait::async_trait;
pub use backfill::{PAGE, copy_page};
use index_client::IndexClient;
use meridian_backup::restore::rate_limit::RateLimit;
use meridian_base::TableId;
use meridian_control::region::RegionState;
use meridian_model::GlobalIndex;
use meridian_partition::Consumer;
use meridian_replica::context::NodeContext;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::pipeline::{InternalRequest, TableSettings};
use meridian_replica::tasks::leader_tasks::{LeaderTask, NextTick};
use meridian_replica::tasks::task::Task;
pub use reads::await_writes;
use runs::RunPermits;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use updater::IndexUpdater;

/// The delay before a failed attempt to drop a change log reader is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// What the index updaters of a node share.
pub struct Indexes {
    node: Arc<NodeContext>,
    restore_limit: Option<Arc<RateLimit>>,
    run_permits: RunPermits,
}

impl Indexes {
    pub fn new(node: Arc<NodeContext>, restore_limit: Option<Arc<RateLimit>>) -> Self {
        Indexes { node, restore_limit, run_permits: RunPermits::default() }
    }
}

/// The leader task that runs an updater for each global index of a partition.
pub struct Indexing {
    indexes: Arc<Indexes>,
    hosted: Arc<HostedPartition>,
    /// The term in which the updaters were started.
    term: Option<u64>,
    updaters: BTreeMap<TableId, Task>,
}

impl Indexing {
    pub fn new(indexes: &Arc<Indexes>, hosted: &Arc<HostedPartition>) -> Self {
        let indexes = Arc::clone(indexes);
        let hosted = Arc::clone(hosted);
        Indexing { indexes, hosted, term: None, updaters: BTreeMap::new() }
    }

    /// Starts and stops updaters so that exactly these indexes have one.
    fn reconcile_updaters(&mut self, indexes: Vec<(TableId, GlobalIndex)>) {
        self.updaters.retain(|id, _| indexes.iter().any(|(wanted, _)| wanted == id));
        for (id, index) in indexes {
            self.updaters.entry(id).or_insert_with(|| {
                let node = Arc::clone(&self.indexes.node);
                let hosted = Arc::clone(&self.hosted);
                let restore_limit = self.indexes.restore_limit.clone();
                let run_permits = self.indexes.run_permits.of_index(id);
                let client = IndexClient { node, hosted, id, index, run_permits };
                Task::start(IndexUpdater { client, restore_limit }.run())
            });
        }
    }

    /// Drops the change log readers of deleted indexes. Returns true if none remains.
    async fn drop_consumers(&self, state: &RegionState) -> bool {
        let readers: Vec<Consumer> = self.hosted.replica.marks().cursors.keys().copied().collect();
        let mut all_dropped = true;
        for reader in readers {
            let Consumer::Index(id) = reader else { continue };
            if state.is_table_gone(TableId(id)) {
                all_dropped &= self
                    .hosted
                    .execute_internal(InternalRequest::DropConsumer(reader))
                    .await
                    .is_ok();
            }
        }
        all_dropped
    }
}

#[async_trait]
impl LeaderTask for Indexing {
    /// Indexes are regional.
    fn needs_global_state(&self) -> bool {
        false
    }

    fn name(&self) -> &'static str {
        "indexes"
    }

    async fn tick(&mut self, term: Option<u64>) -> Result<NextTick, String> {
        let state = self.indexes.node.control.region_state();
        let table = state.table_by_id(self.hosted.spec.table);
        let settings = table.map(TableSettings::of).unwrap_or_default();
        // Followers need the settings too, because any replica may become the leader and evaluate writes.
        if *self.hosted.settings.borrow() != settings {
            self.hosted.update_settings(&settings).await;
        }
        if term != self.term {
            self.updaters.clear();
            self.term = term;
        }
        if term.is_none() {
            return Ok(None);
        }
        let mut indexes = settings.indexes;
        let marks = self.hosted.replica.marks();
        indexes.retain(|(id, _)| {
            marks.seal.is_none() || marks.cursors.contains_key(&Consumer::Index(id.0))
        });
        self.reconcile_updaters(indexes);
        Ok((!self.drop_consumers(&state).await).then_some(RETRY_INTERVAL))
    }
}
