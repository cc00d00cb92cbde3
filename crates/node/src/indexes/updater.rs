//! Updates one global index from one partition of its base table.
//!
//! # Invariants
//!
//! - The index's reader pins the change log before the view for the backfill is opened.
//! - The cursor passes a change only once every partition of the index has accepted it.

use futures_util::future::try_join_all;
use meridian_backup::restore::rate_limit::RateLimit;
use meridian_base::{Position, TableId};
use meridian_control::region::Command;
use meridian_model::GlobalIndex;
use meridian_partition::{
    Consumer, IndexBatch, IndexEntry, PartitionSpec, ReadLimits, entries_of_change,
    entry_of_stored, layout,
};
use meridian_replica::admission::Chunk;
use meridian_replica::context::NodeContext;
use meridian_replica::messages::items::ItemRequest;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::pipeline::Order;
use meridian_replica::tasks::attempts::Retries;
use meridian_runtime as rt;
use meridian_storage::{Control, Range, View};
use std::convert::Infallible;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// How much of the change log, or of the items, is sent at a time.
const READ: ReadLimits = ReadLimits { records: 512, bytes: 512 * 1024 };
/// The largest page of a backfill.
pub const PAGE: Chunk = Chunk { items: READ.records, bytes: READ.bytes };
/// Initial and maximum backoff after a failure.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// Interval between saves of the cursor. A new leader resends what was applied since the last save.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// Least time between two feeds: under a steady flow one carries several changes.
const BATCH_INTERVAL_MIN: Duration = Duration::from_millis(10);

/// What a feed is made of.
pub struct IndexUpdater {
    pub node: Arc<NodeContext>,
    /// It applies to the backfill of a table that is loaded in bulk.
    pub restore_limit: Option<Arc<RateLimit>>,
    /// The partition that it sends.
    pub hosted: Arc<HostedPartition>,
    /// The table that keeps the index's entries.
    pub id: TableId,
    pub index: GlobalIndex,
}

impl IndexUpdater {
    /// Runs until it is dropped.
    pub async fn run(self) {
        let report = self.hosted.tasks.begin("index", &self.index.name);
        let mut retries = Retries::new(report, BACKOFF_MIN, BACKOFF_MAX);
        loop {
            let Err(why) = retries.attempt(self.attempt()).await;
            tracing::debug!(partition = %self.hosted.spec.partition, index = self.index.name, %why,
                "index update failed; retrying");
            retries.wait().await;
        }
    }

    async fn attempt(&self) -> Result<Infallible, String> {
        if self.hosted.replica.marks().seal.is_some() && self.hosted.cursor(self.reader()).is_none()
        {
            return std::future::pending().await;
        }
        self.hosted.ensure_consumer(self.reader()).await.map_err(|e| e.to_string())?;
        let cursor = self.node.await_parent(&self.hosted, self.reader()).await?;
        if !self.is_filled() {
            self.fill(cursor).await?;
        } else if rt::is_planted(rt::Planted::SkippedIndexUpdate) {
            return self.follow(self.hosted.replica.end()).await;
        }
        self.follow(cursor).await
    }

    fn reader(&self) -> Consumer {
        Consumer::Index(self.id.0)
    }

    fn is_filled(&self) -> bool {
        let state = self.node.control.region_state();
        let table = state.table_by_id(self.hosted.spec.table);
        let record = table.and_then(|t| t.indexes.iter().find(|index| index.id == self.id));
        record.is_none_or(|record| !record.unfilled.contains(&self.hosted.spec.partition))
    }

    fn is_being_loaded(&self) -> bool {
        let state = self.node.control.region_state();
        let table = state.table_by_id(self.hosted.spec.table);
        table.is_some_and(|table| table.is_bulk_loaded() && table.is_being_restored())
    }

    /// Copies what the partition holds, and tells every partition of the index that this was all.
    async fn fill(&self, begun: Position) -> Result<(), String> {
        let mut view = self.hosted.engine.view().map_err(|e| e.to_string())?;
        let (spec, index) = (self.hosted.spec.clone(), self.index.clone());
        let (spec, index) = (Arc::new(spec), Arc::new(index));
        let mut from = Some(None);
        while let Some(after) = from.take() {
            let (spec, index) = (Arc::clone(&spec), Arc::clone(&index));
            let _permit = self.hosted.admission.background(spec.table).await;
            let chunk = self.hosted.admission.chunk(PAGE);
            let priority = self.hosted.admission.scan_priority();
            let (back, page) = rt::blocking_at(priority, move || {
                let page = copy_page(view.as_ref(), &spec, &index, after, chunk);
                (view, page)
            })
            .await;
            view = back;
            let (entries, next) = page?;
            if let Some(limit) = self.restore_limit.as_ref().filter(|_| self.is_being_loaded()) {
                limit.write(entries.iter().map(|entry| entry.bytes).sum()).await;
            }
            self.send(entries, Position(0), true).await?;
            from = next.map(Some);
        }
        let all: Vec<_> = self.node.catalog().partitions_of(self.id).cloned().collect();
        if all.is_empty() {
            return Err("the index has no partitions yet".to_owned());
        }
        let source = self.hosted.spec.partition;
        let done = IndexBatch { source, upto: begun, copy: false, entries: Vec::new() };
        let done = ItemRequest::IndexBatch(done);
        let sent = all.iter().map(|one| self.node.items.at_partition(self.id, one.id, &done));
        try_join_all(sent).await.map_err(|e| e.to_string())?;
        let filled = Command::IndexFilled { index: self.id, partition: source };
        match self.node.control.region(&filled).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(refusal)) => Err(refusal.to_string()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Follows the change log.
    async fn follow(&self, mut cursor: Position) -> Result<Infallible, String> {
        let mut position = self.hosted.position();
        let (mut saved, mut save_at) = (cursor, rt::now() + SAVE_INTERVAL);
        loop {
            let end = *position.borrow_and_update();
            if saved < cursor && rt::now() >= save_at {
                let order = Order::Cursor(self.reader(), cursor);
                self.hosted.order(order).await.map_err(|e| e.to_string())?;
                (saved, save_at) = (cursor, rt::now() + SAVE_INTERVAL);
            }
            self.hosted.indexed.send_modify(|indexed| {
                indexed.insert(self.id, cursor);
            });
            let (header, marks) = self.hosted.replica.state();
            if marks.seal.is_some() && cursor >= header.position {
                self.hosted
                    .order(Order::DropConsumer(self.reader()))
                    .await
                    .map_err(|e| e.to_string())?;
                return std::future::pending().await;
            }
            if cursor >= end {
                tokio::select! {
                    biased;
                    changed = position.changed() => changed.map_err(|_| "the replica is closed")?,
                    () = rt::sleep_until(save_at), if saved < cursor => {}
                }
                continue;
            }
            let next_batch_at =
                rt::now() + rt::knobs().index_batch_interval.unwrap_or(BATCH_INTERVAL_MIN);
            cursor = self.send_changes(cursor).await?;
            rt::sleep_until(next_batch_at).await;
        }
    }

    /// Sends the changes after a position; gives that of the last one.
    async fn send_changes(&self, after: Position) -> Result<Position, String> {
        let spec = &self.hosted.spec;
        let page = self.hosted.read_after(after, READ).map_err(|error| error.to_string())?;
        let Some(first) = page.records.first() else { return Ok(after) };
        let mut entries = Vec::new();
        for record in &page.records {
            let found = entries_of_change(&spec.schema, &self.index, record);
            entries.extend(found.map_err(|e| e.to_string())?);
        }
        self.send(entries, page.upto, false).await?;
        self.measure(first.commit_ms);
        Ok(page.upto)
    }

    /// How long the oldest change of a feed took from its commit until the index had it.
    fn measure(&self, commit_ms: u64) {
        let state = self.node.control.region_state();
        let Some(table) = state.table_by_id(self.hosted.spec.table) else { return };
        let (table, index) = (table.name.clone(), self.index.name.clone());
        let lag_ms = self.node.options.clock.now_ms().saturating_sub(commit_ms);
        metrics::histogram!("meridian_index_lag_seconds", "table" => table, "index" => index)
            .record(Duration::from_millis(lag_ms));
    }

    /// Brings entries to the partitions of the index that hold them.
    async fn send(
        &self,
        entries: Vec<IndexEntry>,
        upto: Position,
        copy: bool,
    ) -> Result<(), String> {
        let source = self.hosted.spec.partition;
        let batch = |entries| ItemRequest::IndexBatch(IndexBatch { source, upto, copy, entries });
        let sent = self.node.items.scatter(self.id, entries, entry_key, batch).await;
        sent.map(drop).map_err(|e| e.to_string())
    }
}

fn entry_key(entry: &IndexEntry) -> &[u8] {
    &entry.key
}

/// Entries of some items, and the engine key after which the next ones stand; none at the end.
type CopyPage = (Vec<IndexEntry>, Option<Vec<u8>>);

/// The entries that some items of a table's partition are to have in an index.
pub fn copy_page(
    view: &dyn View,
    spec: &PartitionSpec,
    index: &GlobalIndex,
    after: Option<Vec<u8>>,
    chunk: Chunk,
) -> Result<CopyPage, String> {
    let whole = layout::items(spec.table, &spec.range);
    let range = match after {
        None => whole,
        Some(after) => Range { start: Bound::Excluded(after), ..whole },
    };
    let (mut entries, mut last, mut read, mut bytes) = (Vec::new(), None, 0usize, 0usize);
    let mut damage = None;
    let scanned = view.scan(range, &mut |key, value| {
        match entry_of_stored(&spec.schema, index, (layout::encoded_of(key), value)) {
            Ok(entry) => entries.extend(entry),
            Err(error) => {
                damage = Some(error.to_string());
                return Control::Break(());
            }
        }
        read += 1;
        bytes = bytes.saturating_add(value.len());
        if read < chunk.items && bytes < chunk.bytes {
            return Control::Continue(());
        }
        last = Some(key.to_vec());
        Control::Break(())
    });
    scanned.map_err(|e| e.to_string())?;
    damage.map_or(Ok((entries, last)), Err)
}
