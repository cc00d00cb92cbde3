//! Moves a bulk put through its input, and accounts for every row.
//!
//! # Invariants
//!
//! - A manifest is written only after the reports of all rows that it lists.
//!
//! Tested by `cluster_tests/backup/bulk_puts`.

use super::input::{BATCH_ROWS_MAX, Input};
use super::operation::Operation;
use super::output::Output;
use super::writer::{Outcome, Writer, validate, write_units};
use crate::jobs::JobError;
use futures_util::FutureExt;
use meridian_api::BulkAccess;
use meridian_api::items::capacity::Consumed;
use meridian_control::region::{
    BulkCommand, BulkProgress, BulkUsage, Failure, ObjectEnd, TableRecord,
};
use meridian_interchange::{ProcessedRows, RejectedRow, Row, RowError, add_manifest_line};
use meridian_model::LazyItem;
use meridian_partition::Done;
use object_store::ObjectMeta;
use std::collections::VecDeque;
use std::sync::Arc;

pub struct Loader<'o> {
    operation: &'o Operation,
    writer: Writer<'o>,
    /// The progress that the region group has committed.
    pub checkpoint: BulkProgress,
    pub progress: BulkProgress,
    /// The objects before the current one.
    finished: Vec<ObjectEnd>,
    input: Option<Arc<Input>>,
    output: Option<Output<'o>>,
    /// Whether an earlier attempt may have written the current batch.
    is_repeated: bool,
    /// An upper bound of the rows that were sent to the table, counted from the start of the input.
    sent_items: u64,
}

impl<'o> Loader<'o> {
    pub fn new(operation: &'o Operation) -> Self {
        let checkpoint = &operation.record.progress;
        // An earlier leader may have written one more batch.
        let unknown = if checkpoint.input.is_some() { BATCH_ROWS_MAX as u64 } else { 0 };
        Loader {
            sent_items: checkpoint.processed_items + unknown,
            operation,
            writer: Writer::new(operation),
            checkpoint: operation.record.progress.clone(),
            progress: operation.record.progress.clone(),
            finished: operation.record.finished.clone(),
            input: None,
            output: None,
            is_repeated: false,
        }
    }

    /// Processes the input after the checkpoint, and writes the manifest. Returns a failure if an object was abandoned.
    pub async fn load(&mut self) -> Result<Option<Failure>, JobError> {
        let operation = self.operation;
        self.reset_to_checkpoint();
        self.is_repeated = self.checkpoint.input.is_some();
        operation.check_may_continue().await?;
        if self.is_repeated {
            // A delayed write of an earlier leader could follow a later row with the same key.
            let fenced = operation.archive.fence_jobs(operation.record.table, self.writer.token);
            operation.interruptible(fenced.map(Ok)).await?;
        }
        let input = operation.interruptible(self.list()).await?;
        self.output = operation.interruptible(Output::open(operation)).await?;
        self.commit(None).await?;
        for object in input.objects.iter().skip(self.finished.len()) {
            let end = self.load_object(&input, object).await?;
            self.commit(Some(end)).await?;
            self.is_repeated = false;
        }
        self.sent_items = self.progress.processed_items;
        self.finish_output().await?;
        Ok(self.incomplete_input_failure(&input))
    }

    /// How many rows after the counted ones may have been written.
    pub fn uncounted_items_max(&self) -> u64 {
        self.sent_items.saturating_sub(self.progress.processed_items)
    }

    /// Discards the counts and reports since the checkpoint.
    fn reset_to_checkpoint(&mut self) {
        (self.progress, self.output) = (self.checkpoint.clone(), None);
    }

    async fn list(&mut self) -> Result<Arc<Input>, JobError> {
        let input = Arc::new(Input::list(self.operation).await?);
        let summary = input.summary();
        if *self.progress.input.get_or_insert_with(|| summary.clone()) != summary {
            let message =
                "The operation cannot resume because input objects were added, changed or deleted";
            return Err(JobError::failed("InputChanged", message));
        }
        Ok(Arc::clone(self.input.insert(input)))
    }

    /// Commits every batch of an object except the last.
    async fn load_object(
        &mut self,
        input: &Input,
        object: &ObjectMeta,
    ) -> Result<ObjectEnd, JobError> {
        let operation = self.operation;
        let source_arn = self.arn_of(object);
        let opened = input.open(&operation.record.request, object, self.progress.row);
        let Some(mut batches) = operation.interruptible(opened).await? else {
            if let Some(output) = &mut self.output {
                let index = self.progress.row;
                let message = "The object no longer exists";
                output.add_error(&RejectedRow {
                    source_arn: &source_arn,
                    index,
                    message,
                    new: None,
                    old: None,
                });
            }
            return Ok(ObjectEnd::Missing);
        };
        loop {
            let permit = operation
                .archive
                .node
                .hosting
                .admission
                .admit_background(operation.record.table)
                .await;
            let rows = operation.interruptible(batches.next_part()).await?;
            drop(permit);
            let malformed =
                rows.last().filter(|row| row.item.as_ref().is_err_and(RowError::ends_object));
            let malformed = malformed.map(|row| ObjectEnd::MalformedAt(row.index));
            self.progress.object_bytes = batches.read_bytes;
            self.load_part(&source_arn, rows).await?;
            if !batches.is_batch_complete() {
                continue;
            }
            self.sent_items = self.progress.processed_items;
            if batches.is_exhausted() {
                return Ok(malformed.unwrap_or(ObjectEnd::Rows(self.progress.row)));
            }
            self.commit(None).await?;
            self.is_repeated = false;
        }
    }

    async fn load_part(&mut self, source_arn: &str, rows: Vec<Row>) -> Result<(), JobError> {
        let table = self.operation.check_may_continue().await?;
        let mut rows: VecDeque<_> = rows.into_iter().map(|row| validate(&table, row)).collect();
        while !rows.is_empty() {
            let counted = self.progress.processed_items;
            let sent = &mut self.sent_items;
            let before_send = |rows: u64| *sent = (*sent).max(counted + rows);
            let outcomes =
                self.writer.write_chunk(&mut rows, self.is_repeated, before_send).await?;
            self.operation.steps.advance();
            for outcome in outcomes {
                self.count(&table, source_arn, &outcome);
                if self.output.as_ref().is_some_and(Output::is_full) {
                    self.flush().await?;
                }
            }
        }
        Ok(())
    }

    fn count(&mut self, table: &TableRecord, source_arn: &str, outcome: &Outcome) {
        let index = self.progress.row;
        self.progress.row += 1;
        self.progress.processed_items += 1;
        let label = match outcome {
            Outcome::Written(done) => {
                add_usage(&mut self.progress.usage, table, done);
                "written"
            }
            Outcome::ConditionFailed { write, old } => {
                if let Some(output) = &mut self.output {
                    let message = "The conditional request failed";
                    let new = write.action.item();
                    let old = old.as_ref().map(LazyItem::to_item);
                    let old = old.as_ref();
                    output.add_condition_failure(&RejectedRow {
                        source_arn,
                        index,
                        message,
                        new,
                        old,
                    });
                }
                "condition_failed"
            }
            Outcome::Invalid(message) => {
                self.progress.failed_items += 1;
                if let Some(output) = &mut self.output {
                    output.add_error(&RejectedRow {
                        source_arn,
                        index,
                        message,
                        new: None,
                        old: None,
                    });
                }
                "invalid"
            }
        };
        metrics::counter!("meridian_bulk_put_items_total", "outcome" => label).increment(1);
    }

    async fn flush(&mut self) -> Result<(), JobError> {
        let Some(output) = &mut self.output else { return Ok(()) };
        // Rows whose reports are lost must not count as processed.
        output.flush(&mut self.progress).await.inspect_err(|_| self.reset_to_checkpoint())
    }

    /// Commits a checkpoint. With `end`, it is at the start of the next object.
    async fn commit(&mut self, end: Option<ObjectEnd>) -> Result<(), JobError> {
        self.flush().await?;
        let object = self.finished.len();
        if let Some(end) = end {
            self.finished.push(end);
            self.progress.earlier_bytes += std::mem::take(&mut self.progress.object_bytes);
            self.progress.row = 0;
        }
        let id = self.operation.record.id;
        let progress = Box::new(self.progress.clone());
        self.operation.commit(BulkCommand::Checkpoint { id, object, end, progress }).await;
        self.checkpoint = self.progress.clone();
        Ok(())
    }

    /// Uploads the remaining reports and the manifest, unless the operation stopped before its first checkpoint.
    pub async fn finish_output(&mut self) -> Result<(), JobError> {
        if self.checkpoint.input.is_none() || self.operation.record.request.output.place.is_none() {
            return Ok(());
        }
        self.operation.authorize(BulkAccess::Report).await?;
        self.flush().await?;
        let input = match self.input.clone() {
            Some(input) => input,
            None => self.list().await?,
        };
        if self.output.is_none() {
            self.output = Output::open(self.operation).await?;
        }
        let manifest = self.manifest(&input);
        let Some(output) = &self.output else { return Ok(()) };
        output.put_manifest(manifest).await
    }

    fn manifest(&self, input: &Input) -> Vec<u8> {
        let finished = self.finished.iter().map(|end| match *end {
            ObjectEnd::Rows(rows) => ProcessedRows::Fully(rows),
            ObjectEnd::MalformedAt(row) => ProcessedRows::Partially(row),
            ObjectEnd::Missing => ProcessedRows::Unavailable,
        });
        let mut states = finished.chain([ProcessedRows::Partially(self.progress.row)]);
        let mut manifest = Vec::new();
        for object in &input.objects {
            let etag = object.e_tag.as_deref().unwrap_or_default();
            let processed = states.next().unwrap_or(ProcessedRows::Partially(0));
            add_manifest_line(&mut manifest, &self.arn_of(object), etag, processed);
        }
        manifest
    }

    fn incomplete_input_failure(&self, input: &Input) -> Option<Failure> {
        let mut reasons =
            input.objects.iter().zip(&self.finished).filter_map(|(object, end)| match end {
                ObjectEnd::Rows(_) => None,
                ObjectEnd::MalformedAt(row) => Some(format!(
                    "{} is malformed at item {row}; the ERROR output gives the reason",
                    object.location
                )),
                ObjectEnd::Missing => Some(format!("{} no longer exists", object.location)),
            });
        let first = reasons.next()?;
        let count = reasons.count() + 1;
        let message = format!(
            "{count} of {} input objects could not be read completely: {first}",
            input.objects.len()
        );
        Some(Failure { code: "InputNotFullyProcessed".to_owned(), message })
    }

    fn arn_of(&self, object: &ObjectMeta) -> String {
        format!("arn:aws:s3:::{}/{}", self.operation.record.request.input.bucket, object.location)
    }
}

fn add_usage(usage: &mut BulkUsage, table: &TableRecord, done: &Done) {
    usage.table += write_units(done.new_bytes);
    let consumed = Consumed::of_write(table, done);
    for (totals, added) in [
        (&mut usage.local_indexes, consumed.local),
        (&mut usage.global_indexes, consumed.global),
        (&mut usage.vector_indexes, consumed.vector),
    ] {
        for (index, units) in added {
            *totals.entry(index).or_default() += units as u64;
        }
    }
}
