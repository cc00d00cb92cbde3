//! Global secondary indexes, which the leaders of the base table's partitions maintain.
//!
//! The entries of an index are the items of a hidden table with its own partitions and groups. For
//! each index, the leader of each base table partition runs an [`updater`], which backfills the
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

mod reads;
mod updater;

use async_trait::async_trait;
use meridian_backup::archive::Archive;
use meridian_backup::restore::rate_limit::RateLimit;
use meridian_base::{PartitionId, TableId};
use meridian_control::feature_level::Feature;
use meridian_control::region::RegionState;
use meridian_model::GlobalIndex;
use meridian_partition::{Consumer, Marks};
use meridian_replica::context::NodeContext;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::pipeline::{Order, TableSettings};
use meridian_replica::tasks::leader_tasks::{LeaderTask, Next};
use meridian_replica::tasks::task::Task;
pub use reads::await_writes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use updater::IndexUpdater;
pub use updater::{PAGE, copy_page};

/// Before an order that failed is given again.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Keeps the global indexes of a partition.
pub struct Indexing {
    node: Arc<NodeContext>,
    restore_limit: Option<Arc<RateLimit>>,
    hosted: Arc<HostedPartition>,
    /// The term in which the feeds were started.
    term: Option<u64>,
    feeds: BTreeMap<TableId, Task>,
}

impl Indexing {
    /// Keeps the global indexes of a partition.
    pub fn new(archive: &Arc<Archive>, hosted: &Arc<HostedPartition>) -> Self {
        let (node, hosted) = (Arc::clone(&archive.node), Arc::clone(hosted));
        let restore_limit = archive.rate_limit.clone();
        Indexing { node, restore_limit, hosted, term: None, feeds: BTreeMap::new() }
    }

    /// Starts and ends feeds.
    fn adjust(&mut self, indexes: Vec<(TableId, GlobalIndex)>) {
        self.feeds.retain(|id, _| indexes.iter().any(|(wanted, _)| wanted == id));
        for (id, index) in indexes {
            self.feeds.entry(id).or_insert_with(|| {
                let (node, hosted) = (Arc::clone(&self.node), Arc::clone(&self.hosted));
                let restore_limit = self.restore_limit.clone();
                Task::start(IndexUpdater { node, restore_limit, hosted, id, index }.run())
            });
        }
    }

    /// Lets go of the change log for indexes that are gone; true when nothing is left to do.
    async fn drop_consumers(&self, state: &RegionState) -> bool {
        let readers: Vec<Consumer> = self.hosted.replica.marks().cursors.keys().copied().collect();
        let mut settled = true;
        for reader in readers {
            let Consumer::Index(id) = reader else { continue };
            if state.is_table_gone(TableId(id)) {
                settled &= self.hosted.order(Order::DropConsumer(reader)).await.is_ok();
            }
        }
        settled
    }

    /// In a partition of a filled index: the sources that the catalog lacks, if any, and the partitions that it has.
    fn removed_sources(&self, marks: &Marks) -> Option<(Vec<PartitionId>, Vec<PartitionId>)> {
        let (catalog, id) = (self.node.catalog(), self.hosted.spec.table);
        let table = catalog.table_by_id(catalog.table_by_id(id)?.index_of?)?;
        let is_filled = table.indexes.iter().any(|it| it.id == id && it.unfilled.is_empty());
        let remaining = BTreeSet::from_iter(table.family());
        let removed =
            Vec::from_iter(marks.fed.keys().copied().filter(|it| !remaining.contains(it)));
        (is_filled && !removed.is_empty()).then(|| (removed, Vec::from_iter(remaining)))
    }

    /// Drops the positions of the base table's removed parents.
    async fn remove_sources(&self) -> Result<(), String> {
        let marks = self.hosted.replica.marks();
        if !self.node.feature_level().allows(Feature::RemovedSources)
            || self.removed_sources(&marks).is_none()
        {
            return Ok(());
        }
        // Only a catalog that is newer than the marks has every source that they name.
        if !self.node.control.confirm_catalog().await {
            return Err("cannot confirm the catalog".to_owned());
        }
        let Some((removed, remaining)) = self.removed_sources(&marks) else { return Ok(()) };
        let order = Order::RemoveSources { removed, remaining };
        self.hosted.order(order).await.map(drop).map_err(|error| error.to_string())
    }
}

#[async_trait]
impl LeaderTask for Indexing {
    fn name(&self) -> &'static str {
        "indexes"
    }

    async fn tick(&mut self, term: Option<u64>) -> Result<Next, String> {
        let state = self.node.control.region_state();
        let table = state.table_by_id(self.hosted.spec.table);
        let settings = table.map(TableSettings::of).unwrap_or_default();
        // Whoever comes to lead evaluates with them.
        if *self.hosted.settings.borrow() != settings {
            self.hosted.update_settings(&settings).await;
        }
        if term != self.term {
            self.feeds.clear();
            self.term = term;
        }
        if term.is_none() {
            return Ok(None);
        }
        let (mut indexes, marks) = (settings.indexes, self.hosted.replica.marks());
        indexes.retain(|(id, _)| {
            marks.seal.is_none() || marks.cursors.contains_key(&Consumer::Index(id.0))
        });
        self.adjust(indexes);
        self.remove_sources().await?;
        Ok((!self.drop_consumers(&state).await).then_some(RETRY_INTERVAL))
    }
}
