//! All writes to one target table: the pages of the copy, the stream's changes, and repairs.
//!
//! # Invariants
//!
//! - Every write follows the rules of [`WriteOrder`], and is made within [`Writer::with_write_tracking`].
//! - A rejected item is replaced by the source's current one, so correcting it at the source unblocks the migration.
//!
//! Tested by `tests/operations/migration/`.

use crate::batches::{self, Rejection, Write};
use crate::index_builder::IndexBuilder;
use crate::items::{Key, MAX_SIZE_ITEMS_PER_READ, Segment};
use crate::ordering::WriteOrder;
use crate::pair::TablePair;
use crate::service::Backoff;
use crate::state::Store;
use crate::streams::Record;
use anyhow::Context;
use futures_util::future::try_join_all;
use meridian_client::{now_ms, stderr};
use meridian_model::item_bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const SAVE_INTERVAL: Duration = Duration::from_secs(1);
const REPAIR_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The suspects are limited in number, and to this many seconds of the read limit.
const SUSPECTS_MAX: usize = 2000;
const REPAIR_S_MAX: usize = 10;
/// The concurrent reads of the source for one page of changes without images.
const READS_AT_ONCE: usize = 2;

pub struct Writer {
    pub pair: Arc<TablePair>,
    pub store: Arc<Store>,
    pub indexes: IndexBuilder,
    order: WriteOrder,
}

impl Writer {
    pub fn new(pair: Arc<TablePair>, store: Arc<Store>) -> Writer {
        let units_per_s = pair.source.read_limit.units_per_s().unwrap_or(SUSPECTS_MAX);
        let suspects_max = units_per_s.saturating_mul(REPAIR_S_MAX).min(SUSPECTS_MAX);
        let settle_time = pair.sides.options.settle_time;
        let order = WriteOrder::new(Arc::clone(&store.state), settle_time, suspects_max);
        let indexes = IndexBuilder::new(Arc::clone(&pair), Arc::clone(&store));
        Writer { pair, store, indexes, order }
    }

    /// Runs `work`, which must leave no task behind if it succeeds. Saves the state before, periodically, and after.
    pub async fn with_write_tracking<T>(
        &self,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        self.store.update(|state| state.is_writing = true)?;
        let mut work = Box::pin(work);
        let result = loop {
            match timeout(SAVE_INTERVAL, &mut work).await {
                Ok(result) => break result,
                Err(_) => self.store.update(|_| ())?,
            }
        };
        drop(work);
        let is_writing = result.is_err() || self.order.remaining_settle_time().is_some();
        let saved = self.store.update(|state| state.is_writing = is_writing);
        result.and_then(|value| saved.map(|()| value))
    }

    /// Copies the next page of a segment, and returns the number and the size of its items.
    pub async fn copy_page(&self, segment: &mut Segment) -> anyhow::Result<(usize, usize)> {
        let source = &self.pair.source;
        let snapshot = self.order.open_snapshot().await;
        let page = source.scan(segment).await?;
        let size = (page.len(), page.iter().map(item_bytes).sum());
        let mut writes =
            Vec::from_iter(page.into_iter().map(|it| Write::new(source.key_of(&it), Some(&it))));
        snapshot.begin_writing(&mut writes, |write| &write.key);
        self.write(&writes).await?;
        Ok(size)
    }

    /// Waits until the records may be applied. The future may be dropped.
    pub async fn admit(&self, records: Vec<Record>) -> AdmittedRecords {
        let mut times = BTreeMap::new();
        let mut last = BTreeMap::new();
        for record in records {
            let key = self.pair.source.key_of(&record.key);
            times.entry(key.clone()).or_insert(record.created_ms.unwrap_or_else(now_ms));
            last.insert(key, record);
        }
        if !times.is_empty() {
            self.order.admit(&times).await;
        }
        AdmittedRecords(last)
    }

    /// For a record without a new image, the source's current item is written.
    pub async fn apply(&self, AdmittedRecords(records): AdmittedRecords) -> anyhow::Result<()> {
        let mut writes = Vec::new();
        let mut without_image = Vec::new();
        for (key, record) in records {
            match record.new_image {
                _ if record.is_removal => writes.push(Write::new(key, None)),
                Some(image) => writes.push(Write::new(key, Some(&image))),
                None => without_image.push(key),
            }
        }
        self.write(&writes).await?;
        for keys in without_image.chunks(READS_AT_ONCE * MAX_SIZE_ITEMS_PER_READ) {
            let copies = keys.chunks(MAX_SIZE_ITEMS_PER_READ).map(|keys| self.write_current(keys));
            try_join_all(Vec::from_iter(copies)).await?;
        }
        Ok(())
    }

    async fn write_current(&self, keys: &[Key]) -> anyhow::Result<()> {
        let writes = self.read_current(keys).await?;
        self.write(&writes).await
    }

    async fn read_current(&self, keys: &[Key]) -> anyhow::Result<Vec<Write>> {
        let found = self.pair.source.get(keys).await?;
        Ok(keys.iter().map(|key| Write::new(key.clone(), found.get(key))).collect())
    }

    async fn write(&self, writes: &[Write]) -> anyhow::Result<()> {
        for Rejection { key, .. } in batches::write(&self.pair.target, &self.order, writes).await? {
            let written = self.write_rejected(&key).await;
            written.with_context(|| format!("cannot write the item with the key {key}"))?;
        }
        Ok(())
    }

    async fn write_rejected(&self, key: &Key) -> anyhow::Result<()> {
        let mut backoff = Backoff::default();
        loop {
            let writes = self.read_current(std::slice::from_ref(key)).await?;
            let rejected = batches::write(&self.pair.target, &self.order, &writes).await?.pop();
            let Some(Rejection { error, .. }) = rejected else { return Ok(()) };
            if !self.indexes.delete_violated(key, &error).await? {
                anyhow::bail!(
                    "{error:#}; correct the item at the source or the definition of the target, and \
                     run the command again"
                );
            }
            backoff.wait(error).await?;
        }
    }

    /// Copies some suspects again. Returns false if none is due.
    async fn repair(&self) -> anyhow::Result<bool> {
        let keys = self.order.begin_repair(MAX_SIZE_ITEMS_PER_READ);
        if keys.is_empty() {
            return Ok(false);
        }
        let snapshot = self.order.open_snapshot().await;
        let mut writes = self.read_current(&keys).await?;
        snapshot.begin_writing(&mut writes, |write| &write.key);
        self.write(&writes).await?;
        self.order.end_repair();
        Ok(true)
    }

    pub async fn keep_repairing(&self) -> anyhow::Result<!> {
        loop {
            if !self.repair().await? {
                sleep(REPAIR_POLL_INTERVAL).await;
            }
        }
    }

    /// Returns when no earlier write can take effect and no item is suspect. Nothing else may write meanwhile.
    pub async fn settle(&self) -> anyhow::Result<()> {
        let settling = async {
            loop {
                if let Some(time) = self.order.remaining_settle_time() {
                    stderr::line(format_args!(
                        "{}: waiting {:.0} s for writes whose outcome is unknown (--settle-time)",
                        self.pair.source.name,
                        time.as_secs_f64().ceil()
                    ));
                    sleep(time).await;
                } else if !self.repair().await? {
                    return Ok(());
                }
                while self.repair().await? {}
            }
        };
        self.with_write_tracking(settling).await
    }
}

/// The last record of each item in a page.
pub struct AdmittedRecords(BTreeMap<Key, Record>);
