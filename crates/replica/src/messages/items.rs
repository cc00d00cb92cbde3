//! Item requests between nodes, and their responses. `codec` has their wire format.

mod codec;

pub use codec::{
    append_response, decode_request, decode_response, encode_request, split_tokens, with_tokens,
};

use crate::admission;
use crate::idempotency_tokens::{TokenResponse, TokenUse};
use crate::refused::{ItemError, Refused};
use crate::throughput_buckets::{Lease, MilliUnits};
use meridian_api::backend::Consistency;
use meridian_base::limits::is_long_work;
use meridian_base::{Change, JobToken, PartitionId, Position, TableId};
use meridian_model::{Key, item_bytes};
use meridian_partition::read::StampedItem;
use meridian_partition::transact::{Transact, TransactResponse};
use meridian_partition::vectors::{SearchPage, SearchRequest};
use meridian_partition::{
    Action, ChangeRecord, Get, GetOutcome, IndexBatch, Page, PageRequest, Replicated, Write,
    WriteOutcome,
};
use std::sync::Arc;

/// A page of a partition's change log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangesResponse {
    /// The change log retains the changes after this position.
    pub kept_after: Position,
    /// The position of the last change.
    pub end: Position,
    /// The changes after the requested position.
    pub records: Vec<ChangeRecord>,
}

/// A request to a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ItemRequest {
    Write(Arc<Write>),
    Get(Get, Consistency),
    Page(Box<PageRequest>, Consistency),
    /// Merges changes of another region. The flag is true if they arrive late from a lost region.
    Replicate(Vec<Change>, bool, Option<meridian_partition::Link>),
    /// Writes entries of a global index.
    IndexBatch(IndexBatch),
    /// Executes a step of a transaction.
    Transact(Box<Transact>),
    /// Reads items with their stamps, for a read-only transaction.
    Stamped(Vec<Key>),
    /// Reads at most this many changes after a position, for a stream.
    Changes(Position, usize),
    /// Rules out further changes with a commit time before this one, in ms.
    CloseShard(u64),
    /// Raises the fence of jobs in the partition that holds an encoded key.
    FenceJobs(JobToken, Vec<u8>),
    /// Makes deletes leave tombstones, before a swap.
    KeepTombstones,
    /// Records that a transaction begins or ceases to use a client's idempotency token.
    Token(TokenUse),
    /// Leases capacity units from the bucket of a throughput limit.
    Lease(Lease),
    /// Searches a vector index.
    Search(Box<SearchRequest>),
}

impl ItemRequest {
    /// Whether the request may be sent again after an unknown outcome.
    pub fn is_retryable(&self) -> bool {
        match self {
            ItemRequest::Get(..)
            | ItemRequest::Page(..)
            | ItemRequest::Stamped(_)
            | ItemRequest::Search(_)
            | ItemRequest::CloseShard(_)
            | ItemRequest::Changes(..) => true,
            // These change only the leader's memory, and repeating them is harmless.
            ItemRequest::Token(_) | ItemRequest::Lease(_) => true,
            ItemRequest::Write(_)
            | ItemRequest::Replicate(..)
            | ItemRequest::IndexBatch(_)
            | ItemRequest::FenceJobs(..)
            | ItemRequest::KeepTombstones
            | ItemRequest::Transact(_) => false,
        }
    }

    /// Whether the request begins a client's write or strong read, and so must stop when traffic moves. The later steps
    /// of a transaction must complete.
    pub fn is_fenceable(&self) -> bool {
        match self {
            ItemRequest::Write(_) | ItemRequest::Stamped(_) => true,
            ItemRequest::Get(_, consistency) | ItemRequest::Page(_, consistency) => {
                *consistency == Consistency::Strong
            }
            ItemRequest::Transact(step) => step.writes().is_some(),
            ItemRequest::Replicate(..)
            | ItemRequest::IndexBatch(_)
            | ItemRequest::Search(_)
            | ItemRequest::CloseShard(_)
            | ItemRequest::Changes(..)
            | ItemRequest::FenceJobs(..)
            | ItemRequest::KeepTombstones
            | ItemRequest::Token(_)
            | ItemRequest::Lease(_) => false,
        }
    }

    /// Whether the request is a client's write that has not been evaluated yet, unlike the later steps of a
    /// transaction.
    pub fn is_client_write(&self) -> bool {
        self.is_fenceable() && !self.is_retryable()
    }

    /// Whether the request is a write that only tests the partition, and so does not count as traffic.
    pub fn is_probe(&self) -> bool {
        matches!(self, ItemRequest::Write(write) if matches!(write.action, Action::Probe))
    }

    /// Whether a leader that is short of disk refuses the request. A prepared transaction completes, because its
    /// intents would block their items, and later overwrite what another region has written meanwhile.
    pub fn needs_disk_space(&self) -> bool {
        match self {
            ItemRequest::Transact(step) => step.needs_disk_space(),
            ItemRequest::FenceJobs(..) | ItemRequest::KeepTombstones => false,
            _ => !self.is_retryable(),
        }
    }

    /// Whether the request stores no item, and so lets a full disk recover.
    pub fn only_deletes(&self) -> bool {
        let stores_nothing = |write: &Write| match &write.action {
            Action::Replace(replacement) => replacement.item.is_none(),
            action => matches!(action, Action::Delete | Action::Check),
        };
        match self {
            ItemRequest::Write(write) => stores_nothing(write),
            ItemRequest::Transact(step) => {
                step.writes().is_some_and(|all| all.iter().all(stores_nothing))
            }
            ItemRequest::Replicate(changes, ..) => changes.iter().all(|it| it.image.is_none()),
            ItemRequest::IndexBatch(batch) => batch.entries.iter().all(|it| it.image.is_none()),
            _ => false,
        }
    }

    /// The admission cost of a request that begins a client's read or write of single items; `None` for other requests.
    pub fn point_cost(&self) -> Option<u64> {
        match self {
            ItemRequest::Write(write) => Some(admission::cost(1, put_bytes_of(write))),
            ItemRequest::Get(..) => Some(1),
            ItemRequest::Stamped(keys) => Some(admission::cost(keys.len(), 0)),
            ItemRequest::Transact(step) => step
                .writes()
                .map(|all| admission::cost(all.len(), all.iter().map(put_bytes_of).sum())),
            _ => None,
        }
    }
}

/// The size of the item that a write puts; 0 for other actions.
pub fn put_bytes_of(write: &Write) -> usize {
    write.action.item().map_or(0, item_bytes)
}

/// Where a request goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Destination {
    /// To a partition of the receiver's region.
    Partition(PartitionId),
    /// To the partition of the key in the receiver's region. Used by a region that is being evacuated, and for requests
    /// to a write region.
    Table(TableId),
    /// To the leader of a strong partition, from a replica in the region with this number. It is not forwarded again.
    Leader(PartitionId, u16),
    /// To a partition of a strong table, through any node of another region.
    Relayed(TableId, PartitionId),
}

/// The response to an [`ItemRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ItemResponse {
    Write(WriteOutcome),
    Get(GetOutcome),
    Page(Page),
    /// The outcome of each merged change.
    Replicate(Vec<Replicated>),
    /// The response to `IndexBatch`.
    Indexed,
    Transact(TransactResponse),
    Stamped(Vec<StampedItem>),
    Token(TokenResponse),
    /// The capacity units that were granted.
    Leased(MilliUnits),
    Changes(ChangesResponse),
    /// A position after which the shard has no change; none while the leader's clock is before its end.
    ShardClosed(Option<Position>),
    /// The response to `FenceJobs`: the end of the fenced range, if it has one.
    JobsFenced(Option<Vec<u8>>),
    /// The response to `KeepTombstones`.
    TombstonesKept,
    Search(SearchPage),
}

impl ItemResponse {
    /// Whether encoding the response is long work. Other responses are small, or consist of a few large byte strings.
    pub fn is_long_work(&self) -> bool {
        match self {
            ItemResponse::Page(page) => {
                !page.items.is_empty() && is_long_work(page.items.len(), page.read_bytes())
            }
            ItemResponse::Search(page) => is_long_work(page.hits.len(), page.bytes()),
            _ => false,
        }
    }

    /// The error for a response whose kind does not match the request.
    pub fn unexpected_response_error(&self) -> ItemError {
        ItemError::Broken("the response does not match the request".to_owned())
    }
}

/// A decoded response.
pub struct DecodedResponse {
    /// The end of the change log that the responding replica has applied; 0 if the response does not report it.
    pub position: Position,
    pub response: Result<ItemResponse, Refused>,
}
