//! Writes an export to a bucket: a table's archived state at one time, or the changes between two
//! times.
//!
//! # Invariants
//!
//! - The manifests are written last, and the checksums of the summary after everything else.
//! - A retried export writes the same files under the same names.
//!
//! Tested by `cluster_tests/backup/jobs.rs`.

use crate::archive::Archive;
use crate::jobs::files::Files;
use crate::jobs::{Attempts, Stop};
use crate::objects::{ObjectError, Objects};
use crate::restore::reading::{PartitionReader, archived_times};
use meridian_api::import_export::exports;
use meridian_archive::{
    ArchiveError, ArchivedItem, Difference, KeyHistory, Lineage, Part, Subject, TableMeta,
};
use meridian_base::PartitionId;
use meridian_base::codec::Reader;
use meridian_control::region::{Command, ExportCommand, ExportOutcome, ExportRecord, ExportScope};
use meridian_control::stored::Stored;
use meridian_control::table::TableDefinition;
use meridian_interchange::{Change, DataFile, ExportLayout, FileEntry, checksum, files_manifest};
use meridian_model::{Item, KeyRange, KeySchema, decode_item, item_bytes};
use meridian_raft::rt;
use meridian_replica::tasks::task::Task;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks of the archive's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl From<ObjectError> for Stop {
    fn from(error: ObjectError) -> Self {
        match error {
            // Trying again brings back nothing that is not there.
            ObjectError::Archive(
                error @ (ArchiveError::TooEarly { .. } | ArchiveError::Missing { .. }),
            ) => Stop::failed("PointInTimeRecoveryUnavailable", error.to_string()),
            ObjectError::Archive(_)
            | ObjectError::Store(_)
            | ObjectError::Silent
            | ObjectError::Spill(_) => Stop::again(error),
        }
    }
}

impl From<ArchiveError> for Stop {
    fn from(error: ArchiveError) -> Self {
        ObjectError::Archive(error).into()
    }
}

/// One export.
pub struct Exporter {
    pub node: Arc<Archive>,
    /// In which term it leads the region group.
    pub term: u64,
    pub export: ExportRecord,
}

/// What is exported, with times that the archive can bring back.
#[derive(Clone, Copy)]
enum Times {
    Full { at_ms: u64 },
    Incremental { from_ms: u64, to_ms: u64, old_images: bool },
}

impl Times {
    /// The latest moment that has to be archived.
    fn last_ms(self) -> u64 {
        match self {
            Times::Full { at_ms } => at_ms,
            Times::Incremental { to_ms, .. } => to_ms,
        }
    }

    /// The latest moment whose writes are exported.
    fn last_read_ms(self) -> u64 {
        match self {
            Times::Full { at_ms } => at_ms,
            Times::Incremental { to_ms, .. } => to_ms.saturating_sub(1),
        }
    }
}

/// The data files of an export.
struct Written {
    layout: ExportLayout,
    files: Vec<FileEntry>,
    items: u64,
    /// Bytes of the items, as the service counts them.
    bytes: u64,
}

/// The files of one partition.
struct Output {
    partition: PartitionId,
    number: u32,
    file: DataFile,
}

impl Exporter {
    /// Starts to export; ends with the task.
    pub fn start(self) -> Task {
        Task::start_background(self.run())
    }

    async fn run(self) {
        let id = self.export.id;
        let mut attempts = Attempts::of(id);
        // They know from one attempt to the next which base cannot be read.
        let mut objects = None;
        let outcome = loop {
            match self.attempt(&mut objects).await {
                Ok(outcome) => break outcome,
                Err(stop) => {
                    if let Some(failure) = attempts.after(stop).await {
                        break ExportOutcome::Failed(failure);
                    }
                }
            }
        };
        let at_ms = self.node.options.clock.now_ms();
        tracing::info!(%id, ?outcome, "an export has ended");
        let end = Command::Export(ExportCommand::End { id, at_ms, outcome });
        self.node.report_job(self.term, &end).await;
    }

    async fn attempt(&self, objects: &mut Option<Arc<Objects>>) -> Result<ExportOutcome, Stop> {
        let to = &self.export.request.to;
        let (node, bucket) = (Arc::clone(&self.node), to.bucket.clone());
        let opened = rt::blocking(move || node.buckets.to_write(&bucket)).await;
        let files = Files::of(to, opened, &self.node.bucket_traffic)?;
        let layout = exports::layout(&self.export);
        files.try_put(&layout.started(), Vec::new()).await?;
        if objects.is_none() {
            *objects = self.node.objects_of(Subject::Table(self.export.table));
        }
        let objects = objects.as_deref();
        let objects = objects.ok_or_else(|| Stop::again("this node keeps no archive"))?;
        let (times, meta, lineage) = self.reached(objects).await?;
        let definition = TableDefinition::decode(&meta.definition).map_err(Stop::again)?;
        let mut written = Written { layout, files: Vec::new(), items: 0, bytes: 0 };
        for part in &lineage.parts_at(times.last_read_ms()) {
            match times {
                Times::Full { at_ms } => {
                    self.full(objects, &files, part, at_ms, &mut written).await?;
                }
                Times::Incremental { .. } => {
                    let key = &definition.key;
                    self.incremental(objects, &files, part, times, key, &mut written).await?;
                }
            }
        }
        self.end(&files, &written, times.last_ms()).await
    }

    /// Waits until the archive has all of the time; gives what the table was then.
    async fn reached(&self, objects: &Objects) -> Result<(Times, TableMeta, Lineage), Stop> {
        loop {
            if let Some(found) = self.archived_times(objects).await? {
                return Ok(found);
            }
            let state = self.node.control.region_state();
            let table = state.table_by_id(self.export.table);
            if table.is_none_or(|table| table.own.recovery.is_none()) {
                let name = &self.export.table_name;
                return Err(Stop::failed(
                    "PointInTimeRecoveryUnavailable",
                    format!("Point in time recovery is not enabled for table '{name}'"),
                ));
            }
            rt::sleep(POLL_INTERVAL).await;
        }
    }

    /// The times to export, once all of them are archived.
    async fn archived_times(
        &self,
        objects: &Objects,
    ) -> Result<Option<(Times, TableMeta, Lineage)>, Stop> {
        let asked = self.asked();
        let history = objects.history(asked.last_ms(), &KeyRange::full()).await?;
        let Some((meta, lineage)) = history else { return Ok(None) };
        let Some(archived) = archived_times(objects, &lineage).await? else { return Ok(None) };
        let times = self.moved(asked, archived.earliest_ms);
        Ok((times.last_ms() <= archived.latest_ms).then_some((times, meta, lineage)))
    }

    fn asked(&self) -> Times {
        let last_ms = exports::last_ms(&self.export);
        match self.export.request.scope {
            ExportScope::Full { .. } => Times::Full { at_ms: last_ms },
            ExportScope::Incremental { from_ms, old_images, .. } => {
                Times::Incremental { from_ms, to_ms: last_ms, old_images }
            }
        }
    }

    /// The first second is taken as far as it is archived; so is an export that was asked for just after
    /// recovery was turned on, before the archive began.
    fn moved(&self, asked: Times, earliest_ms: u64) -> Times {
        let is_near = |ms: u64| ms / 1000 == earliest_ms / 1000;
        match asked {
            Times::Full { at_ms } => {
                let is_now = self.export.request.scope == ExportScope::Full { at_ms: None };
                let at_ms = if is_now || is_near(at_ms) { at_ms.max(earliest_ms) } else { at_ms };
                Times::Full { at_ms }
            }
            Times::Incremental { from_ms, to_ms, old_images } => {
                let first = earliest_ms.saturating_add(1);
                let from_ms = if is_near(from_ms) { from_ms.max(first) } else { from_ms };
                Times::Incremental { from_ms, to_ms, old_images }
            }
        }
    }

    /// Writes the items of a partition as they were at a time.
    async fn full(
        &self,
        objects: &Objects,
        files: &Files,
        part: &Part,
        at_ms: u64,
        written: &mut Written,
    ) -> Result<(), Stop> {
        let mut reader = PartitionReader::at(objects, part, at_ms).await?;
        let mut output = Output { partition: part.partition, number: 0, file: DataFile::default() };
        while let Some(keys) = reader.next_batch().await? {
            let items = keys.into_iter().filter_map(KeyHistory::into_item).collect();
            output = add_items(files, output, items, written).await?;
        }
        store(files, output, written).await.map(drop)
    }

    /// Writes what was written to a partition between two times.
    async fn incremental(
        &self,
        objects: &Objects,
        files: &Files,
        part: &Part,
        times: Times,
        key: &KeySchema,
        written: &mut Written,
    ) -> Result<(), Stop> {
        let Times::Incremental { from_ms, to_ms, old_images } = times else { return Ok(()) };
        let mut reader = PartitionReader::between(objects, part, from_ms..to_ms).await?;
        let mut output = Output { partition: part.partition, number: 0, file: DataFile::default() };
        while let Some(keys) = reader.next_batch().await? {
            let found = keys.into_iter().filter_map(KeyHistory::into_difference).collect();
            output = add_changes(files, output, found, (key, old_images), written).await?;
        }
        store(files, output, written).await.map(drop)
    }

    async fn end(
        &self,
        files: &Files,
        written: &Written,
        last_ms: u64,
    ) -> Result<ExportOutcome, Stop> {
        let Written { layout, items, .. } = written;
        let listed = files_manifest(&written.files);
        put_manifest(files, &layout.files(), listed, layout.files_checksums()).await?;
        let billed_bytes = exports::billed_bytes(&self.export, written.bytes);
        let (region, ended_ms) = (&self.node.options.region, self.node.options.clock.now_ms());
        let summary =
            exports::summary(region, &self.export, last_ms, ended_ms, *items, billed_bytes);
        put_manifest(files, &layout.summary(), summary, layout.summary_checksums()).await?;
        Ok(ExportOutcome::Completed { items: *items, billed_bytes, last_ms: Some(last_ms) })
    }
}

async fn put_manifest(
    files: &Files,
    key: &str,
    manifest: Vec<u8>,
    checksum_keys: [String; 2],
) -> Result<(), Stop> {
    let sum = checksum(&manifest).into_bytes();
    files.put(key, manifest).await?;
    for key in checksum_keys {
        files.put(&key, sum.clone()).await?;
    }
    Ok(())
}

fn item(image: &[u8]) -> Result<Item, Stop> {
    decode_item(&mut Reader::new(image)).map_err(Stop::again)
}

/// Adds items to the files of a partition, in order; each is full before the next one is begun.
async fn add_items(
    files: &Files,
    mut output: Output,
    items: Vec<ArchivedItem>,
    written: &mut Written,
) -> Result<Output, Stop> {
    let mut left = items.into_iter();
    while !left.as_slice().is_empty() {
        let Output { partition, number, mut file } = output;
        let added = rt::blocking(move || {
            let mut bytes = 0;
            while !file.is_full()
                && let Some(archived) = left.next()
            {
                let item = item(&archived.image)?;
                bytes += item_bytes(&item) as u64;
                file.add_item(&item);
            }
            Ok::<_, Stop>((file, left, bytes))
        });
        let (file, rest, bytes) = added.await?;
        written.bytes += bytes;
        left = rest;
        output = next_if_full(files, Output { partition, number, file }, written).await?;
    }
    Ok(output)
}

async fn add_changes(
    files: &Files,
    mut output: Output,
    found: Vec<Difference>,
    (key, old_images): (&KeySchema, bool),
    written: &mut Written,
) -> Result<Output, Stop> {
    for one in found {
        let keys = key.decode_key(&one.key).map_err(Stop::again)?.to_item(key);
        let old = one.old.as_deref().filter(|_| old_images).map(item).transpose()?;
        let new = one.new.as_deref().map(item).transpose()?;
        let sizes = [&old, &new].into_iter().flatten().map(item_bytes).sum::<usize>();
        written.bytes += sizes as u64;
        let (old, new) = (old.as_ref(), new.as_ref());
        output.file.add_change(Change {
            written_micros: one.written_ms.saturating_mul(1000),
            keys: &keys,
            old,
            new,
        });
        output = next_if_full(files, output, written).await?;
    }
    Ok(output)
}

async fn next_if_full(
    files: &Files,
    output: Output,
    written: &mut Written,
) -> Result<Output, Stop> {
    if output.file.is_full() { store(files, output, written).await } else { Ok(output) }
}

/// Stores a file; gives the next one of the partition.
async fn store(files: &Files, output: Output, written: &mut Written) -> Result<Output, Stop> {
    let Output { partition, number, file } = output;
    let finished = rt::blocking(move || file.finish()).await;
    let key = written.layout.data(partition.0, number);
    written.items += finished.items;
    written.files.push(FileEntry::of(key.clone(), &finished));
    files.put(&key, finished.bytes).await?;
    let number = number.saturating_add(1);
    Ok(Output { partition, number, file: DataFile::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_base::{Hlc, RegionId, Version};
    use meridian_interchange::FINISHED_PLAIN_BYTES;
    use meridian_model::{AttributeValue, encode_item};
    use object_store::memory::InMemory;

    #[tokio::test]
    async fn a_file_ends_when_it_is_full_however_much_comes_at_once() {
        const ITEM_BYTES: usize = 1024 * 1024;
        let item = Item::from([("a".to_owned(), AttributeValue::S("x".repeat(ITEM_BYTES)))]);
        let mut image = Vec::new();
        encode_item(&item, &mut image);
        let version = Version { hlc: Hlc::from_ms(1), region: RegionId::default() };
        let archived = ArchivedItem { key: vec![1], image: image.into(), version };
        let full = FINISHED_PLAIN_BYTES as usize / ITEM_BYTES;
        let items = vec![archived; 2 * full + 1];

        let files = Files::new(Arc::new(InMemory::new()));
        let layout = ExportLayout::new(None, "id", false);
        let mut written = Written { layout, files: Vec::new(), items: 0, bytes: 0 };
        let output = Output { partition: PartitionId(1), number: 0, file: DataFile::default() };
        let output = add_items(&files, output, items, &mut written).await.ok().unwrap();
        assert_eq!((output.number, written.items), (2, 2 * full as u64));
        let output = store(&files, output, &mut written).await.ok().unwrap();
        assert_eq!((output.number, written.items), (3, 2 * full as u64 + 1));
    }
}
