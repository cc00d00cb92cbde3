//! The requests that a pipeline accepts, and its reasons for rejecting them.

use crate::partitions::guard::Guard;
use crate::partitions::parked_hold::Keys;
use crate::partitions::rpo_gate::RpoGate;
use crate::refused::Refused;
use meridian_base::{Announcement, Change, Hlc, PartitionId, Position, RegionId, TableId, Version};
use meridian_control::region::{Catalog, TableRecord};
use meridian_control::rpo_limit::RpoLimit;
use meridian_control::table::IndexStatus;
use meridian_model::GlobalIndex;
use meridian_partition::header::Consumer;
use meridian_partition::split::boundary::Boundary;
use meridian_partition::transact::{Abandoned, Transact, TransactId, TransactResponse};
use meridian_partition::{
    ClosedCommitTime, ClosedTimestamp, Evaluator, ExpiryEntry, Generations, IndexBatch, Link,
    Replicated, Write, WriteOutcome,
};
use std::sync::Arc;
use tokio::sync::oneshot;

/// The settings of a table that the evaluator needs, and that can change while a replica is open.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TableSettings {
    /// The global indexes that exist or are being created, each with the id of its index table.
    pub indexes: Vec<(TableId, GlobalIndex)>,
    /// The attribute that holds an item's expiry time.
    pub ttl: Option<String>,
    pub rpo_limit: Option<RpoLimit>,
}

impl TableSettings {
    pub fn of(table: &TableRecord) -> Self {
        let retained = table.indexes.iter().filter(|index| index.status != IndexStatus::Deleting);
        TableSettings {
            indexes: retained.map(|one| (one.id, one.definition.index.clone())).collect(),
            ttl: table.definition.ttl.clone(),
            rpo_limit: table.rpo_limit(),
        }
    }

    pub fn apply_to(self, evaluator: &mut Evaluator, rpo_gate: &RpoGate) {
        evaluator.set_global_indexes(self.indexes);
        evaluator.set_ttl(self.ttl);
        rpo_gate.set_limit(self.rpo_limit);
    }
}

/// The work that a leader has accepted, but whose writes are not visible yet.
pub struct UnfinishedWork {
    /// The transactions that hold items.
    pub transactions: Vec<TransactId>,
    pub has_parked: bool,
}

/// The channel on which the pipeline responds.
pub type Reply<T> = oneshot::Sender<Result<T, Refused>>;

/// An internal request from a background task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InternalRequest {
    /// Registers a consumer at the end of the change log.
    StartConsumer(Consumer),
    /// Advances a consumer's cursor.
    Cursor(Consumer, Position),
    DropConsumer(Consumer),
    /// Records the announcement of an origin partition.
    Received(Announcement),
    /// Discards the announcements of a region's partitions.
    ForgetRegion(u16),
    /// Records the generations of the table's replicas.
    Generations(Generations),
    Checkpoint(meridian_partition::CheckpointEntry),
    /// Refuses the writes of a region's jobs that have a lower token.
    FenceJobs(meridian_base::JobToken),
    KeepTombstones(bool),
    /// Stores the closed timestamp that a region has acknowledged.
    Acknowledge(u16, Hlc),
    /// Commits a batch, so that every later change has a commit time from now on.
    LogCommitTime,
    /// A request of a replicator. It is refused once the sending or the receiving table replica has another generation.
    OverLink(Box<(Link, InternalRequest)>),
    /// Stops accepting writes.
    Freeze {
        epoch: u64,
        target: RegionId,
    },
    Thaw {
        epoch: u64,
    },
    /// Removes change records that every consumer has processed.
    Trim(Position),
    /// Sets the time to live of a strong partition, unless it has a later one. `None` removes it.
    TimeToLive(Option<meridian_partition::TimeToLive>),
    /// Deletes these items if their attribute still says that they have expired.
    Expire(Vec<ExpiryEntry>),
    /// Stores the expiry times of these items.
    Schedule(Vec<ExpiryEntry>),
    /// Removes the tombstones of these keys if they still have these versions.
    DropTombstones {
        stones: Vec<(Vec<u8>, Version)>,
    },
    /// Allows one seal in this incarnation, unless recording the writes until the seal takes more than
    /// `memory_bytes_max`.
    PrepareSplit {
        memory_bytes_max: usize,
    },
    /// Seals the partition for these children. If transactions are in progress, it refuses new ones for a while.
    Seal(Box<Boundary>, [PartitionId; 2]),
    /// After the response, a partition that is not sealed stays unsealed until the next `PrepareSplit`.
    CancelSplit,
}

/// One request in a pipeline's queue.
pub enum Work {
    Write(Arc<Write>, Reply<WriteOutcome>),
    /// Changes of another region. The flag is true if that region was lost and sends them late.
    Replicated(Vec<Change>, bool, Option<Link>, Reply<Vec<Replicated>>),
    /// A step of a transaction.
    Transact(Box<Transact>, Reply<TransactResponse>),
    /// Lists the unfinished transactions from before a time, in ms.
    Abandoned(u64, Reply<Abandoned>),
    /// Entries for a partition of a global index, and the catalog that tells whether its backfill has ended.
    IndexBatch(IndexBatch, Arc<Catalog>, Reply<()>),
    /// The table's settings have changed. Followers apply them too, and there is no response.
    Settings(TableSettings),
    /// An internal request. The response is whether it changed anything.
    Internal(InternalRequest, Reply<bool>),
    /// An internal request that waits for the partition's next entry.
    Note(InternalRequest, Reply<bool>),
    /// Stores the held notes, and holds no others for a few seconds.
    ReleaseNotes,
    /// Requests a closed timestamp to announce.
    Close(Reply<ClosedTimestamp>),
    /// Requests a closed commit time.
    CloseCommits(Reply<ClosedCommitTime>),
    /// Stops the pipeline if it is idle. The response is whether it stops.
    Sleep(oneshot::Sender<bool>),
    /// Responds once all earlier work is applied and the leadership is confirmed.
    Flush(Reply<UnfinishedWork>),
    /// Whether a change of these keys is parked. Responds once the merges of such changes are applied.
    IsParked(Box<Keys>, Reply<bool>),
    /// Work that is evaluated only if its guard allows it at that moment.
    Guarded(Box<(Guard, Work)>),
}

impl Work {
    pub(crate) fn guarded(self, guard: Option<Guard>) -> Work {
        match guard {
            Some(guard) => Work::Guarded(Box::new((guard, self))),
            None => self,
        }
    }

    /// Whether the sender has stopped waiting for the response.
    pub fn is_abandoned(&self) -> bool {
        match self {
            Work::Write(_, reply) => reply.is_closed(),
            Work::Replicated(.., reply) => reply.is_closed(),
            Work::Transact(_, reply) => reply.is_closed(),
            Work::Abandoned(_, reply) => reply.is_closed(),
            Work::IndexBatch(.., reply) => reply.is_closed(),
            // The sender of a note need not wait for it.
            Work::Settings(_) | Work::Note(..) | Work::ReleaseNotes => false,
            Work::Internal(_, reply) | Work::IsParked(_, reply) => reply.is_closed(),
            Work::Close(reply) => reply.is_closed(),
            Work::CloseCommits(reply) => reply.is_closed(),
            Work::Sleep(reply) => reply.is_closed(),
            Work::Flush(reply) => reply.is_closed(),
            Work::Guarded(guarded) => guarded.1.is_abandoned(),
        }
    }

    /// When the work entered the queue, if it is a client's write that may be refused for waiting too long.
    pub(super) fn expirable_since(&self) -> Option<meridian_runtime::Instant> {
        let Work::Guarded(guarded) = self else { return None };
        guarded.0.ticket.as_ref().map(|ticket| ticket.entered)
    }

    /// Whether evaluating the work can produce a command.
    pub(super) fn may_write(&self) -> bool {
        match self {
            Work::Write(..)
            | Work::Replicated(..)
            | Work::Transact(..)
            | Work::IndexBatch(..)
            | Work::Internal(..) => true,
            Work::Abandoned(..)
            | Work::Settings(_)
            | Work::Note(..)
            | Work::ReleaseNotes
            | Work::Close(_)
            | Work::CloseCommits(_)
            | Work::Sleep(_)
            | Work::Flush(_)
            | Work::IsParked(..) => false,
            Work::Guarded(guarded) => guarded.1.may_write(),
        }
    }

    /// The number of writes for which the work counts in its table's load.
    pub(super) fn writes(&self) -> usize {
        match self {
            Work::Write(..) | Work::Transact(..) => 1,
            Work::Replicated(changes, ..) => changes.len(),
            Work::IndexBatch(batch, ..) => batch.entries.len(),
            Work::Guarded(guarded) => guarded.1.writes(),
            _ => 0,
        }
    }

    /// Whether the work evaluates a change to an item or to its expiry.
    pub(crate) fn changes_items(&self) -> bool {
        match self {
            Work::Write(..) | Work::Replicated(..) | Work::IndexBatch(..) => true,
            Work::Transact(step, _) => {
                step.writes().is_some() || matches!(**step, Transact::Resolve(_, Some(_)))
            }
            Work::Internal(order, _) => {
                matches!(order, InternalRequest::Expire(_) | InternalRequest::Schedule(_))
            }
            Work::Guarded(guarded) => guarded.1.changes_items(),
            _ => false,
        }
    }

    /// Responds with a refusal.
    pub fn refuse(self, refused: Refused) {
        match self {
            Work::Write(_, reply) => drop(reply.send(Err(refused))),
            Work::Replicated(.., reply) => drop(reply.send(Err(refused))),
            Work::Transact(_, reply) => drop(reply.send(Err(refused))),
            Work::Abandoned(_, reply) => drop(reply.send(Err(refused))),
            Work::IndexBatch(.., reply) => drop(reply.send(Err(refused))),
            Work::Settings(_) | Work::ReleaseNotes => {}
            Work::Internal(_, reply) | Work::Note(_, reply) | Work::IsParked(_, reply) => {
                drop(reply.send(Err(refused)))
            }
            Work::Close(reply) => drop(reply.send(Err(refused))),
            Work::CloseCommits(reply) => drop(reply.send(Err(refused))),
            Work::Sleep(reply) => drop(reply.send(false)),
            Work::Flush(reply) => drop(reply.send(Err(refused))),
            Work::Guarded(guarded) => guarded.1.refuse(refused),
        }
    }
}
