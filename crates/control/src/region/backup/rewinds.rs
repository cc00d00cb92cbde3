//! Rewinds: their plans, checkpoints and outcomes.
//!
//! # Invariants
//!
//! - A table has at most one unfinished rewind or bulk put in a region.
//! - A record contains no keys or values. Its position is a count, and its filter is encrypted and dropped at the end.
//! - A checkpoint only advances, and a rewind does not change after its end.
//!
//! Tested by `tests/rewinds.rs`.

use super::bulk_puts::BulkCaller;
use super::jobs::{self, Failure, Job, JobId};
use crate::collections::shared::Shared;
use crate::global::operations::Outcome;
use crate::region::RegionState;
use crate::region::command::{CommandResult, Done, Refusal};
use crate::stored;
use meridian_base::TableId;
use serde::{Deserialize, Serialize};

/// The maximum number of unfinished rewinds in a region.
const REWINDS_MAX: usize = 50;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewindPlan {
    #[serde(with = "stored::id")]
    pub table: TableId,
    pub table_name: String,
    /// The writes after this time, up to and including `until_ms`, are undone.
    pub to_ms: u64,
    pub until_ms: u64,
    /// A `FilterSpecification` as a sealed object of the table's archive, in hexadecimal.
    pub sealed_filter: Option<String>,
    pub overwrites: bool,
    pub items_per_s_max: Option<u64>,
    /// `None` unless the request was signed with an access key.
    pub caller: Option<BulkCaller>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RewindCounts {
    pub restored: u64,
    pub recreated: u64,
    pub deleted: u64,
    pub changed_later: u64,
    pub invalid: u64,
    pub expired: u64,
}

/// A position in the archived history, and the results before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RewindProgress {
    /// The number of partitions that are done.
    pub parts: usize,
    /// The number of selected keys that are done in the next partition.
    pub keys: usize,
    pub counts: RewindCounts,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewindRecord {
    pub id: JobId,
    pub plan: RewindPlan,
    /// Every attempt reads the history up to this time, and thus selects the same keys. Later deletes leave tombstones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_ms: Option<u64>,
    pub progress: RewindProgress,
    /// The failure of the rewind. If it is set before the end, the rewind was aborted with it.
    pub failure: Option<Failure>,
    pub ended_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RewindCommand {
    Start {
        id: JobId,
        plan: Box<RewindPlan>,
    },
    /// Sets [`RewindRecord::read_ms`], unless it is set.
    ReadUpTo {
        id: JobId,
        read_ms: u64,
    },
    Checkpoint {
        id: JobId,
        progress: RewindProgress,
    },
    /// Tells the executor to fence its writes and end the rewind.
    Abort {
        id: JobId,
        failure: Failure,
    },
    End {
        id: JobId,
        at_ms: u64,
        progress: RewindProgress,
        failure: Option<Failure>,
    },
    /// Sets [`RegionState::missed_writes_since_ms`], unless it is set.
    MissedWritesRecorded {
        since_ms: u64,
    },
}

impl RewindRecord {
    pub fn end(&self) -> Option<(u64, Outcome)> {
        let outcome = match &self.failure {
            None => Outcome::Completed,
            Some(failure) if failure.is_cancellation() => Outcome::Cancelled,
            Some(failure) => Outcome::Failed(failure.message.clone()),
        };
        Some((self.ended_ms?, outcome))
    }

    pub fn summary(&self) -> String {
        let counts = self.progress.counts;
        format!(
            "table {}, {} items rewound, {} left alone",
            self.plan.table_name,
            counts.restored + counts.recreated + counts.deleted,
            counts.changed_later + counts.invalid
        )
    }
}

impl Job for Shared<RewindRecord> {
    fn token(&self) -> Option<&str> {
        None
    }

    fn ended_ms(&self) -> Option<u64> {
        self.ended_ms
    }
}

impl RegionState {
    /// All rewinds, oldest first.
    pub fn rewinds(&self) -> impl Iterator<Item = &RewindRecord> {
        self.rewinds.values().map(|record| &**record)
    }

    pub fn rewind(&self, id: JobId) -> Option<&RewindRecord> {
        self.rewinds.get(&id).map(|record| &**record)
    }

    pub fn unfinished_rewinds(&self) -> impl Iterator<Item = &RewindRecord> {
        self.rewinds().filter(|record| record.ended_ms.is_none())
    }

    /// The time from which partitions record the writes that they miss, unless they have always done so.
    pub fn missed_writes_since_ms(&self) -> Option<u64> {
        self.missed_writes_since_ms
    }

    pub(crate) fn change_rewind(&mut self, command: &RewindCommand) -> CommandResult {
        match command {
            RewindCommand::Start { id, plan } => return self.start_rewind(*id, plan),
            RewindCommand::MissedWritesRecorded { since_ms } => {
                self.missed_writes_since_ms.get_or_insert(*since_ms);
            }
            RewindCommand::ReadUpTo { id, read_ms } => {
                self.unfinished_rewind(*id)?.read_ms.get_or_insert(*read_ms);
            }
            RewindCommand::Checkpoint { id, progress } => {
                let known = &mut self.unfinished_rewind(*id)?.progress;
                if (progress.parts, progress.keys) > (known.parts, known.keys) {
                    *known = *progress;
                }
            }
            RewindCommand::Abort { id, failure } => {
                self.unfinished_rewind(*id)?.failure.get_or_insert_with(|| failure.clone());
            }
            RewindCommand::End { id, at_ms, progress, failure } => {
                let record = self.unfinished_rewind(*id)?;
                record.progress = *progress;
                record.ended_ms = Some(*at_ms);
                record.failure = record.failure.take().or_else(|| failure.clone());
                record.plan.sealed_filter = None;
            }
        }
        Ok(Done::Changed)
    }

    fn unfinished_rewind(&mut self, id: JobId) -> Result<&mut RewindRecord, Refusal> {
        let record = self.rewinds.get_mut(&id).filter(|record| record.ended_ms.is_none());
        Ok(record.ok_or(Refusal::JobNotFound)?)
    }

    fn start_rewind(&mut self, id: JobId, plan: &RewindPlan) -> CommandResult {
        if self.rewinds.contains_key(&id) {
            return Ok(Done::Job(id));
        }
        let table = self.tables.get(&plan.table_name).filter(|table| table.id == plan.table);
        let table = table.ok_or(Refusal::TableNotFound)?;
        if !table.serves() {
            return Err(Refusal::InUse { status: table.status });
        }
        self.check_no_bulk_put(plan.table)?;
        if self.unfinished_rewinds().count() >= REWINDS_MAX {
            return Err(Refusal::LimitExceeded);
        }
        jobs::prune(&mut self.rewinds, id.at_ms);
        let plan = plan.clone();
        let progress = RewindProgress::default();
        let record =
            RewindRecord { id, plan, read_ms: None, progress, failure: None, ended_ms: None };
        self.rewinds.insert(id, Shared::new(record));
        Ok(Done::Job(id))
    }
}
