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
use crate::jobs::data_files::{DataFiles, Selection};
use crate::jobs::files::Files;
use crate::jobs::steps::Steps;
use crate::jobs::{Attempts, Stop};
use crate::objects::{ObjectError, Objects};
use crate::restore::reading::{PartitionReader, archived_times};
use meridian_api::import_export::exports;
use meridian_api::import_export::filter::ExportFilter;
use meridian_archive::{ArchiveError, KeyHistory, Lineage, Part, Subject, TableMeta};
use meridian_control::feature_level::Feature;
use meridian_control::region::{Command, ExportCommand, ExportOutcome, ExportRecord, ExportScope};
use meridian_control::stored::Stored;
use meridian_control::table::TableDefinition;
use meridian_interchange::{ExportLayout, checksum, files_manifest};
use meridian_model::KeyRange;
use meridian_replica::tasks::task::Task;
use meridian_runtime as rt;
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
    pub steps: Steps,
}

/// What is exported, with times that the archive can bring back.
#[derive(Clone, Copy)]
enum Times {
    Full { at_ms: u64 },
    Incremental { from_ms: u64, to_ms: u64, old_images: bool },
}

impl Times {
    fn first_ms(self) -> u64 {
        match self {
            Times::Full { at_ms } => at_ms,
            Times::Incremental { from_ms, .. } => from_ms,
        }
    }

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
        let files = Files::to_write(&self.node, &self.export.request.to).await?;
        let layout = exports::layout(&self.export);
        files.try_put(&layout.started(), Vec::new()).await?;
        if objects.is_none() {
            *objects = self.node.objects_of(Subject::Table(self.export.table));
        }
        let objects = objects.as_deref();
        let objects = objects.ok_or_else(|| Stop::again("this node has no archive"))?;
        let (times, meta, lineage) = self.reached(objects).await?;
        let definition = TableDefinition::decode(&meta.definition).map_err(Stop::again)?;
        let filter = ExportFilter::from_stored(self.export.request.filter.as_deref());
        let unusable = |error| Stop::again(format!("cannot compile the filter: {error:?}"));
        let filter = filter.map_err(unusable)?;
        let range = filter.bind(&definition.key).map_err(unusable)?;
        let old_images = matches!(times, Times::Incremental { old_images: true, .. });
        let selection = Selection { filter, key: definition.key, old_images };
        let mut data = DataFiles::new(&files, &layout, selection);
        let parts = lineage.parts_at(times.last_read_ms());
        let parts: Vec<Part> = parts.into_iter().filter_map(|part| part.within(&range)).collect();
        self.announce(&parts).await?;
        for part in &parts {
            write_part(objects, part, times, &mut data, &self.steps).await?;
        }
        self.end(&files, &layout, &data, times.last_ms()).await
    }

    /// Records what identifies the data files of an incremental export among those of others.
    async fn announce(&self, parts: &[Part]) -> Result<(), Stop> {
        let is_allowed = self.node.feature_level().allows(Feature::Cancellation);
        if !is_allowed || !exports::is_incremental(&self.export) {
            return Ok(());
        }
        let partitions = parts.iter().map(|part| part.partition.0).collect();
        let writing = Command::Export(ExportCommand::Writing { id: self.export.id, partitions });
        self.node.propose_in_term(self.term, &writing).await.map_err(Stop::again)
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
        let archived = archived_times(objects, &lineage).await?;
        for at_ms in [asked.first_ms(), asked.last_ms()] {
            if let Some(period) = objects.ambiguous_period(at_ms).await? {
                return Err(Stop::failed("InvalidExportTime", period.to_string()));
            }
        }
        let Some(archived) = archived else { return Ok(None) };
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

    async fn end(
        &self,
        files: &Files,
        layout: &ExportLayout,
        data: &DataFiles<'_>,
        last_ms: u64,
    ) -> Result<ExportOutcome, Stop> {
        let items = data.stored.iter().map(|file| file.items).sum();
        let listed = files_manifest(&data.stored);
        put_manifest(files, &layout.files(), listed, layout.files_checksums()).await?;
        let billed_bytes = exports::billed_bytes(&self.export, data.billed_bytes);
        let (region, ended_ms) = (&self.node.options.region, self.node.options.clock.now_ms());
        let summary =
            exports::summary(region, &self.export, last_ms, ended_ms, items, billed_bytes);
        put_manifest(files, &layout.summary(), summary, layout.summary_checksums()).await?;
        Ok(ExportOutcome::Completed { items, billed_bytes, last_ms: Some(last_ms) })
    }
}

/// Writes the data files of one partition.
async fn write_part(
    objects: &Objects,
    part: &Part,
    times: Times,
    data: &mut DataFiles<'_>,
    steps: &Steps,
) -> Result<(), Stop> {
    let mut open = data.open(part.partition);
    match times {
        Times::Full { at_ms } => {
            let mut reader = PartitionReader::at(objects, part, at_ms).await?;
            while let Some(keys) = reader.next_batch().await? {
                let items = keys.into_iter().filter_map(KeyHistory::into_item).collect();
                open = data.add(open, items, Selection::add_item).await?;
                steps.advance();
            }
        }
        Times::Incremental { from_ms, to_ms, .. } => {
            let mut reader = PartitionReader::between(objects, part, from_ms..to_ms).await?;
            while let Some(keys) = reader.next_batch().await? {
                let changes = keys.into_iter().filter_map(KeyHistory::into_difference).collect();
                open = data.add(open, changes, Selection::add_change).await?;
                steps.advance();
            }
        }
    }
    data.store(open).await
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
