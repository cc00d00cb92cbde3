//! Runs an import: reads the objects of a bucket into a table that is created for them.
//!
//! # Invariants
//!
//! - The table stays CREATING until all readable data is in it and in its indexes. Nothing else writes
//!   to it before then, so an import can be restarted.
//! - The partitions reject the import's writes before the table becomes active, because a deposed leader may still be
//!   sending such writes.
//! - A row is counted once, as imported or as an error. It counts as imported only if its partition
//!   has an item with that key.
//!
//! Tested by `cluster_tests/backup/{jobs,import_progress}.rs`.

use crate::archive::Archive;
use crate::jobs::files::Files;
use crate::jobs::import_window::{ImportWindow, WRITES_MAX};
use crate::jobs::steps::StepCounter;
use crate::jobs::{Attempts, JobError, OBJECTS_MAX};
use meridian_api::backend::BackendError;
use meridian_api::import_export::imports;
use meridian_base::{JobToken, Position};
use meridian_control::region::{
    Command, Done, Failure, ImportCommand, ImportCompression, ImportCounts, ImportRecord, Refusal,
};
use meridian_control::table::{IndexStatus, TableStatus};
use meridian_expression::{Condition, Predicate};
use meridian_interchange::{ErrorReport, IMPORT_ERRORS_FOLDER, ObjectReader, Row, report_key};
use meridian_model::item_bytes;
use meridian_partition::{Action, Returns, Write, WriteOutcome};
use meridian_replica::errors::item_error;
use meridian_replica::messages::items::{ItemRequest, ItemResponse};
use meridian_replica::tasks::backoff::Backoff;
use meridian_replica::tasks::task::Task;
use meridian_runtime as rt;
use object_store::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The assumed size of the items in a compressed file, as a multiple of its size.
const COMPRESSION_RATIO: u64 = 3;
/// How long a write is retried while its partition has no leader or no capacity.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between attempts to write an item, and between the first checks of the indexes.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between reports of the counts, and the longest one between checks of the indexes.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// How long the end of an import waits for its table to serve, or to be deleted.
const ACTIVE_TIMEOUT: Duration = Duration::from_secs(60);

/// One import.
pub struct Importer {
    pub archive: Arc<Archive>,
    /// The term in which this node leads the region group.
    pub term: u64,
    pub token: Option<JobToken>,
    pub import: ImportRecord,
    pub steps: StepCounter,
    /// The counts of the current attempt.
    pub counts: watch::Sender<ImportCounts>,
}

/// The progress of one attempt.
#[derive(Default)]
struct Progress {
    counts: ImportCounts,
    report: ErrorReport,
}

/// The index of a row, and the error if the row was rejected.
type RowOutcome = Result<(u64, Result<(), String>), JobError>;

impl Importer {
    /// Imports until the import ends or the returned task is dropped.
    pub fn start(self) -> Task {
        Task::start_background(self.run())
    }

    async fn run(self) {
        let id = self.import.id;
        let (counts, failure) = match self.import.counts {
            // The import was aborted, or an earlier leader has finished filling the table, successfully or not.
            Some(counts) => (counts, self.import.failure.clone()),
            None => {
                let (Progress { counts, report }, failure) = tokio::select! {
                    biased;
                    filled = self.fill_with_indexes() => filled,
                    never = self.report_counts() => never,
                };
                if let Some(report) = report.finish() {
                    self.upload_error_report(report).await;
                }
                self.commit_filled(counts, failure.clone()).await;
                (counts, failure)
            }
        };
        let failure = failure.or_else(|| rejected_rows_failure(counts));
        self.await_table().await;
        let at_ms = self.archive.node.options.clock.now_ms();
        tracing::info!(%id, ?failure, "an import has ended");
        self.archive
            .commit_job_command(
                self.term,
                &Command::Import(ImportCommand::End { id, at_ms, failure }),
            )
            .await;
    }

    async fn fill_with_indexes(&self) -> (Progress, Option<Failure>) {
        let filled = self.fill().await;
        self.archive.fence_ending_job(self.import.table, self.term).await;
        self.await_indexes().await;
        filled
    }

    /// Records the counts for DescribeImport.
    async fn report_counts(&self) -> ! {
        let mut reported = ImportCounts::default();
        loop {
            rt::sleep(REPORT_INTERVAL).await;
            let id = self.import.id;
            let counts = *self.counts.borrow();
            if counts != reported {
                let progress = Command::Import(ImportCommand::Progress { id, counts });
                if self.archive.node.propose_in_term(self.term, &progress).await.is_ok() {
                    reported = counts;
                }
            }
        }
    }

    /// Retries until all input is read. After a failure, the imported items stay in the table, as in DynamoDB.
    async fn fill(&self) -> (Progress, Option<Failure>) {
        let mut attempts = Attempts::new(self.import.id);
        let mut furthest = Progress::default();
        let failure = loop {
            let mut progress = Progress::default();
            let done = self.attempt(&mut progress).await;
            // The items of earlier attempts are also in the table, so the highest counts apply.
            if done.is_ok() || progress.counts.processed >= furthest.counts.processed {
                furthest = progress;
            }
            let Err(job_error) = done else { break None };
            if let Some(failure) = attempts.back_off_or_fail(job_error).await {
                break Some(failure);
            }
        };
        (furthest, failure)
    }

    async fn upload_error_report(&self, report: Vec<u8>) {
        let id = self.import.id;
        let key = report_key(&id.to_string());
        let put = match self.open_bucket().await {
            Ok(files) => files.try_put(&key, report).await,
            Err(job_error) => Err(job_error),
        };
        match put {
            Ok(()) => tracing::warn!(%id, key, "rows were not imported; see the report"),
            Err(error) => tracing::warn!(%id, why = %error, "cannot write the report of an import"),
        }
    }

    async fn commit_filled(&self, counts: ImportCounts, failure: Option<Failure>) {
        let id = self.import.id;
        self.archive
            .commit_job_command(
                self.term,
                &Command::Import(ImportCommand::Filled { id, counts, failure }),
            )
            .await;
    }

    /// Waits until the table is active or, after an abort, deleted. A client that sees the import end then finds the
    /// table in its final state.
    async fn await_table(&self) {
        let mut state = self.archive.node.control.watch_region();
        let settled = state.wait_for(|state| {
            let table = state.table_by_id(self.import.table);
            table.is_none_or(|it| !self.import.is_aborted && it.status != TableStatus::Creating)
        });
        let _ = rt::timeout(ACTIVE_TIMEOUT, settled).await;
    }

    /// Waits until the global indexes have all items, so that they are complete when a client sees the import end.
    async fn await_indexes(&self) {
        let mut backoff = Backoff::new(RETRY_INTERVAL, REPORT_INTERVAL);
        let mut indexed_max = 0;
        while let Some(indexed) = self.indexed_changes_if_lagging().await {
            if indexed > indexed_max {
                indexed_max = indexed;
                self.steps.advance();
            }
            backoff.wait().await;
        }
    }

    /// The number of changes that the indexes have applied; `None` once all are ACTIVE and known to lack no change.
    async fn indexed_changes_if_lagging(&self) -> Option<u64> {
        let state = self.archive.node.control.region_state();
        // The table may have been deleted, or another leader may have ended the import.
        let table =
            state.table_by_id(self.import.table).filter(|it| it.status == TableStatus::Creating)?;
        let wanted = &table.definition.global_indexes;
        if wanted.is_empty() {
            return None;
        }
        let known = self.archive.node.collect_contents(table.partitions.clone()).await;
        let indexed = known.values().flat_map(|contents| contents.indexed.values()).sum();
        let indexes = wanted.iter().map(|wanted| {
            let index = table.index(&wanted.index.name)?;
            (index.status == IndexStatus::Active).then_some(index.id.0)
        });
        let Some(indexes) = indexes.collect::<Option<Vec<u64>>>() else { return Some(indexed) };
        // The replica that reports may be behind its leader, which knows where the changes end.
        let end = ItemRequest::Changes(Position(0), 0);
        for partition in &table.partitions {
            let response =
                self.archive.node.items.send_to_partition(table.id, *partition, &end).await;
            let (Some(contents), Ok(ItemResponse::Changes(changes))) =
                (known.get(partition), response)
            else {
                return Some(indexed);
            };
            if indexes.iter().any(|index| contents.indexed.get(index) < Some(&changes.end.0)) {
                return Some(indexed);
            }
        }
        None
    }

    async fn open_bucket(&self) -> Result<Files, JobError> {
        let from = &self.import.request.from;
        let archive = Arc::clone(&self.archive);
        let bucket = from.bucket.clone();
        let opened = rt::blocking(move || archive.buckets.open_for_reading(&bucket)).await;
        Files::from_bucket(from, opened, &self.archive.bucket_traffic)
    }

    async fn attempt(&self, progress: &mut Progress) -> Result<(), JobError> {
        let files = self.open_bucket().await?;
        let prefix = self.import.request.from.prefix.as_deref();
        let mut objects = files.list_with_prefix(prefix.unwrap_or_default()).await?;
        objects.retain(|object| !object.location.as_ref().starts_with(IMPORT_ERRORS_FOLDER));
        if objects.len() > OBJECTS_MAX {
            let message = format!("There are more than {OBJECTS_MAX} objects to import");
            return Err(JobError::failed("LimitExceeded", message));
        }
        self.create_table(objects.iter().map(|object| object.size).sum()).await?;
        for object in &objects {
            self.import_object(&files, &object.location, progress).await?;
        }
        Ok(())
    }

    async fn create_table(&self, stored_bytes: u64) -> Result<(), JobError> {
        let request = &self.import.request;
        let bytes = match request.compression {
            ImportCompression::None => stored_bytes,
            ImportCompression::Gzip | ImportCompression::Zstd => {
                stored_bytes.saturating_mul(COMPRESSION_RATIO)
            }
        };
        let ranges = self.archive.ranges_for_bytes(&request.definition, bytes);
        let partitions = self.archive.node.placement(&ranges).await;
        let partitions = partitions.ok_or_else(|| {
            JobError::transient("too few nodes are available for the table's partitions")
        })?;
        let id = self.import.id;
        let at_ms = self.archive.node.options.clock.now_ms();
        let create = Command::Import(ImportCommand::MakeTable { id, partitions, at_ms });
        let create = self.archive.node.inherit_from_predecessor(
            &self.archive.node.control.global_state(),
            &request.table_name,
            None,
            create,
        );
        match self.archive.node.control.region(&create).await.map_err(JobError::transient)? {
            Ok(Done::Table(_)) => Ok(()),
            Ok(other) => Err(JobError::transient(format!(
                "unexpected result {other:?} of creating the table"
            ))),
            Err(Refusal::TableExists { .. }) => {
                let (code, message) =
                    imports::table_exists_failure(&self.import.request.table_name);
                Err(JobError::failed(code, message))
            }
            Err(Refusal::LimitExceeded) => {
                Err(JobError::failed("LimitExceeded", "There are too many tables"))
            }
            Err(refusal) => Err(JobError::transient(refusal)),
        }
    }

    async fn import_object(
        &self,
        files: &Files,
        path: &Path,
        progress: &mut Progress,
    ) -> Result<(), JobError> {
        // An object that was deleted after the listing counts as an error, as in DynamoDB.
        let Some(mut object) = files.read(path).await? else {
            self.count_row(progress, path, 0, Err("The object no longer exists".to_owned()));
            return Ok(());
        };
        let request = &self.import.request;
        let (format, compression) = imports::format(&request.format, request.compression);
        let attributes = &self.import.request.definition.attributes;
        let mut reader = ObjectReader::new(&format, compression, attributes);
        let mut in_flight = ImportWindow::empty();
        let mut permit = None;
        let earlier_bytes = progress.counts.bytes;
        let ended = loop {
            let bytes = match object.next_piece(compression).await {
                Ok(bytes) => bytes,
                // The writes in flight are still counted.
                Err(job_error) => break Err(job_error),
            };
            let rows = match &bytes {
                Some(bytes) => reader.push(bytes),
                None => reader.finish(),
            };
            progress.counts.bytes = earlier_bytes + reader.plain_bytes();
            for row in rows {
                while in_flight.is_full()
                    && let Some(done) = in_flight.next_outcome().await
                {
                    let (index, written) = done?;
                    self.count_row(progress, path, index, written);
                }
                if row.index.is_multiple_of(WRITES_MAX as u64) {
                    drop(permit.take());
                    permit = Some(
                        self.archive
                            .node
                            .hosting
                            .admission
                            .admit_background(self.import.table)
                            .await,
                    );
                }
                let row_bytes = row.item.as_ref().map_or(0, item_bytes);
                in_flight.push(row_bytes, self.write(row));
            }
            if bytes.is_none() || reader.has_ended() {
                break Ok(());
            }
        };
        while let Some(done) = in_flight.next_outcome().await {
            let (index, written) = done?;
            self.count_row(progress, path, index, written);
        }
        progress.counts.bytes = earlier_bytes + reader.plain_bytes();
        self.counts.send_replace(progress.counts);
        ended
    }

    fn count_row(
        &self,
        progress: &mut Progress,
        path: &Path,
        index: u64,
        written: Result<(), String>,
    ) {
        progress.counts.processed += 1;
        match written {
            Ok(()) => progress.counts.imported += 1,
            Err(error) => {
                progress.counts.errors += 1;
                let arn = imports::import_arn(&self.archive.node.options.region, &self.import);
                let bucket = &self.import.request.from.bucket;
                progress.report.add(&arn, bucket, path.as_ref(), index, &error);
            }
        }
        self.counts.send_replace(progress.counts);
        self.steps.advance();
    }

    /// Writes the item of a row through its partition's leader, unless an item with that key exists.
    async fn write(&self, row: Row) -> RowOutcome {
        let item = match row.item {
            Ok(item) => item,
            Err(error) => return Ok((row.index, Err(error.to_string()))),
        };
        let key = match imports::validate_item(&self.import.request.definition, &item) {
            Ok(key) => key,
            Err(error) => return Ok((row.index, Err(error))),
        };
        let action = Action::Put(item.into());
        let returns = Returns::default();
        let name = self.import.request.definition.key.partition.name.as_str();
        let missing = Predicate::NotExists(meridian_expression::Path::new(name));
        let put = Write { key, action, condition: Some(Condition::new(missing)), returns };
        let request = ItemRequest::Write(Arc::new(put));
        let deadline = rt::now() + WRITE_TIMEOUT;
        loop {
            let write_result = self
                .archive
                .node
                .items
                .write_for_job(self.import.table, &request, self.token)
                .await;
            match write_result.map_err(item_error) {
                // An existing item was written by this import, or later by a client. Of several items with the same
                // key, any one may remain.
                Ok(ItemResponse::Write(
                    WriteOutcome::Done(_) | WriteOutcome::ConditionFailed { .. },
                )) => {
                    return Ok((row.index, Ok(())));
                }
                Ok(ItemResponse::Write(WriteOutcome::Refused(refusal))) => {
                    return Ok((row.index, Err(refusal.to_string())));
                }
                Ok(other) => {
                    return Err(JobError::transient(format!(
                        "unexpected response to a put: {other:?}"
                    )));
                }
                // If the write was applied, the next attempt finds its item.
                Err(error) if rt::now() >= deadline => return Err(JobError::transient(error)),
                Err(BackendError::ResourceNotFound) if self.is_table_deleted() => {
                    return Err(JobError::failed("TableNotFound", "The table no longer exists"));
                }
                Err(_) => rt::sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// Whether the table was deleted, as opposed to not having reached this node's catalog yet.
    fn is_table_deleted(&self) -> bool {
        let state = self.archive.node.control.region_state();
        state.is_table_gone(self.import.table) && state.jobs().imports.contains_key(&self.import.id)
    }
}

fn rejected_rows_failure(counts: ImportCounts) -> Option<Failure> {
    let (code, message) = imports::ROWS_FAILED;
    (counts.errors > 0).then(|| Failure { code: code.to_owned(), message: message.to_owned() })
}
