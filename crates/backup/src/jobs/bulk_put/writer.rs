//! Writes the rows of a bulk put in chunks, under background admission and the operation's rate limit.
//!
//! # Invariants
//!
//! - Rows with the same key are in different chunks, and are therefore written in input order.
//! - Unlike a client's write, a write with an unknown outcome is sent again. If its condition then fails on an item
//!   that equals the row, the row counts as written.
//!
//! Tested by `cluster_tests/backup/bulk_puts`.

use super::operation::Operation;
use crate::jobs::JobError;
use futures_util::FutureExt;
use futures_util::future::join_all;
use meridian_api::import_export::bulk_puts;
use meridian_api::items::capacity::WRITE_UNIT_BYTES;
use meridian_base::JobToken;
use meridian_control::region::TableRecord;
use meridian_interchange::Row;
use meridian_model::LazyItem;
use meridian_partition::{Done, Write, WriteOutcome};
use meridian_replica::admission::Chunk;
use meridian_replica::messages::items::{ItemRequest, ItemResponse, put_bytes_of};
use meridian_replica::pacer::Pacer;
use meridian_replica::refused::ItemError;
use meridian_replica::tasks::backoff::Backoff;
use meridian_runtime as rt;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// The writes that are in flight together.
const CHUNK_MAX: Chunk = Chunk { items: 256, bytes: 1 << 20 };
/// How long a write is retried before the operation fails.
const WRITE_TIMEOUT: Duration = Duration::from_secs(600);
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// A valid row, or the reason why it is invalid.
pub type ValidatedRow = Result<Arc<Write>, String>;

pub enum Outcome {
    Written(Done),
    ConditionFailed { write: Arc<Write>, old: Option<LazyItem> },
    Invalid(String),
}

pub fn validate(table: &TableRecord, row: Row) -> ValidatedRow {
    let item = row.item.map_err(|error| error.to_string())?;
    let write = bulk_puts::row_to_write(&table.definition, item, row.condition);
    write.map(Arc::new).map_err(|error| error.message().unwrap_or_default())
}

pub fn write_units(item_bytes: usize) -> u64 {
    item_bytes.div_ceil(WRITE_UNIT_BYTES) as u64
}

pub struct Writer<'o> {
    operation: &'o Operation,
    pub token: Option<JobToken>,
    /// Counts write units.
    pacer: Option<Pacer>,
    /// When the last successful confirmation of the leadership began.
    confirmed: Mutex<Option<rt::Instant>>,
}

impl<'o> Writer<'o> {
    pub fn new(operation: &'o Operation) -> Self {
        Writer {
            operation,
            token: operation.archive.job_token(operation.term),
            pacer: operation.record.request.write_units_per_s_max.map(Pacer::new),
            confirmed: Mutex::default(),
        }
    }

    /// Removes a chunk from the front of `rows`, and returns its outcomes in order. `is_repeated` means that an
    /// earlier attempt may have written the rows. `before_send` is called with their number before the first write.
    pub async fn write_chunk(
        &self,
        rows: &mut VecDeque<ValidatedRow>,
        is_repeated: bool,
        before_send: impl FnOnce(u64),
    ) -> Result<Vec<Outcome>, JobError> {
        let admission = &self.operation.archive.node.hosting.admission;
        let chunk = take_chunk(rows, admission.limit_chunk(CHUNK_MAX));
        if let Some(pacer) = &self.pacer {
            let units = chunk.iter().flatten().map(|write| write_units(put_bytes_of(write))).sum();
            self.operation.interruptible(rt::sleep_until(pacer.reserve(units)).map(Ok)).await?;
        }
        let admitted = self.operation.archive.node.admit_job_writes(self.operation.record.table);
        let _permit = self.operation.interruptible(admitted.map(Ok)).await?;
        let table = self.confirm_leadership().await?;
        rt::intercept(rt::Point::BulkPutConfirmed).await;
        before_send(chunk.len() as u64);
        let writes = chunk.into_iter().map(|row| self.write(&table, row, is_repeated));
        join_all(writes).await.into_iter().collect()
    }

    /// As [`Operation::check_may_continue`], but a quorum confirms the leadership: a successor may have ended the operation, and
    /// clients may have written newer items since. Concurrent calls share a confirmation.
    async fn confirm_leadership(&self) -> Result<Arc<TableRecord>, JobError> {
        let called = rt::now();
        let mut confirmed = self.confirmed.lock().await;
        while confirmed.is_none_or(|began| began < called) {
            let began = rt::now();
            if self.operation.archive.node.confirmed_region_state().await.is_some() {
                *confirmed = Some(began);
            } else {
                self.operation.check_may_continue().await?;
                rt::sleep(BACKOFF_MIN).await;
            }
        }
        drop(confirmed);
        self.operation.check_may_continue().await
    }

    async fn write(
        &self,
        table: &Arc<TableRecord>,
        row: ValidatedRow,
        mut is_repeated: bool,
    ) -> Result<Outcome, JobError> {
        let write = match row {
            Ok(write) => write,
            Err(message) => return Ok(Outcome::Invalid(message)),
        };
        let request = ItemRequest::Write(Arc::clone(&write));
        let mut began = rt::now();
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        loop {
            let reason = match self
                .operation
                .archive
                .node
                .items
                .write_for_job(table.id, &request, self.token)
                .await
            {
                Ok(ItemResponse::Write(outcome)) => match outcome {
                    WriteOutcome::Done(done) => return Ok(Outcome::Written(done)),
                    WriteOutcome::Refused(refusal) => {
                        return Ok(Outcome::Invalid(refusal.to_string()));
                    }
                    WriteOutcome::ConditionFailed { old, old_bytes } => {
                        let is_written = is_repeated
                            && old.as_ref().map(LazyItem::to_item).as_ref() == write.action.item();
                        return Ok(if is_written {
                            Outcome::Written(Done { new_bytes: old_bytes, ..Done::default() })
                        } else {
                            Outcome::ConditionFailed { write, old }
                        });
                    }
                    WriteOutcome::Conflict => "a transaction holds the item".to_owned(),
                },
                Ok(_) => return Err(JobError::transient("unexpected response to a write")),
                Err(error) => {
                    is_repeated |= matches!(error, ItemError::Unknown | ItemError::Broken(_));
                    error.to_string()
                }
            };
            if began.elapsed() >= WRITE_TIMEOUT {
                let message = format!(
                    "An item could not be written for {} seconds: {reason}",
                    WRITE_TIMEOUT.as_secs()
                );
                return Err(JobError::failed("TableUnavailable", message));
            }
            backoff.wait().await;
            let current = self.operation.archive.node.await_current(table.id);
            if self.operation.interruptible(current.map(Ok)).await? {
                began = rt::now();
            }
            self.confirm_leadership().await?;
        }
    }
}

fn take_chunk(rows: &mut VecDeque<ValidatedRow>, limit: Chunk) -> Vec<ValidatedRow> {
    let mut keys = BTreeSet::new();
    let mut bytes = 0;
    let fits = |row: &&ValidatedRow| {
        let Ok(write) = row else { return true };
        let has_room = bytes < limit.bytes;
        bytes += put_bytes_of(write);
        has_room && keys.insert(write.key.encode().into_bytes())
    };
    let count = rows.iter().take(limit.items).take_while(fits).count();
    rows.drain(..count).collect()
}
