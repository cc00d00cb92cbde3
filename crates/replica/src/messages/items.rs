//! Item requests between nodes, and their responses.
//!
//! The first byte is the format, the second the kind.

use crate::admission;
use crate::idempotency_tokens::{TokenAnswer, TokenUse};
use crate::refused::{ItemError, Refused};
use crate::throughput_buckets::{Lease, Milli};
use meridian_api::fencing::{Hold, Tokens};
use meridian_base::codec::{DecodeError, Reader, put_bytes, put_var, put_version};
use meridian_base::limits::is_long_work;
use meridian_base::{Change, JobToken, NodeId, PartitionId, Position, TableId};
use meridian_model::{Key, item_bytes};
use meridian_partition::evaluator::ReplicatedOutcome;
use meridian_partition::read::{Stamp, Stamped};
use meridian_partition::transact::{Transact, TransactAnswer};
use meridian_partition::vectors::{SearchPage, SearchRequest};
use meridian_partition::{
    Action, ChangeRecord, Get, GetOutcome, IndexBatch, Page, PageRequest, Replicated,
    StrandedOutcome, Write, WriteOutcome,
};
use std::sync::Arc;

const FORMAT: u8 = 2;
/// Fencing tokens, followed by a request in [`FORMAT`].
const FORMAT_WITH_TOKENS: u8 = 3;

/// Some of a partition's changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangesAnswer {
    /// Changes after this position are there.
    pub kept_after: Position,
    /// The position of the last change.
    pub end: Position,
    /// The changes after the position that was asked for.
    pub records: Vec<ChangeRecord>,
}

/// What is asked of a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ItemRequest {
    Write(Arc<Write>),
    /// Read one item; `true` for a strong read.
    Get(Get, bool),
    /// Read a page; `true` for a strong read.
    Page(Box<PageRequest>, bool),
    /// Merge changes of another region; `true` when they come late from a lost region. The link requires
    /// `Feature::Fencing`.
    Replicate(Vec<Change>, bool, Option<meridian_partition::Link>),
    /// Take entries of a global index.
    IndexBatch(IndexBatch),
    /// Take a step of a transaction.
    Transact(Box<Transact>),
    /// Read items for a transaction.
    Stamped(Vec<Key>),
    /// Read so many changes after a position, for a stream.
    Changes(Position, usize),
    /// Rule out further changes with a commit time before this one, in ms. Requires `Feature::ShardRollover`.
    CloseShard(u64),
    /// Raises the fence of jobs in the partition that holds an encoded key. Requires `Feature::JobFences`.
    FenceJobs(JobToken, Vec<u8>),
    /// Note that a client's token is used by a transaction, or is not any more.
    Token(TokenUse),
    /// Give tokens of a throughput limit.
    Lease(Lease),
    /// Search a vector index. Requires `Feature::VectorIndexes`.
    Search(Box<SearchRequest>),
}

impl ItemRequest {
    /// True when it changes nothing, so that it may be repeated.
    pub fn reads(&self) -> bool {
        match self {
            ItemRequest::Get(..)
            | ItemRequest::Page(..)
            | ItemRequest::Stamped(_)
            | ItemRequest::Search(_)
            | ItemRequest::CloseShard(_)
            | ItemRequest::Changes(..) => true,
            // Repeating it does no harm.
            ItemRequest::Token(_) | ItemRequest::Lease(_) => true,
            ItemRequest::Write(_)
            | ItemRequest::Replicate(..)
            | ItemRequest::IndexBatch(_)
            | ItemRequest::FenceJobs(..)
            | ItemRequest::Transact(_) => false,
        }
    }

    /// Whether it begins a client's write or strong read, and so must stop when traffic moves. The later steps of a
    /// transaction must complete.
    pub fn is_fenceable(&self) -> bool {
        match self {
            ItemRequest::Write(_) | ItemRequest::Stamped(_) => true,
            ItemRequest::Get(_, strong) | ItemRequest::Page(_, strong) => *strong,
            ItemRequest::Transact(step) => step.writes().is_some(),
            ItemRequest::Replicate(..)
            | ItemRequest::IndexBatch(_)
            | ItemRequest::Search(_)
            | ItemRequest::CloseShard(_)
            | ItemRequest::Changes(..)
            | ItemRequest::FenceJobs(..)
            | ItemRequest::Token(_)
            | ItemRequest::Lease(_) => false,
        }
    }

    /// Whether it is a client's write that has not been evaluated yet, unlike the later steps of a transaction.
    pub fn is_client_write(&self) -> bool {
        self.is_fenceable() && !self.reads()
    }

    /// Whether it is a write that only tests the partition, and so does not count as traffic.
    pub fn is_probe(&self) -> bool {
        matches!(self, ItemRequest::Write(write) if matches!(write.action, Action::Probe))
    }

    /// Whether a leader that is short of disk refuses it. A prepared transaction completes: its intents would block
    /// their items, and later overwrite what another region has written meanwhile.
    pub fn needs_disk_space(&self) -> bool {
        match self {
            ItemRequest::Transact(step) => step.needs_disk_space(),
            ItemRequest::FenceJobs(..) => false,
            _ => !self.reads(),
        }
    }

    /// Whether it stores no item, and so lets a full disk recover.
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

    /// Its cost as a point request; none unless it begins a client's read or write of single items.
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
    /// To wherever the receiver's region holds the key: sent by a region that is being left, or to a write region.
    Table(TableId),
    /// To the leader of a strong partition, from a replica in the region with this number. It is not forwarded again.
    Leader(PartitionId, u16),
}

/// An answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ItemAnswer {
    Write(WriteOutcome),
    Get(GetOutcome),
    Page(Page),
    /// To changes of another region.
    Replicate(Vec<Replicated>),
    /// To entries of a global index.
    Indexed,
    /// To a step of a transaction.
    Transact(TransactAnswer),
    /// To a reading for a transaction.
    Stamped(Vec<Stamped>),
    /// To the use of a token.
    Token(TokenAnswer),
    /// To a lease: how many tokens are given.
    Leased(Milli),
    /// To a reading of changes.
    Changes(ChangesAnswer),
    /// A position after which the shard has no change; none while the leader's clock is before its end.
    ShardClosed(Option<Position>),
    /// To `FenceJobs`: the end of the fenced range, if it has one.
    JobsFenced(Option<Vec<u8>>),
    Search(SearchPage),
}

impl ItemAnswer {
    /// Whether encoding it takes long. Other responses are small, or consist of a few large byte strings.
    pub fn is_long_work(&self) -> bool {
        match self {
            ItemAnswer::Page(page) => {
                !page.items.is_empty() && is_long_work(page.items.len(), page.bytes)
            }
            ItemAnswer::Search(page) => is_long_work(page.hits.len(), page.bytes()),
            _ => false,
        }
    }

    /// What to say where this kind of answer was not asked for.
    pub fn unexpected(&self) -> ItemError {
        ItemError::Broken("the response does not match the request".to_owned())
    }
}

/// An answer as it arrives.
pub struct Answered {
    /// The end of the change log of the replica that answered: what it has applied. 0 where it is
    /// not told.
    pub position: Position,
    pub answer: Result<ItemAnswer, Refused>,
}

/// The sent form of a request.
pub fn encode_request(to: Destination, request: &ItemRequest) -> Vec<u8> {
    let mut out = vec![FORMAT];
    match to {
        Destination::Partition(id) => {
            out.push(0);
            put_var(&mut out, id.0);
        }
        Destination::Leader(id, region) => {
            out.push(2);
            put_var(&mut out, id.0);
            put_var(&mut out, u64::from(region));
        }
        Destination::Table(id) => {
            out.push(1);
            put_var(&mut out, id.0);
        }
    }
    match request {
        ItemRequest::Write(write) => {
            out.push(0);
            out.extend(write.encode());
        }
        ItemRequest::Get(get, strong) => {
            out.extend([1, u8::from(*strong)]);
            out.extend(get.encode());
        }
        ItemRequest::Page(page, strong) => {
            out.extend([2, u8::from(*strong)]);
            out.extend(page.encode());
        }
        ItemRequest::Replicate(changes, late, link) => {
            out.extend([if link.is_some() { 10 } else { 3 }, u8::from(*late)]);
            link.iter().for_each(|link| link.encode(&mut out));
            put_var(&mut out, changes.len() as u64);
            changes.iter().for_each(|change| change.encode(&mut out));
        }
        ItemRequest::IndexBatch(feed) => {
            out.push(4);
            out.extend(feed.encode());
        }
        ItemRequest::Transact(step) => {
            out.push(5);
            out.extend(step.encode());
        }
        ItemRequest::Stamped(keys) => {
            out.push(6);
            put_var(&mut out, keys.len() as u64);
            for key in keys {
                put_bytes(&mut out, &Get { key: key.clone() }.encode());
            }
        }
        ItemRequest::Token(used) => {
            out.push(7);
            used.encode(&mut out);
        }
        ItemRequest::FenceJobs(fence, key) => {
            out.push(13);
            fence.encode(&mut out);
            put_bytes(&mut out, key);
        }
        ItemRequest::CloseShard(end_ms) => {
            out.push(11);
            put_var(&mut out, *end_ms);
        }
        ItemRequest::Changes(after, limit) => {
            out.push(8);
            put_var(&mut out, after.0);
            put_var(&mut out, *limit as u64);
        }
        ItemRequest::Search(search) => {
            out.push(12);
            out.extend(search.encode());
        }
        ItemRequest::Lease(lease) => {
            out.push(9);
            lease.encode(&mut out);
        }
    }
    out
}

/// Prefixes an encoded request with fencing tokens. Requires the peer protocol `HANDOVERS`.
pub fn with_tokens(tokens: &Tokens, request: &[u8]) -> Vec<u8> {
    let mut out = vec![FORMAT_WITH_TOKENS];
    put_bytes(&mut out, tokens.to_string().as_bytes());
    out.extend_from_slice(request);
    out
}

/// Separates the fencing tokens, if there are any, from an encoded request.
pub fn split_tokens(bytes: &[u8]) -> Result<(Option<Tokens>, &[u8]), DecodeError> {
    let mut reader = Reader::new(bytes);
    if reader.u8()? != FORMAT_WITH_TOKENS {
        return Ok((None, bytes));
    }
    let tokens = reader.str()?.parse().map_err(|_| DecodeError::Unknown("fencing token"))?;
    Ok((Some(tokens), reader.rest()))
}

fn format(reader: &mut Reader<'_>) -> Result<(), DecodeError> {
    if reader.u8()? == FORMAT { Ok(()) } else { Err(DecodeError::Unknown("format")) }
}

/// Reads the sent form of a request.
pub fn decode_request(bytes: &[u8]) -> Result<(Destination, ItemRequest), DecodeError> {
    let mut reader = Reader::new(bytes);
    format(&mut reader)?;
    let to = match (reader.u8()?, reader.var()?) {
        (0, id) => Destination::Partition(PartitionId(id)),
        (1, id) => Destination::Table(TableId(id)),
        (2, id) => {
            let region =
                u16::try_from(reader.var()?).map_err(|_| DecodeError::Unknown("region"))?;
            Destination::Leader(PartitionId(id), region)
        }
        _ => return Err(DecodeError::Unknown("destination")),
    };
    let request = match reader.u8()? {
        0 => ItemRequest::Write(Arc::new(Write::decode(reader.rest())?)),
        1 => {
            let strong = reader.u8()? == 1;
            ItemRequest::Get(Get::decode(reader.rest())?, strong)
        }
        2 => {
            let strong = reader.u8()? == 1;
            ItemRequest::Page(Box::new(PageRequest::decode(reader.rest())?), strong)
        }
        tag @ (3 | 10) => {
            let late = reader.u8()? == 1;
            let link =
                (tag == 10).then(|| meridian_partition::Link::decode(&mut reader)).transpose()?;
            let count = reader.len()?;
            let changes = (0..count).map(|_| Change::decode(&mut reader)).collect::<Result<_, _>>();
            ItemRequest::Replicate(changes?, late, link)
        }
        4 => ItemRequest::IndexBatch(IndexBatch::decode(reader.rest())?),
        5 => ItemRequest::Transact(Box::new(Transact::decode(reader.rest())?)),
        6 => {
            let count = reader.len()?;
            let keys = (0..count).map(|_| Ok(Get::decode(reader.bytes()?)?.key));
            ItemRequest::Stamped(keys.collect::<Result<_, DecodeError>>()?)
        }
        7 => ItemRequest::Token(TokenUse::decode(&mut reader)?),
        9 => ItemRequest::Lease(Lease::decode(&mut reader)?),
        8 => {
            let after = Position(reader.var()?);
            ItemRequest::Changes(after, usize::try_from(reader.var()?).unwrap_or(usize::MAX))
        }
        11 => ItemRequest::CloseShard(reader.var()?),
        12 => ItemRequest::Search(Box::new(SearchRequest::decode(reader.rest())?)),
        13 => ItemRequest::FenceJobs(JobToken::decode(&mut reader)?, reader.bytes()?.to_vec()),
        _ => return Err(DecodeError::Unknown("request")),
    };
    Ok((to, request))
}

fn put_replicated(out: &mut Vec<u8>, replicated: &Replicated) {
    out.push(match replicated.outcome {
        ReplicatedOutcome::Applied => 0,
        ReplicatedOutcome::Stale => 1,
        ReplicatedOutcome::Same => 2,
        ReplicatedOutcome::Diverged => 3,
        ReplicatedOutcome::Parked => 4,
        ReplicatedOutcome::Refused => 5,
    });
    out.push(u8::from(replicated.conflict));
    out.push(match replicated.stranded {
        None => 0,
        Some(StrandedOutcome::Merged) => 1,
        Some(StrandedOutcome::Overwritten) => 2,
        Some(StrandedOutcome::Present) => 3,
    });
}

fn get_replicated(reader: &mut Reader<'_>) -> Result<Replicated, DecodeError> {
    let outcome = match reader.u8()? {
        0 => ReplicatedOutcome::Applied,
        1 => ReplicatedOutcome::Stale,
        2 => ReplicatedOutcome::Same,
        3 => ReplicatedOutcome::Diverged,
        4 => ReplicatedOutcome::Parked,
        5 => ReplicatedOutcome::Refused,
        _ => return Err(DecodeError::Unknown("merge outcome")),
    };
    let conflict = reader.u8()? == 1;
    let stranded = match reader.u8()? {
        0 => None,
        1 => Some(StrandedOutcome::Merged),
        2 => Some(StrandedOutcome::Overwritten),
        3 => Some(StrandedOutcome::Present),
        _ => return Err(DecodeError::Unknown("stranded outcome")),
    };
    Ok(Replicated { outcome, conflict, stranded })
}

fn put_stamped(out: &mut Vec<u8>, stamped: &Stamped) {
    put_bytes(out, &stamped.found.encode());
    out.push(u8::from(stamped.held));
    match stamped.stamp {
        Stamp::Version(version) => {
            out.push(0);
            put_version(out, version);
        }
        Stamp::Absent(term, position) => {
            out.push(1);
            put_var(out, term);
            put_var(out, position.0);
        }
    }
}

fn get_stamped(reader: &mut Reader<'_>) -> Result<Stamped, DecodeError> {
    let found = GetOutcome::decode(reader.bytes()?)?;
    let held = reader.u8()? == 1;
    let stamp = match reader.u8()? {
        0 => Stamp::Version(reader.version()?),
        1 => Stamp::Absent(reader.var()?, Position(reader.var()?)),
        _ => return Err(DecodeError::Unknown("stamp")),
    };
    Ok(Stamped { found, stamp, held })
}

/// Appends an answer or a refusal to its envelope. A freeze is settled by the node that holds it and is never sent.
pub fn encode_answer_after(
    mut out: Vec<u8>,
    answer: &Result<ItemAnswer, Refused>,
    position: Position,
) -> Vec<u8> {
    out.push(FORMAT);
    put_var(&mut out, position.0);
    match answer {
        Ok(ItemAnswer::Write(outcome)) => {
            out.push(0);
            out.extend(outcome.encode());
        }
        Ok(ItemAnswer::Get(outcome)) => {
            out.push(1);
            out.extend(outcome.encode());
        }
        Ok(ItemAnswer::Page(page)) => {
            out.push(2);
            out.extend(page.encode());
        }
        Ok(ItemAnswer::Replicate(outcomes)) => {
            out.push(3);
            put_var(&mut out, outcomes.len() as u64);
            outcomes.iter().for_each(|outcome| put_replicated(&mut out, outcome));
        }
        Ok(ItemAnswer::Search(page)) => {
            out.push(12);
            out.extend(page.encode());
        }
        Ok(ItemAnswer::Indexed) => out.push(4),
        Ok(ItemAnswer::Transact(answer)) => {
            out.push(5);
            out.extend(answer.encode());
        }
        Ok(ItemAnswer::Stamped(list)) => {
            out.push(6);
            put_var(&mut out, list.len() as u64);
            list.iter().for_each(|stamped| put_stamped(&mut out, stamped));
        }
        Ok(ItemAnswer::Token(answer)) => out.extend([7, answer.to_u8()]),
        Ok(ItemAnswer::Leased(given)) => {
            out.push(9);
            put_var(&mut out, u64::try_from(*given).unwrap_or(0));
        }
        Ok(ItemAnswer::JobsFenced(end)) => {
            out.push(13);
            // No range ends at the empty key.
            put_bytes(&mut out, end.as_deref().unwrap_or_default());
        }
        Ok(ItemAnswer::ShardClosed(end)) => {
            out.push(11);
            put_var(&mut out, end.map_or(0, |it| it.next().0));
        }
        Ok(ItemAnswer::Changes(answer)) => {
            out.push(8);
            put_var(&mut out, answer.kept_after.0);
            put_var(&mut out, answer.end.0);
            put_var(&mut out, answer.records.len() as u64);
            answer.records.iter().for_each(|record| put_bytes(&mut out, &record.encode()));
        }
        Err(Refused::NotLeader { hint }) => {
            out.push(16);
            put_var(&mut out, hint.map_or(0, |node| node.0));
        }
        Err(Refused::Retry | Refused::Held(_)) => out.push(17),
        Err(Refused::Elsewhere) => out.push(18),
        Err(Refused::ShortOfDisk) => out.push(21),
        Err(Refused::RpoLimit) => out.push(22),
        Err(Refused::NoQuorum) => out.push(23),
        Err(Refused::Moving(Hold::Fence)) => out.push(24),
        Err(Refused::Moving(Hold::Drain)) => out.push(25),
        Err(Refused::Moving(Hold::Table)) => out.push(26),
        Err(Refused::Overloaded) => out.push(27),
        Err(Refused::Unknown) => out.push(19),
        Err(Refused::Broken(why)) => {
            out.push(20);
            put_bytes(&mut out, why.as_bytes());
        }
    }
    out
}

/// Reads the sent form of an answer or a refusal.
pub fn decode_answer(bytes: &[u8]) -> Result<Answered, DecodeError> {
    let mut reader = Reader::new(bytes);
    format(&mut reader)?;
    let position = Position(reader.var()?);
    Ok(Answered { position, answer: read_answer(&mut reader)? })
}

fn read_answer(reader: &mut Reader<'_>) -> Result<Result<ItemAnswer, Refused>, DecodeError> {
    Ok(match reader.u8()? {
        0 => Ok(ItemAnswer::Write(WriteOutcome::decode(reader.rest())?)),
        1 => Ok(ItemAnswer::Get(GetOutcome::decode(reader.rest())?)),
        2 => Ok(ItemAnswer::Page(Page::decode(reader.rest())?)),
        3 => {
            let count = reader.len()?;
            let outcomes = (0..count).map(|_| get_replicated(reader)).collect::<Result<_, _>>();
            Ok(ItemAnswer::Replicate(outcomes?))
        }
        4 => Ok(ItemAnswer::Indexed),
        5 => Ok(ItemAnswer::Transact(TransactAnswer::decode(reader.rest())?)),
        6 => {
            let count = reader.len()?;
            let list = (0..count).map(|_| get_stamped(reader)).collect::<Result<_, _>>();
            Ok(ItemAnswer::Stamped(list?))
        }
        7 => Ok(ItemAnswer::Token(TokenAnswer::from_u8(reader.u8()?)?)),
        9 => Ok(ItemAnswer::Leased(Milli::try_from(reader.var()?).unwrap_or(Milli::MAX))),
        8 => {
            let (kept_after, end) = (Position(reader.var()?), Position(reader.var()?));
            let count = reader.len()?;
            let records = (0..count).map(|_| ChangeRecord::decode(reader.bytes()?));
            let records = records.collect::<Result<_, _>>()?;
            Ok(ItemAnswer::Changes(ChangesAnswer { kept_after, end, records }))
        }
        11 => Ok(ItemAnswer::ShardClosed(reader.var()?.checked_sub(1).map(Position))),
        12 => Ok(ItemAnswer::Search(SearchPage::decode(reader.rest())?)),
        13 => {
            Ok(ItemAnswer::JobsFenced(Some(reader.bytes()?.to_vec()).filter(|end| !end.is_empty())))
        }
        16 => {
            let hint = reader.var()?;
            Err(Refused::NotLeader { hint: (hint != 0).then_some(NodeId(hint)) })
        }
        17 => Err(Refused::Retry),
        18 => Err(Refused::Elsewhere),
        21 => Err(Refused::ShortOfDisk),
        22 => Err(Refused::RpoLimit),
        23 => Err(Refused::NoQuorum),
        24 => Err(Refused::Moving(Hold::Fence)),
        25 => Err(Refused::Moving(Hold::Drain)),
        26 => Err(Refused::Moving(Hold::Table)),
        27 => Err(Refused::Overloaded),
        19 => Err(Refused::Unknown),
        20 => Err(Refused::Broken(reader.str()?.to_owned())),
        _ => return Err(DecodeError::Unknown("answer")),
    })
}
