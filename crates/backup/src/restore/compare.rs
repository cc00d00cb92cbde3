//! Compares, item by item, a partition's archive at a point in time with a table restored from it,
//! and both with the current live table.
//!
//! The live table is independent evidence: an item that has not been written since that time must
//! equal the restored item. Later writes are read from the archive.
//!
//! # Invariants
//!
//! - An item counts as written since that time only if the archive contains the write.
//!
//! Tested by `cluster_tests/backup/catalogue.rs`, which alters items to provoke differences.

use crate::objects::{ObjectError, Objects};
use crate::restore::error::{RestoreError, unavailable_error};
use crate::restore::reading::{PartitionReader, archived_times};
use crate::restore::restores::Restores;
use crate::restore::sources::{ResolvedSource, table_of_backup};
use meridian_admin::backend::ArchivedSource;
use meridian_admin::types::{Comparison, WrongItem};
use meridian_api::backend::Consistency;
use meridian_archive::{ArchiveError, ArchivedItem, KeyHistory, RestorePart, Subject};
use meridian_base::boxed;
use meridian_base::codec::Reader;
use meridian_base::hex;
use meridian_control::region::TableRecord;
use meridian_model::{Item, KeyRange, KeySchema, decode_item};
use meridian_partition::PageRequest;
use meridian_runtime as rt;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of wrong items that a response names.
const NAMED_ITEMS_MAX: usize = 20;
/// Bytes of one page of a table.
const PAGE_BYTES: usize = 1 << 20;
/// The assumed maximum clock skew between nodes.
const CLOCK_SKEW_MS: u64 = 1_000;
/// How long a comparison waits for the archive to reach the current time.
const ARCHIVED_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

type Entry = (Vec<u8>, Item);

/// The items of an archived partition at a time, by key.
struct ArchivedItems<'a> {
    reader: PartitionReader<'a>,
    ready: VecDeque<ArchivedItem>,
}

impl<'a> ArchivedItems<'a> {
    async fn open(
        objects: &'a Objects,
        of: &RestorePart,
        at_ms: u64,
    ) -> Result<Self, RestoreError> {
        let reader = PartitionReader::at(objects, of, at_ms).await?;
        Ok(ArchivedItems { reader, ready: VecDeque::new() })
    }

    async fn next(&mut self) -> Result<Option<Entry>, RestoreError> {
        loop {
            if let Some(item) = self.ready.pop_front() {
                let read = decode_item(&mut Reader::new(&item.image)).map_err(unavailable_error)?;
                return Ok(Some((item.key, read)));
            }
            let Some(keys) = self.reader.next_batch().await? else {
                return Ok(None);
            };
            self.ready = keys.into_iter().filter_map(KeyHistory::into_item).collect();
        }
    }
}

/// The items of a table in the range of a partition, by key, as its leaders have them.
struct TableItems<'a> {
    restores: &'a Restores,
    table: Arc<TableRecord>,
    /// The start of the next page; `None` after the last page.
    from: Option<Bound<Vec<u8>>>,
    end: Bound<Vec<u8>>,
    ready: VecDeque<Entry>,
}

impl<'a> TableItems<'a> {
    fn open(restores: &'a Restores, table: Arc<TableRecord>, range: &KeyRange) -> Self {
        let end = range.end.clone().map_or(Bound::Unbounded, Bound::Excluded);
        let from = Some(Bound::Included(range.start.clone()));
        TableItems { restores, table, from, end, ready: VecDeque::new() }
    }

    async fn next(&mut self) -> Result<Option<Entry>, RestoreError> {
        loop {
            if let Some(entry) = self.ready.pop_front() {
                return Ok(Some(entry));
            }
            let Some(start) = self.from.take() else { return Ok(None) };
            let request = PageRequest {
                start,
                end: self.end.clone(),
                reverse: false,
                limit: None,
                bytes_max: PAGE_BYTES,
                filter: None,
                count_only: false,
                index: None,
                vectors: Default::default(),
            };
            // The archive is that of this region, where a table with another write region has no strong reads.
            let own = &self.restores.archive.node.options.region;
            let is_strong = self.table.write_region().is_none_or(|it| it.admits(own, None));
            let consistency = if is_strong { Consistency::Strong } else { Consistency::Eventual };
            let page = self
                .restores
                .archive
                .node
                .items
                .page(self.table.id, request, consistency, None)
                .await;
            let page = page.map_err(unavailable_error)?;
            let key = &self.table.definition.key;
            let keyed = page.items.into_iter().map(|item| {
                let item = item.into_item().map_err(unavailable_error)?;
                Ok((encoded_key(key, &item)?, item))
            });
            self.ready = keyed.collect::<Result<_, RestoreError>>()?;
            self.from = page.resume.map(Bound::Excluded);
        }
    }
}

fn encoded_key(schema: &KeySchema, item: &Item) -> Result<Vec<u8>, RestoreError> {
    Ok(schema.key_of_item(item).map_err(unavailable_error)?.encode().into_bytes())
}

/// What a comparison of one partition found.
#[derive(Default)]
struct ComparisonCounts {
    archived: u64,
    restored: u64,
    live: u64,
    wrong: u64,
    named: Vec<WrongItem>,
}

impl ComparisonCounts {
    fn add_wrong(&mut self, key: &[u8], what: &str) {
        self.wrong += 1;
        if self.named.len() < NAMED_ITEMS_MAX {
            self.named.push(WrongItem { key: hex::encode(key), what: what.to_owned() });
        }
    }
}

impl Restores {
    /// The live table that `source` was archived from, if this region still has it.
    fn live_table(&self, source: &ResolvedSource) -> Option<Arc<TableRecord>> {
        if self.archive.own_archive().as_ref() != Some(&source.owner) {
            return None;
        }
        let id = match source.subject {
            Subject::Table(id) => id,
            Subject::Backup(id) => table_of_backup(&self.archive.node, id)?,
        };
        self.archive.node.catalog().table_by_id(id).cloned()
    }

    #[boxed]
    pub async fn compare_restored(
        &self,
        from: &ArchivedSource,
        restored: &str,
        partition: u64,
        at_ms: u64,
    ) -> Result<Comparison, RestoreError> {
        let source = self.archived_source(from, Some(at_ms)).await?;
        let history = source.objects.history(at_ms, &KeyRange::full()).await?;
        let parts = history.map(|(_, lineage)| lineage.parts_at(at_ms)).unwrap_or_default();
        let part =
            parts.into_iter().find(|part| part.partition.0 == partition).ok_or_else(|| {
                RestoreError::SourceNotFound(format!(
                    "the archive has no partition {partition} of it"
                ))
            })?;
        let table = self.archive.node.visible_table(restored);
        let table = table.ok_or_else(|| RestoreError::TableNotFound(restored.to_owned()))?;
        let live = self.live_table(&source).filter(|table| table.serves());
        self.compare_part(&source, &part, table, live, at_ms).await
    }

    /// Compares the partition at `part_index` of `reference` with a table that was restored, and with the live table if
    /// `with_live` is set. Also returns the number of partitions.
    pub(super) async fn compare_at(
        &self,
        restored: Arc<TableRecord>,
        reference: &ResolvedSource,
        with_live: bool,
        part_index: usize,
    ) -> Result<(Comparison, usize), RestoreError> {
        let missing =
            || RestoreError::Refused(format!("the source of {} is incomplete", restored.name));
        let at_ms = restored.restore.as_ref().ok_or_else(missing)?.source.at_ms;
        let parts = parts_of(reference, at_ms).await?;
        let part = parts.get(part_index).ok_or_else(missing)?;
        let live = self.live_table(reference).filter(|it| with_live && it.serves());
        Ok((self.compare_part(reference, part, restored, live, at_ms).await?, parts.len()))
    }

    async fn compare_part(
        &self,
        source: &ResolvedSource,
        part: &RestorePart,
        table: Arc<TableRecord>,
        live: Option<Arc<TableRecord>>,
        at_ms: u64,
    ) -> Result<Comparison, RestoreError> {
        let mut report = ComparisonCounts::default();
        let mut archive = ArchivedItems::open(&source.objects, part, at_ms).await?;
        let mut copy = TableItems::open(self, table, &part.range);
        let mut differing = Vec::new();
        let mut live_items =
            live.as_ref().map(|live| TableItems::open(self, Arc::clone(live), &part.range));
        let mut archived_entry = archive.next().await?;
        let mut restored_entry = copy.next().await?;
        let mut live_entry = next_of(&mut live_items).await?;
        while let Some(key) = [&archived_entry, &restored_entry, &live_entry]
            .into_iter()
            .flatten()
            .map(|(key, _)| key)
            .min()
            .cloned()
        {
            let archived_item = item_with_key(&archived_entry, &key);
            let restored_item = item_with_key(&restored_entry, &key);
            let live_item = item_with_key(&live_entry, &key);
            match (archived_item, restored_item) {
                (Some(one), Some(other)) if one != other => {
                    report.add_wrong(&key, "the restored item differs from the archived item");
                }
                (Some(_), None) => report.add_wrong(&key, "the archived item was not restored"),
                (None, Some(_)) => report.add_wrong(&key, "the restored item is not archived"),
                (Some(_), Some(_)) | (None, None) => {}
            }
            let differs = live_items.is_some() && restored_item != live_item;
            if archived_item.is_some() {
                report.archived += 1;
                archived_entry = archive.next().await?;
            }
            if item_with_key(&restored_entry, &key).is_some() {
                report.restored += 1;
                restored_entry = copy.next().await?;
            }
            if item_with_key(&live_entry, &key).is_some() {
                report.live += 1;
                live_entry = next_of(&mut live_items).await?;
            }
            if differs {
                differing.push(key);
            }
        }
        // Release the reader's memory, which the next reader may need.
        drop(archive);
        let since = match &live {
            Some(live) if !differing.is_empty() => {
                self.written_since(live, &part.range, at_ms).await?
            }
            Some(_) | None => Some(BTreeSet::new()),
        };
        let differing_count = differing.len();
        if let Some(since) = &since {
            for key in differing.iter().filter(|key| !since.contains(*key)) {
                report.add_wrong(
                    key,
                    "the live item differs, but has not been written since the restore time",
                );
            }
        }
        Ok(Comparison {
            partition: part.partition.0,
            items: report.archived,
            restored: report.restored,
            live: live.as_ref().filter(|_| since.is_some()).map(|_| report.live),
            written_since: differing_count,
            wrong: report.wrong,
            named: report.named,
        })
    }

    /// The keys that were written after `at_ms`; `None` if that period is not archived.
    async fn written_since(
        &self,
        live: &TableRecord,
        range: &KeyRange,
        at_ms: u64,
    ) -> Result<Option<BTreeSet<Vec<u8>>>, RestoreError> {
        let Some(objects) = self.archive.objects_of(Subject::Table(live.id)) else {
            return Ok(None);
        };
        let until_ms = self.archive.node.options.clock.now_ms().saturating_add(CLOCK_SKEW_MS);
        let deadline = rt::now() + ARCHIVED_TIMEOUT;
        let (lineage, reached_ms) = loop {
            // The partition may split meanwhile.
            if let Some((_, lineage)) = objects.history(u64::MAX, range).await?
                && let Some(times) = archived_times(&objects, &lineage).await?
                && times.latest_ms >= until_ms
            {
                break (lineage, times.latest_ms);
            }
            if live.own.recovery.is_none() || rt::now() > deadline {
                return Ok(None);
            }
            rt::sleep(POLL_INTERVAL).await;
        };
        let mut keys = BTreeSet::new();
        for part in lineage.parts_at(reached_ms).into_iter().filter_map(|part| part.within(range)) {
            let period_ms = at_ms + 1..reached_ms + 1;
            let mut reader = match PartitionReader::between(&objects, &part, period_ms).await {
                Ok(reader) => reader,
                // The source is a backup from before recovery was enabled.
                Err(ObjectError::Archive(
                    ArchiveError::TooEarly { .. } | ArchiveError::NoBase { .. },
                )) => return Ok(None),
                Err(error) => return Err(error.into()),
            };
            while let Some(batch) = reader.next_batch().await? {
                keys.extend(batch.into_iter().filter(KeyHistory::is_written).map(|one| one.key));
            }
        }
        Ok(Some(keys))
    }
}

async fn parts_of(source: &ResolvedSource, at_ms: u64) -> Result<Vec<RestorePart>, RestoreError> {
    let history = source.objects.history(at_ms, &KeyRange::full()).await?;
    let missing =
        || RestoreError::Refused(format!("{} has no metadata object", source.objects.prefix()));
    Ok(history.ok_or_else(missing)?.1.parts_at(at_ms))
}

/// The item of a stream's current entry, if it has this key.
fn item_with_key<'a>(first: &'a Option<Entry>, key: &[u8]) -> Option<&'a Item> {
    first.as_ref().filter(|(entry_key, _)| entry_key == key).map(|(_, item)| item)
}

async fn next_of(items: &mut Option<TableItems<'_>>) -> Result<Option<Entry>, RestoreError> {
    match items {
        Some(items) => items.next().await,
        None => Ok(None),
    }
}
