//! Runs an import: reads the objects of a bucket into a table that is created for them.
//!
//! # Invariants
//!
//! - The table stays CREATING until all readable data is in it and in its indexes. Nothing else writes
//!   to it before then, so an import can be restarted.
//! - The partitions refuse its writes before the table serves, because a deposed leader may still be sending them. Below
//!   `Feature::JobFences`, those can only recreate deleted items, because no existing item is overwritten.
//! - A row is counted once, as imported or as an error. It counts as imported only if its partition
//!   has an item with that key.
//!
//! Tested by `cluster_tests/backup/{jobs,import_progress}.rs`.

use crate::archive::Archive;
use crate::jobs::files::Files;
use crate::jobs::steps::Steps;
use crate::jobs::{Attempts, OBJECTS_MAX, Stop};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use meridian_api::backend::BackendError;
use meridian_api::import_export::imports;
use meridian_base::{JobToken, Position};
use meridian_control::feature_level::Feature;
use meridian_control::region::{
    Command, Done, Failure, ImportCommand, ImportCompression, ImportCounts, ImportRecord, Refusal,
};
use meridian_control::table::{IndexStatus, TableStatus};
use meridian_expression::{Condition, Predicate};
use meridian_interchange::{ErrorReport, IMPORT_ERRORS_FOLDER, ObjectReader, Row, report_key};
use meridian_partition::{Action, Returns, Write, WriteOutcome};
use meridian_replica::errors::item_error;
use meridian_replica::messages::items::{ItemAnswer, ItemRequest};
use meridian_replica::tasks::backoff::Backoff;
use meridian_replica::tasks::task::Task;
use meridian_runtime as rt;
use object_store::path::Path;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The assumed size of the items in a compressed file, as a multiple of its size.
const COMPRESSION_RATIO: u64 = 3;
/// Writes under way at a time.
const IN_FLIGHT_MAX: usize = 64;
/// How long a write is tried again while its partition has no leader or no room.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between attempts to write an item, and between the first checks of the indexes.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between reports of the counts, and the longest one between checks of the indexes.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// How long the table waits for its global indexes below `Feature::Cancellation`, where nothing else ends the wait.
const INDEXES_TIMEOUT: Duration = Duration::from_secs(600);
/// How long the end of an import waits for its table to serve, or to be deleted.
const ACTIVE_TIMEOUT: Duration = Duration::from_secs(60);

/// One import.
pub struct Importer {
    pub node: Arc<Archive>,
    /// In which term it leads the region group.
    pub term: u64,
    pub token: Option<JobToken>,
    pub import: ImportRecord,
    pub steps: Steps,
    /// The counts of the current attempt.
    pub counts: watch::Sender<ImportCounts>,
}

/// What was read so far.
#[derive(Default)]
struct Progress {
    counts: ImportCounts,
    report: ErrorReport,
}

/// A row that is written, or why it is not.
type Written = Result<(u64, Result<(), String>), Stop>;

impl Importer {
    /// Starts to import; ends with the task.
    pub fn start(self) -> Task {
        Task::start_background(self.run())
    }

    async fn run(self) {
        let id = self.import.id;
        let (counts, failure) = match self.import.counts {
            // It was aborted, or an earlier leader has filled the table or has failed to.
            Some(counts) => (counts, self.import.failure.clone()),
            None => {
                let (Progress { counts, report }, failure) = tokio::select! {
                    biased;
                    filled = self.fill_with_indexes() => filled,
                    never = self.report_counts() => match never {},
                };
                if let Some(report) = report.finish() {
                    self.report(report).await;
                }
                self.filled(counts, failure.clone()).await;
                (counts, failure)
            }
        };
        let failure = failure.or_else(|| rows_failed(counts));
        self.await_table().await;
        let at_ms = self.node.options.clock.now_ms();
        tracing::info!(%id, ?failure, "an import has ended");
        self.node
            .report_job(self.term, &Command::Import(ImportCommand::End { id, at_ms, failure }))
            .await;
    }

    async fn fill_with_indexes(&self) -> (Progress, Option<Failure>) {
        let filled = self.fill().await;
        self.node.fence_ending_job(self.import.table, self.term).await;
        if self.node.feature_level().allows(Feature::Cancellation) {
            self.await_indexes().await;
        } else if filled.1.is_none() {
            let _ = rt::timeout(INDEXES_TIMEOUT, self.await_indexes()).await;
        }
        filled
    }

    /// Records the counts for DescribeImport.
    async fn report_counts(&self) -> Infallible {
        let mut reported = ImportCounts::default();
        loop {
            rt::sleep(REPORT_INTERVAL).await;
            let (id, counts) = (self.import.id, *self.counts.borrow());
            if counts != reported && self.node.feature_level().allows(Feature::Cancellation) {
                let progress = Command::Import(ImportCommand::Progress { id, counts });
                if self.node.propose_in_term(self.term, &progress).await.is_ok() {
                    reported = counts;
                }
            }
        }
    }

    /// Tries until all is read. What is in the table when it fails stays there, as on the service.
    async fn fill(&self) -> (Progress, Option<Failure>) {
        let mut attempts = Attempts::of(self.import.id);
        let mut furthest = Progress::default();
        let failure = loop {
            let mut progress = Progress::default();
            let done = self.attempt(&mut progress).await;
            // What an attempt before this one wrote is in the table too.
            if done.is_ok() || progress.counts.processed >= furthest.counts.processed {
                furthest = progress;
            }
            let Err(stop) = done else { break None };
            if let Some(failure) = attempts.after(stop).await {
                break Some(failure);
            }
        };
        (furthest, failure)
    }

    async fn report(&self, report: Vec<u8>) {
        let id = self.import.id;
        let key = report_key(&id.to_string());
        let put = match self.files().await {
            Ok(files) => files.try_put(&key, report).await,
            Err(stop) => Err(stop),
        };
        match put {
            Ok(()) => tracing::warn!(%id, key, "rows were not imported; see the report"),
            Err(why) => tracing::warn!(%id, %why, "cannot write the report of an import"),
        }
    }

    async fn filled(&self, counts: ImportCounts, failure: Option<Failure>) {
        let id = self.import.id;
        self.node
            .report_job(self.term, &Command::Import(ImportCommand::Filled { id, counts, failure }))
            .await;
    }

    /// Waits until the table serves, or is gone if the import was aborted, so that a client who sees the end finds it so.
    async fn await_table(&self) {
        let mut state = self.node.control.watch_region();
        let settled = state.wait_for(|state| {
            let table = state.table_by_id(self.import.table);
            table.is_none_or(|it| !self.import.is_aborted && it.status != TableStatus::Creating)
        });
        let _ = rt::timeout(ACTIVE_TIMEOUT, settled).await;
    }

    /// Waits until the global indexes have all that is in the table, so that they do when the import is seen
    /// to have ended.
    async fn await_indexes(&self) {
        let (mut backoff, mut indexed_max) = (Backoff::new(RETRY_INTERVAL, REPORT_INTERVAL), 0);
        while let Some(indexed) = self.indexed_while_behind().await {
            if indexed > indexed_max {
                indexed_max = indexed;
                self.steps.advance();
            }
            backoff.wait().await;
        }
    }

    /// The number of changes that the indexes have taken; `None` once all are ACTIVE and known to lack no change.
    async fn indexed_while_behind(&self) -> Option<u64> {
        let state = self.node.control.region_state();
        // It may be gone, or another leader may have ended the import.
        let table =
            state.table_by_id(self.import.table).filter(|it| it.status == TableStatus::Creating)?;
        let wanted = &table.definition.global_indexes;
        if wanted.is_empty() {
            return None;
        }
        let known = self.node.contents(table.partitions.clone()).await;
        let indexed = known.values().flat_map(|contents| contents.indexed.values()).sum();
        let indexes = wanted.iter().map(|wanted| {
            let index = table.index(&wanted.index.name)?;
            (index.status == IndexStatus::Active).then_some(index.id.0)
        });
        let Some(indexes) = indexes.collect::<Option<Vec<u64>>>() else { return Some(indexed) };
        // The replica that reports may be behind its leader, which knows where the changes end.
        let end = ItemRequest::Changes(Position(0), 0);
        for partition in &table.partitions {
            let response = self.node.items.at_partition(table.id, *partition, &end).await;
            let (Some(contents), Ok(ItemAnswer::Changes(changes))) =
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

    async fn files(&self) -> Result<Files, Stop> {
        let from = &self.import.request.from;
        let (node, bucket) = (Arc::clone(&self.node), from.bucket.clone());
        let opened = rt::blocking(move || node.buckets.to_read(&bucket)).await;
        Files::of(from, opened, &self.node.bucket_traffic)
    }

    async fn attempt(&self, progress: &mut Progress) -> Result<(), Stop> {
        let files = self.files().await?;
        let prefix = self.import.request.from.prefix.as_deref();
        let mut objects = files.under(prefix.unwrap_or_default()).await?;
        objects.retain(|object| !object.location.as_ref().starts_with(IMPORT_ERRORS_FOLDER));
        if objects.len() > OBJECTS_MAX {
            let what = format!("There are more than {OBJECTS_MAX} objects to import");
            return Err(Stop::failed("LimitExceeded", what));
        }
        self.make_table(objects.iter().map(|object| object.size).sum()).await?;
        for object in &objects {
            self.read(&files, &object.location, progress).await?;
        }
        Ok(())
    }

    async fn make_table(&self, stored_bytes: u64) -> Result<(), Stop> {
        let request = &self.import.request;
        let bytes = match request.compression {
            ImportCompression::None => stored_bytes,
            ImportCompression::Gzip | ImportCompression::Zstd => {
                stored_bytes.saturating_mul(COMPRESSION_RATIO)
            }
        };
        let ranges = self.node.ranges_for_bytes(&request.definition, bytes);
        let partitions = self.node.placement(&ranges).await;
        let partitions = partitions
            .ok_or_else(|| Stop::again("too few nodes are available for the table's partitions"))?;
        let (id, at_ms) = (self.import.id, self.node.options.clock.now_ms());
        let make = Command::Import(ImportCommand::MakeTable { id, partitions, at_ms });
        let make = self.node.as_successor(
            &self.node.control.global_state(),
            (&request.table_name, None),
            make,
        );
        match self.node.control.region(&make).await.map_err(Stop::again)? {
            Ok(Done::Table(_)) => Ok(()),
            Ok(other) => {
                Err(Stop::again(format!("unexpected result {other:?} of creating the table")))
            }
            Err(Refusal::TableExists { .. }) => {
                let (code, message) = imports::table_exists(&self.import.request.table_name);
                Err(Stop::failed(code, message))
            }
            Err(Refusal::LimitExceeded) => {
                Err(Stop::failed("LimitExceeded", "There are too many tables"))
            }
            Err(refusal) => Err(Stop::again(refusal)),
        }
    }

    async fn read(&self, files: &Files, path: &Path, progress: &mut Progress) -> Result<(), Stop> {
        // An object that is gone since it was listed is an error, as on the service.
        let Some(mut object) = files.read(path).await? else {
            self.count(progress, path, 0, Err("The object no longer exists".to_owned()));
            return Ok(());
        };
        let request = &self.import.request;
        let (format, compression) = imports::format(&request.format, request.compression);
        let attributes = &self.import.request.definition.attributes;
        let mut reader = ObjectReader::new(&format, compression, attributes);
        let (mut in_flight, mut permit) = (FuturesUnordered::new(), None);
        let earlier_bytes = progress.counts.bytes;
        let ended = loop {
            let bytes = match object.next().await {
                Ok(bytes) => bytes,
                // What is under way is counted all the same.
                Err(stop) => break Err(stop),
            };
            let rows = match &bytes {
                Some(bytes) => reader.push(bytes),
                None => reader.finish(),
            };
            progress.counts.bytes = earlier_bytes + reader.plain_bytes();
            for row in rows {
                if in_flight.len() >= IN_FLIGHT_MAX
                    && let Some(done) = in_flight.next().await
                {
                    let (index, written) = done?;
                    self.count(progress, path, index, written);
                }
                if row.index.is_multiple_of(IN_FLIGHT_MAX as u64) {
                    drop(permit.take());
                    permit = Some(self.node.hosting.admission.background(self.import.table).await);
                }
                in_flight.push(self.write(row));
            }
            if bytes.is_none() || reader.is_over() {
                break Ok(());
            }
        };
        while let Some(done) = in_flight.next().await {
            let (index, written) = done?;
            self.count(progress, path, index, written);
        }
        progress.counts.bytes = earlier_bytes + reader.plain_bytes();
        self.counts.send_replace(progress.counts);
        ended
    }

    fn count(&self, progress: &mut Progress, path: &Path, index: u64, written: Result<(), String>) {
        progress.counts.processed += 1;
        match written {
            Ok(()) => progress.counts.imported += 1,
            Err(error) => {
                progress.counts.errors += 1;
                let arn = imports::import_arn(&self.node.options.region, &self.import);
                let bucket = &self.import.request.from.bucket;
                progress.report.add(&arn, bucket, path.as_ref(), index, &error);
            }
        }
        self.counts.send_replace(progress.counts);
        self.steps.advance();
    }

    /// Writes the item of a row, by whoever leads its partition, unless there is one of its key.
    async fn write(&self, row: Row) -> Written {
        let item = match row.item {
            Ok(item) => item,
            Err(error) => return Ok((row.index, Err(error.to_string()))),
        };
        let key = match imports::checked(&self.import.request.definition, &item) {
            Ok(key) => key,
            Err(error) => return Ok((row.index, Err(error))),
        };
        let (action, returns) = (Action::Put(item), Returns::default());
        let name = self.import.request.definition.key.partition.name.as_str();
        let missing = Predicate::NotExists(meridian_expression::Path::new(name));
        let put = Write { key, action, condition: Some(Condition::new(missing)), returns };
        let request = ItemRequest::Write(Arc::new(put));
        let deadline = rt::now() + WRITE_TIMEOUT;
        loop {
            let answer =
                self.node.items.write_for_job(self.import.table, &request, self.token).await;
            match answer.map_err(item_error) {
                // What is there was put by this import, or by a client since: of several items with one
                // key any may stay.
                Ok(ItemAnswer::Write(
                    WriteOutcome::Done(_) | WriteOutcome::ConditionFailed { .. },
                )) => {
                    return Ok((row.index, Ok(())));
                }
                Ok(ItemAnswer::Write(WriteOutcome::Refused(refusal))) => {
                    return Ok((row.index, Err(refusal.to_string())));
                }
                Ok(other) => {
                    return Err(Stop::again(format!("unexpected response to a put: {other:?}")));
                }
                // It may have been applied: then the next attempt finds it.
                Err(error) if rt::now() >= deadline => return Err(Stop::again(error)),
                Err(BackendError::ResourceNotFound) if self.is_known() => {
                    return Err(Stop::failed("TableNotFound", "The table no longer exists"));
                }
                Err(_) => rt::sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// True when this node's catalog has come past the making of the table.
    fn is_known(&self) -> bool {
        let state = self.node.control.region_state();
        state.is_table_gone(self.import.table) && state.jobs().imports.contains_key(&self.import.id)
    }
}

fn rows_failed(counts: ImportCounts) -> Option<Failure> {
    let (code, message) = imports::ROWS_FAILED;
    (counts.errors > 0).then(|| Failure { code: code.to_owned(), message: message.to_owned() })
}
