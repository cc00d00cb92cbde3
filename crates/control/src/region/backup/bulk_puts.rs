//! Bulk puts: their requests, checkpoints and outcomes.
//!
//! # Invariants
//!
//! - A table has at most one unfinished bulk put in a region.
//! - An operation ends once, and does not change afterwards.
//! - An operation whose cancellation was accepted ends as cancelled.
//!
//! Tested by `tests/bulk_puts.rs`.

use super::jobs::{
    self, BucketLocation, Failure, ImportCompression, ImportFormat, Job, JobId, TOKEN_KEPT_MS,
};
use crate::collections::shared::Shared;
use crate::region::RegionState;
use crate::region::command::{CommandResult, Done, Refusal};
use crate::stored;
use crate::table::{IndexStatus, ReplicaStatus, TableStatus};
use meridian_base::TableId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The maximum number of unfinished bulk puts in a region.
pub const BULK_PUTS_MAX: usize = 50;

pub type BulkPuts = BTreeMap<JobId, Shared<BulkRecord>>;

/// The parameters of StartBulkPutItems.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BulkRequest {
    pub token: Option<String>,
    pub table_name: String,
    pub input: BucketLocation,
    pub format: ImportFormat,
    pub compression: ImportCompression,
    pub output: BulkOutput,
    pub write_units_per_s_max: Option<u64>,
    pub is_accelerated: bool,
}

/// `OutputS3Configuration`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BulkOutput {
    /// Without a bucket, the operation writes no output.
    pub place: Option<BucketLocation>,
    pub sse_algorithm: Option<String>,
    pub sse_key: Option<String>,
    pub reports_errors: bool,
    pub reports_condition_failures: bool,
}

/// What is needed to authorize the start request again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BulkCaller {
    pub access_key: String,
    pub address: IpAddr,
    pub is_encrypted: bool,
    pub require_s3_permissions: bool,
}

/// A summary of the input objects, which are too many to store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BulkInput {
    pub bytes: u64,
    /// A checksum of their names, sizes and modification times.
    pub fingerprint: String,
}

/// The write units of the items that were written.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BulkUsage {
    pub table: u64,
    pub local_indexes: BTreeMap<String, u64>,
    pub global_indexes: BTreeMap<String, u64>,
    /// In bytes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub vector_indexes: BTreeMap<String, u64>,
}

/// How the processing of an input object ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectEnd {
    /// All of its rows were processed.
    Rows(u64),
    /// The object could not be read beyond the row with this index.
    MalformedAt(u64),
    /// It was deleted after it had been listed.
    Missing,
}

/// A position in the input, and the results of all rows before it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BulkProgress {
    /// Recorded before the first write.
    pub input: Option<BulkInput>,
    /// The index of the next row of the current object.
    pub row: u64,
    pub processed_items: u64,
    pub failed_items: u64,
    /// The stored bytes that were read from earlier objects.
    pub earlier_bytes: u64,
    /// The stored bytes that were read from the current object.
    pub object_bytes: u64,
    pub error_files: u64,
    pub condition_failure_files: u64,
    pub usage: BulkUsage,
    /// In an operation that has stopped early, how many rows after the counted ones may have been written.
    #[serde(default, skip_serializing_if = "stored::is_default")]
    pub uncounted_items_max: u64,
}

/// The request, progress and outcome of one bulk put.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BulkRecord {
    pub id: JobId,
    #[serde(with = "stored::id")]
    pub table: TableId,
    pub request: BulkRequest,
    /// `None` if the cluster does not require access keys.
    pub caller: Option<BulkCaller>,
    pub progress: BulkProgress,
    /// The objects before the current one, in name order. The list is dropped when the operation ends.
    pub finished: Vec<ObjectEnd>,
    /// Takes precedence over `failure`.
    pub is_cancelled: bool,
    pub ended_ms: Option<u64>,
    /// The failure of the operation. If it is set before the end, the operation was aborted with it.
    pub failure: Option<Failure>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BulkCommand {
    /// Starts an operation, or finds the one that the same token started.
    Start {
        id: JobId,
        request: Box<BulkRequest>,
        caller: Option<BulkCaller>,
    },
    /// Has no effect unless `object` is the number of the current object. With `end`, the next one becomes current.
    Checkpoint {
        id: JobId,
        object: usize,
        end: Option<ObjectEnd>,
        progress: Box<BulkProgress>,
    },
    Cancel {
        id: JobId,
    },
    /// As `Cancel`, but the operation ends with this failure.
    Abort {
        id: JobId,
        failure: Failure,
    },
    End {
        id: JobId,
        at_ms: u64,
        progress: Box<BulkProgress>,
        failure: Option<Failure>,
    },
}

impl BulkRecord {
    pub fn new(
        id: JobId,
        table: TableId,
        request: BulkRequest,
        caller: Option<BulkCaller>,
    ) -> Self {
        let progress = BulkProgress::default();
        BulkRecord {
            id,
            table,
            request,
            caller,
            progress,
            finished: Vec::new(),
            is_cancelled: false,
            ended_ms: None,
            failure: None,
        }
    }

    /// Whether the operation has been cancelled or aborted.
    pub fn is_stopping(&self) -> bool {
        self.is_cancelled || self.failure.is_some()
    }
}

impl Job for Shared<BulkRecord> {
    fn token(&self) -> Option<&str> {
        self.request.token.as_deref()
    }

    fn ended_ms(&self) -> Option<u64> {
        self.ended_ms
    }

    /// The lifetime of the token begins with the request, not with the end of the operation.
    fn has_token(&self, token: &str, at_ms: u64) -> bool {
        self.token() == Some(token) && at_ms <= self.id.at_ms.saturating_add(TOKEN_KEPT_MS)
    }
}

impl RegionState {
    pub fn bulk_puts(&self) -> &Shared<BulkPuts> {
        &self.bulk_puts
    }

    /// The unfinished bulk puts, oldest first.
    pub fn unfinished_bulk_puts(&self) -> impl Iterator<Item = &Shared<BulkRecord>> {
        self.bulk_puts.values().filter(|record| record.ended_ms.is_none())
    }

    /// Refuses if the table has an unfinished bulk put or rewind. All jobs of a table share one job fence, so only one
    /// can run.
    pub fn check_no_bulk_put(&self, table: TableId) -> Result<(), Refusal> {
        let is_running = self.unfinished_bulk_puts().any(|record| record.table == table)
            || self.unfinished_rewinds().any(|record| record.plan.table == table);
        if is_running { Err(Refusal::BulkPutRunning) } else { Ok(()) }
    }

    pub(crate) fn change_bulk_put(&mut self, command: &BulkCommand) -> CommandResult {
        match command {
            BulkCommand::Start { id, request, caller } => {
                return self.start_bulk_put(*id, request, caller.clone());
            }
            BulkCommand::Checkpoint { id, object, end, progress } => {
                let record = self.unfinished_bulk_put(*id)?;
                if *object == record.finished.len() {
                    record.finished.extend(end);
                    record.progress.clone_from(progress);
                }
            }
            BulkCommand::Cancel { id } => self.unfinished_bulk_put(*id)?.is_cancelled = true,
            BulkCommand::Abort { id, failure } => {
                self.unfinished_bulk_put(*id)?.failure.get_or_insert_with(|| failure.clone());
            }
            BulkCommand::End { id, at_ms, progress, failure } => {
                let record = self.unfinished_bulk_put(*id)?;
                record.progress.clone_from(progress);
                record.finished = Vec::new();
                record.ended_ms = Some(*at_ms);
                record.failure = record.failure.take().or_else(|| failure.clone());
            }
        }
        Ok(Done::Changed)
    }

    fn unfinished_bulk_put(&mut self, id: JobId) -> Result<&mut BulkRecord, Refusal> {
        let record = self.bulk_puts.get_mut(&id).filter(|record| record.ended_ms.is_none());
        Ok(record.ok_or(Refusal::JobNotFound)?)
    }

    fn start_bulk_put(
        &mut self,
        id: JobId,
        request: &BulkRequest,
        caller: Option<BulkCaller>,
    ) -> CommandResult {
        if let Some(known) =
            jobs::find_by_token(&self.bulk_puts, request.token.as_deref(), id.at_ms)
        {
            let is_same = known.request == *request;
            return if is_same { Ok(Done::Job(known.id)) } else { Err(Refusal::OtherParameters) };
        }
        let table = self.bulk_put_target(&request.table_name)?;
        if self.unfinished_bulk_puts().count() >= BULK_PUTS_MAX || self.bulk_puts.contains_key(&id)
        {
            return Err(Refusal::LimitExceeded);
        }
        jobs::prune(&mut self.bulk_puts, id.at_ms);
        self.bulk_puts.insert(id, Shared::new(BulkRecord::new(id, table, request.clone(), caller)));
        Ok(Done::Job(id))
    }

    /// Finds a table whose state allows a bulk put to start.
    fn bulk_put_target(&self, name: &str) -> Result<TableId, Refusal> {
        let table = self.tables.get(name).filter(|table| table.is_visible());
        let table = table.ok_or(Refusal::TableNotFound)?;
        if !table.serves() {
            return Err(Refusal::InUse { status: table.status });
        }
        let mut replicas = table.global.iter().flat_map(|global| global.replicas.values());
        if table.sharing.request.is_some()
            || table.global.as_ref().is_some_and(|global| global.is_changing_consistency())
            || replicas.any(|it| matches!(it, ReplicaStatus::Creating | ReplicaStatus::Deleting))
        {
            return Err(Refusal::InUse { status: TableStatus::Updating });
        }
        let mut indexes =
            table.definition.global_indexes.iter().map(|it| table.index(&it.index.name));
        if indexes.any(|index| index.is_none_or(|index| index.status == IndexStatus::Creating)) {
            return Err(Refusal::IndexBusy);
        }
        self.check_no_bulk_put(table.id)?;
        Ok(table.id)
    }
}
