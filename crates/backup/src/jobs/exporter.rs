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
use crate::jobs::steps::StepCounter;
use crate::jobs::{Attempts, JobError};
use crate::objects::{ObjectError, Objects};
use crate::restore::reading::{PartitionReader, archived_times};
use meridian_api::import_export::exports;
use meridian_api::import_export::filter::ExportFilter;
use meridian_archive::{ArchiveError, KeyHistory, Lineage, RestorePart, Subject, TableMeta};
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

impl From<ObjectError> for JobError {
    fn from(error: ObjectError) -> Self {
        match error {
            // A retry cannot recover history that the archive lacks.
            ObjectError::Archive(
                error @ (ArchiveError::TooEarly { .. } | ArchiveError::Missing { .. }),
            ) => JobError::failed("PointInTimeRecoveryUnavailable", error.to_string()),
            ObjectError::Archive(_)
            | ObjectError::Store(_)
            | ObjectError::Unresponsive
            | ObjectError::Spill(_) => JobError::transient(error),
        }
    }
}

impl From<ArchiveError> for JobError {
    fn from(error: ArchiveError) -> Self {
        ObjectError::Archive(error).into()
    }
}

/// One export.
pub struct Exporter {
    pub archive: Arc<Archive>,
    /// The term in which this node leads the region group.
    pub term: u64,
    pub export: ExportRecord,
    pub steps: StepCounter,
}

/// The point in time or the period to export.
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
    /// Exports until the export ends or the returned task is dropped.
    pub fn start(self) -> Task {
        Task::start_background(self.run())
    }

    async fn run(self) {
        let id = self.export.id;
        let mut attempts = Attempts::new(id);
        // The objects are kept across attempts, because they record the unreadable base backups.
        let mut objects = None;
        let outcome = loop {
            match self.attempt(&mut objects).await {
                Ok(outcome) => break outcome,
                Err(job_error) => {
                    if let Some(failure) = attempts.back_off_or_fail(job_error).await {
                        break ExportOutcome::Failed(failure);
                    }
                }
            }
        };
        let at_ms = self.archive.node.options.clock.now_ms();
        tracing::info!(%id, ?outcome, "an export has ended");
        let end = Command::Export(ExportCommand::End { id, at_ms, outcome });
        self.archive.commit_job_command(self.term, &end).await;
    }

    async fn attempt(&self, objects: &mut Option<Arc<Objects>>) -> Result<ExportOutcome, JobError> {
        let files = Files::open_for_writing(&self.archive, &self.export.request.to).await?;
        let layout = exports::layout(&self.export);
        files.try_put(&layout.started_marker_key(), Vec::new()).await?;
        if objects.is_none() {
            *objects = self.archive.objects_of(Subject::Table(self.export.table));
        }
        let objects = objects.as_deref();
        let objects = objects.ok_or_else(|| JobError::transient("this node has no archive"))?;
        let (times, meta, lineage) = self.await_archived(objects).await?;
        let definition = TableDefinition::decode(&meta.definition).map_err(JobError::transient)?;
        let filter = ExportFilter::from_stored(self.export.request.filter.as_deref());
        let filter_error =
            |error| JobError::transient(format!("cannot compile the filter: {error:?}"));
        let filter = filter.map_err(filter_error)?;
        let range = filter.bind(&definition.key).map_err(filter_error)?;
        let old_images = matches!(times, Times::Incremental { old_images: true, .. });
        let selection = Selection { filter, key: definition.key, old_images };
        let mut data = DataFiles::new(&files, &layout, selection);
        let parts = lineage.parts_at(times.last_read_ms());
        let parts: Vec<RestorePart> =
            parts.into_iter().filter_map(|part| part.within(&range)).collect();
        self.record_exported_partitions(&parts).await?;
        for part in &parts {
            write_part(objects, part, times, &mut data, &self.steps).await?;
        }
        let last_ms = times.last_ms();
        let complete_ms =
            self.archive.history_complete_ms(objects, self.export.table, last_ms).await?;
        self.write_manifests(&files, &layout, &data, last_ms, complete_ms).await
    }

    /// Records what identifies the data files of an incremental export among those of others.
    async fn record_exported_partitions(&self, parts: &[RestorePart]) -> Result<(), JobError> {
        if !exports::is_incremental(&self.export) {
            return Ok(());
        }
        let partitions = parts.iter().map(|part| part.partition.0).collect();
        let writing = Command::Export(ExportCommand::Writing { id: self.export.id, partitions });
        self.archive.node.propose_in_term(self.term, &writing).await.map_err(JobError::transient)
    }

    /// Waits until the export's times are archived, and returns them with the table's description and lineage.
    async fn await_archived(
        &self,
        objects: &Objects,
    ) -> Result<(Times, TableMeta, Lineage), JobError> {
        loop {
            if let Some(found) = self.archived_times(objects).await? {
                return Ok(found);
            }
            let state = self.archive.node.control.region_state();
            let table = state.table_by_id(self.export.table);
            if table.is_none_or(|table| table.own.recovery.is_none()) {
                let name = &self.export.table_name;
                return Err(JobError::failed(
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
    ) -> Result<Option<(Times, TableMeta, Lineage)>, JobError> {
        let requested = self.requested_times();
        let history = objects.history(requested.last_ms(), &KeyRange::full()).await?;
        let Some((meta, lineage)) = history else { return Ok(None) };
        let archived = archived_times(objects, &lineage).await?;
        for at_ms in [requested.first_ms(), requested.last_ms()] {
            if let Some(period) = objects.ambiguous_period(at_ms).await? {
                return Err(JobError::failed("InvalidExportTime", period.to_string()));
            }
        }
        let Some(archived) = archived else { return Ok(None) };
        let times = self.clamp_to_history(requested, archived.earliest_ms);
        Ok((times.last_ms() <= archived.latest_ms).then_some((times, meta, lineage)))
    }

    fn requested_times(&self) -> Times {
        let last_ms = exports::exported_until_ms(&self.export);
        match self.export.request.scope {
            ExportScope::Full { .. } => Times::Full { at_ms: last_ms },
            ExportScope::Incremental { from_ms, old_images, .. } => {
                Times::Incremental { from_ms, to_ms: last_ms, old_images }
            }
        }
    }

    /// Moves the start forward to `earliest_ms` if both are in the same second, or if an export of the current state
    /// was requested before the history began.
    fn clamp_to_history(&self, requested: Times, earliest_ms: u64) -> Times {
        let is_near = |ms: u64| ms / 1000 == earliest_ms / 1000;
        match requested {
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

    async fn write_manifests(
        &self,
        files: &Files,
        layout: &ExportLayout,
        data: &DataFiles<'_>,
        last_ms: u64,
        complete_ms: Option<u64>,
    ) -> Result<ExportOutcome, JobError> {
        let items = data.stored.iter().map(|file| file.items).sum();
        let listed = files_manifest(&data.stored);
        put_manifest(files, &layout.files_key(), listed, layout.files_checksums()).await?;
        let billed_bytes = exports::billed_bytes(&self.export, data.billed_bytes);
        let region = &self.archive.node.options.region;
        let ended_ms = self.archive.node.options.clock.now_ms();
        let summary =
            exports::manifest_summary(region, &self.export, last_ms, ended_ms, items, billed_bytes);
        put_manifest(files, &layout.summary_key(), summary, layout.summary_checksums()).await?;
        Ok(ExportOutcome::Completed { items, billed_bytes, last_ms: Some(last_ms), complete_ms })
    }
}

/// Writes the data files of one partition.
async fn write_part(
    objects: &Objects,
    part: &RestorePart,
    times: Times,
    data: &mut DataFiles<'_>,
    steps: &StepCounter,
) -> Result<(), JobError> {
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
) -> Result<(), JobError> {
    let sum = checksum(&manifest).into_bytes();
    files.put(key, manifest).await?;
    for key in checksum_keys {
        files.put(&key, sum.clone()).await?;
    }
    Ok(())
}
