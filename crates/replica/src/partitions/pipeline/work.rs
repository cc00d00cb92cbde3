//! The requests that a pipeline accepts, and its reasons for rejecting them.

use crate::partitions::guard::Guard;
use crate::partitions::parked_hold::Keys;
use crate::partitions::rpo_gate::RpoGate;
use crate::refused::Refused;
use meridian_base::{Change, Hlc, PartitionId, Position, Received, RegionId, TableId, Version};
use meridian_control::region::TableRecord;
use meridian_control::rpo_limit::RpoLimit;
use meridian_control::table::IndexStatus;
use meridian_model::GlobalIndex;
use meridian_partition::header::Consumer;
use meridian_partition::split::boundary::Boundary;
use meridian_partition::transact::{Abandoned, Transact, TransactAnswer, TransactId};
use meridian_partition::{
    ClosedCommitTime, ClosedTimestamp, Due, Evaluator, Generations, IndexBatch, Link, Replicated,
    Write, WriteOutcome,
};
use std::sync::Arc;
use tokio::sync::oneshot;

/// What evaluating a write must know of its table and can change while it is open.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TableSettings {
    /// The global indexes that it has or is getting, by the tables that keep their entries.
    pub indexes: Vec<(TableId, GlobalIndex)>,
    /// The attribute that says when an item expires.
    pub ttl: Option<String>,
    pub rpo_limit: Option<RpoLimit>,
}

impl TableSettings {
    /// Those of a table.
    pub fn of(table: &TableRecord) -> Self {
        let staying = table.indexes.iter().filter(|index| index.status != IndexStatus::Deleting);
        TableSettings {
            indexes: staying.map(|one| (one.id, one.definition.index.clone())).collect(),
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
pub struct Unfinished {
    /// The transactions that hold items.
    pub transactions: Vec<TransactId>,
    pub has_parked: bool,
}

/// Where an answer goes.
pub type Reply<T> = oneshot::Sender<Result<T, Refused>>;

/// A decision that no client asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Order {
    /// Starts a change-log reader at the end of the log.
    StartConsumer(Consumer),
    /// Moves a reader's cursor.
    Cursor(Consumer, Position),
    DropConsumer(Consumer),
    /// Notes what an origin partition announced.
    Received(Received),
    /// Forgets what the partitions of a region announced.
    ForgetRegion(u16),
    /// Records the generations of the table's replicas.
    Generations(Generations),
    Checkpoint(meridian_partition::CheckpointEntry),
    /// Refuses the writes of a region's jobs that have a lower token.
    FenceJobs(meridian_base::JobToken),
    KeepTombstones(bool),
    /// Drops the positions of an index partition's sources that have left the catalog.
    RemoveSources {
        removed: Vec<PartitionId>,
        remaining: Vec<PartitionId>,
    },
    /// Stores the closed timestamp that a region has acknowledged.
    Acknowledge(u16, Hlc),
    /// Commits a batch, so that every later change has a commit time from now on.
    LogCommitTime,
    /// An order of a replicator, which is refused once either of its replicas has another generation.
    OverLink(Box<(Link, Order)>),
    /// Takes no more writes.
    Freeze {
        epoch: u64,
        target: RegionId,
    },
    Thaw {
        epoch: u64,
    },
    /// Removes change records that every reader has read.
    Trim(Position),
    /// Takes away items that are due, as far as they say so.
    Expire(Vec<Due>),
    /// Keeps when these items expire.
    Schedule(Vec<Due>),
    /// Removes tombstones that are still the ones named.
    DropTombstones {
        stones: Vec<(Vec<u8>, Version)>,
        /// Whether the feature level allows storing the resend limits.
        stores_limits: bool,
    },
    /// Allows one seal in this incarnation, unless recording the writes until then takes more memory than this.
    PrepareSplit {
        memory_bytes_max: usize,
    },
    /// Seals the partition for these children, and refuses new transactions for a while if some are in the way.
    Seal(Box<Boundary>, [PartitionId; 2]),
    /// Once this is answered, a partition that is not sealed stays so until the next preparation.
    CancelSplit,
}

/// One request in a pipeline's queue.
pub enum Work {
    Write(Arc<Write>, Reply<WriteOutcome>),
    /// Changes of another region; `true` when its region was lost and sends late.
    Replicated(Vec<Change>, bool, Option<Link>, Reply<Vec<Replicated>>),
    /// A step of a transaction.
    Transact(Box<Transact>, Reply<TransactAnswer>),
    /// What transactions have left behind since before a time, ms.
    Abandoned(u64, Reply<Abandoned>),
    /// Entries of a global index, for a partition of it.
    IndexBatch(IndexBatch, Reply<()>),
    /// Settings of the table have changed. Nobody waits, and every replica takes it.
    Settings(TableSettings),
    /// A decision that no client asks for; answers whether it changed anything.
    Order(Order, Reply<bool>),
    /// A closed version to announce.
    Close(Reply<ClosedTimestamp>),
    /// A closed commit time.
    CloseCommits(Reply<ClosedCommitTime>),
    /// End if there is nothing else to do; answers whether it does.
    Sleep(oneshot::Sender<bool>),
    /// Responds once all earlier work is applied and the leadership is confirmed.
    Flush(Reply<Unfinished>),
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

    /// True when nobody waits for the answer any more.
    pub fn is_abandoned(&self) -> bool {
        match self {
            Work::Write(_, reply) => reply.is_closed(),
            Work::Replicated(.., reply) => reply.is_closed(),
            Work::Transact(_, reply) => reply.is_closed(),
            Work::Abandoned(_, reply) => reply.is_closed(),
            Work::IndexBatch(_, reply) => reply.is_closed(),
            Work::Settings(_) => false,
            Work::Order(_, reply) | Work::IsParked(_, reply) => reply.is_closed(),
            Work::Close(reply) => reply.is_closed(),
            Work::CloseCommits(reply) => reply.is_closed(),
            Work::Sleep(reply) => reply.is_closed(),
            Work::Flush(reply) => reply.is_closed(),
            Work::Guarded(guarded) => guarded.1.is_abandoned(),
        }
    }

    /// When it entered the queue, if it is a client's write that may be refused for waiting too long.
    pub(super) fn expirable_since(&self) -> Option<meridian_runtime::Instant> {
        let Work::Guarded(guarded) = self else { return None };
        guarded.0.ticket.as_ref().map(|ticket| ticket.entered)
    }

    /// Whether a command can come of it.
    pub(super) fn may_write(&self) -> bool {
        match self {
            Work::Write(..)
            | Work::Replicated(..)
            | Work::Transact(..)
            | Work::IndexBatch(..)
            | Work::Order(..) => true,
            Work::Abandoned(..)
            | Work::Settings(_)
            | Work::Close(_)
            | Work::CloseCommits(_)
            | Work::Sleep(_)
            | Work::Flush(_)
            | Work::IsParked(..) => false,
            Work::Guarded(guarded) => guarded.1.may_write(),
        }
    }

    /// Answers with a refusal.
    pub fn refuse(self, refused: Refused) {
        match self {
            Work::Write(_, reply) => drop(reply.send(Err(refused))),
            Work::Replicated(.., reply) => drop(reply.send(Err(refused))),
            Work::Transact(_, reply) => drop(reply.send(Err(refused))),
            Work::Abandoned(_, reply) => drop(reply.send(Err(refused))),
            Work::IndexBatch(_, reply) => drop(reply.send(Err(refused))),
            Work::Settings(_) => {}
            Work::Order(_, reply) | Work::IsParked(_, reply) => drop(reply.send(Err(refused))),
            Work::Close(reply) => drop(reply.send(Err(refused))),
            Work::CloseCommits(reply) => drop(reply.send(Err(refused))),
            Work::Sleep(reply) => drop(reply.send(false)),
            Work::Flush(reply) => drop(reply.send(Err(refused))),
            Work::Guarded(guarded) => guarded.1.refuse(refused),
        }
    }
}
