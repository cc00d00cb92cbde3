//! The wire format of item requests and their responses.
//!
//! A request consists of the format, the destination, a tag and the fields. A response has the position of the
//! replica instead of the destination.
//!
//! Tested against samples by `messages/tests/items.rs`.

use super::{ChangesResponse, DecodedResponse, Destination, ItemRequest, ItemResponse};
use crate::idempotency_tokens::{TokenResponse, TokenUse};
use crate::refused::Refused;
use crate::throughput_buckets::{Lease, MilliUnits};
use meridian_api::backend::Consistency;
use meridian_base::codec::{DecodeError, Reader, put_bytes, put_varint, put_version};
use meridian_base::{Change, JobToken, NodeId, PartitionId, Position, TableId};
use meridian_partition::evaluator::ReplicatedOutcome;
use meridian_partition::read::{Stamp, StampedItem};
use meridian_partition::transact::{Transact, TransactResponse};
use meridian_partition::vectors::{SearchPage, SearchRequest};
use meridian_partition::{
    ChangeRecord, Get, GetOutcome, IndexBatch, Page, PageRequest, Replicated, StrandedOutcome,
    Write, WriteOutcome,
};
use meridian_routing::fencing::{Hold, Tokens};
use std::sync::Arc;

const FORMAT: u8 = 2;
/// Fencing tokens, followed by a request in [`FORMAT`].
const FORMAT_WITH_TOKENS: u8 = 3;

/// The kind of a request or a response. A response has the tag of its request, or that of a refusal.
mod tag {
    pub const WRITE: u8 = 0;
    pub const GET: u8 = 1;
    pub const PAGE: u8 = 2;
    pub const REPLICATE: u8 = 3;
    pub const INDEX_BATCH: u8 = 4;
    pub const TRANSACT: u8 = 5;
    pub const STAMPED: u8 = 6;
    pub const TOKEN: u8 = 7;
    pub const CHANGES: u8 = 8;
    pub const LEASE: u8 = 9;
    pub const REPLICATE_OVER_LINK: u8 = 10;
    pub const CLOSE_SHARD: u8 = 11;
    pub const SEARCH: u8 = 12;
    pub const FENCE_JOBS: u8 = 13;
    pub const KEEP_TOMBSTONES: u8 = 14;
    pub const NOT_LEADER: u8 = 16;
    pub const RETRY: u8 = 17;
    pub const ELSEWHERE: u8 = 18;
    pub const UNKNOWN: u8 = 19;
    pub const BROKEN: u8 = 20;
    pub const SHORT_OF_DISK: u8 = 21;
    pub const RPO_LIMIT: u8 = 22;
    pub const NO_QUORUM: u8 = 23;
    pub const HOLD_FENCE: u8 = 24;
    pub const HOLD_DRAIN: u8 = 25;
    pub const HOLD_TABLE: u8 = 26;
    pub const OVERLOADED: u8 = 27;
}

mod destination_tag {
    pub const PARTITION: u8 = 0;
    pub const TABLE: u8 = 1;
    pub const LEADER: u8 = 2;
    pub const RELAYED: u8 = 3;
}

mod merge_tag {
    pub const APPLIED: u8 = 0;
    pub const STALE: u8 = 1;
    pub const SAME: u8 = 2;
    pub const DIVERGED: u8 = 3;
    pub const PARKED: u8 = 4;
    pub const REFUSED: u8 = 5;
}

mod stranded_tag {
    pub const NONE: u8 = 0;
    pub const MERGED: u8 = 1;
    pub const OVERWRITTEN: u8 = 2;
    pub const PRESENT: u8 = 3;
}

mod stamp_tag {
    pub const VERSION: u8 = 0;
    pub const ABSENT: u8 = 1;
}

pub fn encode_request(to: Destination, request: &ItemRequest) -> Vec<u8> {
    let mut out = vec![FORMAT];
    match to {
        Destination::Partition(id) => {
            out.push(destination_tag::PARTITION);
            put_varint(&mut out, id.0);
        }
        Destination::Leader(id, region) => {
            out.push(destination_tag::LEADER);
            put_varint(&mut out, id.0);
            put_varint(&mut out, u64::from(region));
        }
        Destination::Relayed(table, id) => {
            out.push(destination_tag::RELAYED);
            put_varint(&mut out, table.0);
            put_varint(&mut out, id.0);
        }
        Destination::Table(id) => {
            out.push(destination_tag::TABLE);
            put_varint(&mut out, id.0);
        }
    }
    match request {
        ItemRequest::Write(write) => {
            out.push(tag::WRITE);
            out.extend(write.encode());
        }
        ItemRequest::Get(get, consistency) => {
            out.extend([tag::GET, u8::from(*consistency == Consistency::Strong)]);
            out.extend(get.encode());
        }
        ItemRequest::Page(page, consistency) => {
            out.extend([tag::PAGE, u8::from(*consistency == Consistency::Strong)]);
            out.extend(page.encode());
        }
        ItemRequest::Replicate(changes, late, link) => {
            let kind = if link.is_some() { tag::REPLICATE_OVER_LINK } else { tag::REPLICATE };
            out.extend([kind, u8::from(*late)]);
            link.iter().for_each(|link| link.encode(&mut out));
            put_varint(&mut out, changes.len() as u64);
            changes.iter().for_each(|change| change.encode(&mut out));
        }
        ItemRequest::IndexBatch(feed) => {
            out.push(tag::INDEX_BATCH);
            out.extend(feed.encode());
        }
        ItemRequest::Transact(step) => {
            out.push(tag::TRANSACT);
            out.extend(step.encode());
        }
        ItemRequest::Stamped(keys) => {
            out.push(tag::STAMPED);
            put_varint(&mut out, keys.len() as u64);
            for key in keys {
                put_bytes(&mut out, &Get { key: key.clone() }.encode());
            }
        }
        ItemRequest::Token(used) => {
            out.push(tag::TOKEN);
            used.encode(&mut out);
        }
        ItemRequest::FenceJobs(fence, key) => {
            out.push(tag::FENCE_JOBS);
            fence.encode(&mut out);
            put_bytes(&mut out, key);
        }
        ItemRequest::KeepTombstones => out.push(tag::KEEP_TOMBSTONES),
        ItemRequest::CloseShard(end_ms) => {
            out.push(tag::CLOSE_SHARD);
            put_varint(&mut out, *end_ms);
        }
        ItemRequest::Changes(after, limit) => {
            out.push(tag::CHANGES);
            put_varint(&mut out, after.0);
            put_varint(&mut out, *limit as u64);
        }
        ItemRequest::Search(search) => {
            out.push(tag::SEARCH);
            out.extend(search.encode());
        }
        ItemRequest::Lease(lease) => {
            out.push(tag::LEASE);
            lease.encode(&mut out);
        }
    }
    out
}

/// Prefixes an encoded request with fencing tokens.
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

fn check_format(reader: &mut Reader<'_>) -> Result<(), DecodeError> {
    if reader.u8()? == FORMAT { Ok(()) } else { Err(DecodeError::Unknown("format")) }
}

fn read_consistency(reader: &mut Reader<'_>) -> Result<Consistency, DecodeError> {
    Ok(if reader.u8()? == 1 { Consistency::Strong } else { Consistency::Eventual })
}

pub fn decode_request(bytes: &[u8]) -> Result<(Destination, ItemRequest), DecodeError> {
    let mut reader = Reader::new(bytes);
    check_format(&mut reader)?;
    let to = match (reader.u8()?, reader.varint()?) {
        (destination_tag::PARTITION, id) => Destination::Partition(PartitionId(id)),
        (destination_tag::TABLE, id) => Destination::Table(TableId(id)),
        (destination_tag::RELAYED, id) => {
            Destination::Relayed(TableId(id), PartitionId(reader.varint()?))
        }
        (destination_tag::LEADER, id) => {
            let region =
                u16::try_from(reader.varint()?).map_err(|_| DecodeError::Unknown("region"))?;
            Destination::Leader(PartitionId(id), region)
        }
        _ => return Err(DecodeError::Unknown("destination")),
    };
    let request = match reader.u8()? {
        tag::WRITE => ItemRequest::Write(Arc::new(Write::decode(reader.rest())?)),
        tag::GET => {
            let consistency = read_consistency(&mut reader)?;
            ItemRequest::Get(Get::decode(reader.rest())?, consistency)
        }
        tag::PAGE => {
            let consistency = read_consistency(&mut reader)?;
            ItemRequest::Page(Box::new(PageRequest::decode(reader.rest())?), consistency)
        }
        kind @ (tag::REPLICATE | tag::REPLICATE_OVER_LINK) => {
            let late = reader.u8()? == 1;
            let link = if kind == tag::REPLICATE_OVER_LINK {
                Some(meridian_partition::Link::decode(&mut reader)?)
            } else {
                None
            };
            let count = reader.length_prefix()?;
            let changes = (0..count).map(|_| Change::decode(&mut reader)).collect::<Result<_, _>>();
            ItemRequest::Replicate(changes?, late, link)
        }
        tag::INDEX_BATCH => ItemRequest::IndexBatch(IndexBatch::decode(reader.rest())?),
        tag::TRANSACT => ItemRequest::Transact(Box::new(Transact::decode(reader.rest())?)),
        tag::STAMPED => {
            let count = reader.length_prefix()?;
            let keys = (0..count).map(|_| Ok(Get::decode(reader.bytes()?)?.key));
            ItemRequest::Stamped(keys.collect::<Result<_, DecodeError>>()?)
        }
        tag::TOKEN => ItemRequest::Token(TokenUse::decode(&mut reader)?),
        tag::LEASE => ItemRequest::Lease(Lease::decode(&mut reader)?),
        tag::CHANGES => {
            let after = Position(reader.varint()?);
            ItemRequest::Changes(after, usize::try_from(reader.varint()?).unwrap_or(usize::MAX))
        }
        tag::CLOSE_SHARD => ItemRequest::CloseShard(reader.varint()?),
        tag::SEARCH => ItemRequest::Search(Box::new(SearchRequest::decode(reader.rest())?)),
        tag::FENCE_JOBS => {
            ItemRequest::FenceJobs(JobToken::decode(&mut reader)?, reader.bytes()?.to_vec())
        }
        tag::KEEP_TOMBSTONES => ItemRequest::KeepTombstones,
        _ => return Err(DecodeError::Unknown("request")),
    };
    Ok((to, request))
}

fn put_replicated(out: &mut Vec<u8>, replicated: &Replicated) {
    out.push(match replicated.outcome {
        ReplicatedOutcome::Applied => merge_tag::APPLIED,
        ReplicatedOutcome::Stale => merge_tag::STALE,
        ReplicatedOutcome::Same => merge_tag::SAME,
        ReplicatedOutcome::Diverged => merge_tag::DIVERGED,
        ReplicatedOutcome::Parked => merge_tag::PARKED,
        ReplicatedOutcome::Refused => merge_tag::REFUSED,
    });
    out.push(u8::from(replicated.conflict));
    out.push(match replicated.stranded {
        None => stranded_tag::NONE,
        Some(StrandedOutcome::Merged) => stranded_tag::MERGED,
        Some(StrandedOutcome::Overwritten) => stranded_tag::OVERWRITTEN,
        Some(StrandedOutcome::Present) => stranded_tag::PRESENT,
    });
}

fn get_replicated(reader: &mut Reader<'_>) -> Result<Replicated, DecodeError> {
    let outcome = match reader.u8()? {
        merge_tag::APPLIED => ReplicatedOutcome::Applied,
        merge_tag::STALE => ReplicatedOutcome::Stale,
        merge_tag::SAME => ReplicatedOutcome::Same,
        merge_tag::DIVERGED => ReplicatedOutcome::Diverged,
        merge_tag::PARKED => ReplicatedOutcome::Parked,
        merge_tag::REFUSED => ReplicatedOutcome::Refused,
        _ => return Err(DecodeError::Unknown("merge outcome")),
    };
    let conflict = reader.u8()? == 1;
    let stranded = match reader.u8()? {
        stranded_tag::NONE => None,
        stranded_tag::MERGED => Some(StrandedOutcome::Merged),
        stranded_tag::OVERWRITTEN => Some(StrandedOutcome::Overwritten),
        stranded_tag::PRESENT => Some(StrandedOutcome::Present),
        _ => return Err(DecodeError::Unknown("stranded outcome")),
    };
    Ok(Replicated { outcome, conflict, stranded })
}

fn put_stamped(out: &mut Vec<u8>, stamped: &StampedItem) {
    put_bytes(out, &stamped.found.encode());
    out.push(u8::from(stamped.held));
    match stamped.stamp {
        Stamp::Version(version) => {
            out.push(stamp_tag::VERSION);
            put_version(out, version);
        }
        Stamp::Absent(term, position) => {
            out.push(stamp_tag::ABSENT);
            put_varint(out, term);
            put_varint(out, position.0);
        }
    }
}

fn get_stamped(reader: &mut Reader<'_>) -> Result<StampedItem, DecodeError> {
    let found = GetOutcome::decode(reader.bytes()?)?;
    let held = reader.u8()? == 1;
    let stamp = match reader.u8()? {
        stamp_tag::VERSION => Stamp::Version(reader.version()?),
        stamp_tag::ABSENT => Stamp::Absent(reader.varint()?, Position(reader.varint()?)),
        _ => return Err(DecodeError::Unknown("stamp")),
    };
    Ok(StampedItem { found, stamp, held })
}

/// Appends a response or a refusal to its envelope. `Refused::Frozen` is sent as `Retry`, because only the node with the
/// frozen replica forwards requests.
pub fn append_response(
    mut out: Vec<u8>,
    response: &Result<ItemResponse, Refused>,
    position: Position,
) -> Vec<u8> {
    out.push(FORMAT);
    put_varint(&mut out, position.0);
    match response {
        Ok(ItemResponse::Write(outcome)) => {
            out.push(tag::WRITE);
            out.extend(outcome.encode());
        }
        Ok(ItemResponse::Get(outcome)) => {
            out.push(tag::GET);
            out.extend(outcome.encode());
        }
        Ok(ItemResponse::Page(page)) => {
            out.push(tag::PAGE);
            out.extend(page.encode());
        }
        Ok(ItemResponse::Replicate(outcomes)) => {
            out.push(tag::REPLICATE);
            put_varint(&mut out, outcomes.len() as u64);
            outcomes.iter().for_each(|outcome| put_replicated(&mut out, outcome));
        }
        Ok(ItemResponse::Search(page)) => {
            out.push(tag::SEARCH);
            out.extend(page.encode());
        }
        Ok(ItemResponse::Indexed) => out.push(tag::INDEX_BATCH),
        Ok(ItemResponse::Transact(response)) => {
            out.push(tag::TRANSACT);
            out.extend(response.encode());
        }
        Ok(ItemResponse::Stamped(list)) => {
            out.push(tag::STAMPED);
            put_varint(&mut out, list.len() as u64);
            list.iter().for_each(|stamped| put_stamped(&mut out, stamped));
        }
        Ok(ItemResponse::Token(response)) => out.extend([tag::TOKEN, response.to_u8()]),
        Ok(ItemResponse::Leased(granted)) => {
            out.push(tag::LEASE);
            put_varint(&mut out, u64::try_from(*granted).unwrap_or(0));
        }
        Ok(ItemResponse::JobsFenced(end)) => {
            out.push(tag::FENCE_JOBS);
            // No range ends at the empty key.
            put_bytes(&mut out, end.as_deref().unwrap_or_default());
        }
        Ok(ItemResponse::TombstonesKept) => out.push(tag::KEEP_TOMBSTONES),
        Ok(ItemResponse::ShardClosed(end)) => {
            out.push(tag::CLOSE_SHARD);
            put_varint(&mut out, end.map_or(0, |it| it.next().0));
        }
        Ok(ItemResponse::Changes(response)) => {
            out.push(tag::CHANGES);
            put_varint(&mut out, response.kept_after.0);
            put_varint(&mut out, response.end.0);
            put_varint(&mut out, response.records.len() as u64);
            response.records.iter().for_each(|record| put_bytes(&mut out, &record.encode()));
        }
        Err(Refused::NotLeader { hint }) => {
            out.push(tag::NOT_LEADER);
            put_varint(&mut out, hint.map_or(0, |node| node.0));
        }
        Err(Refused::Retry | Refused::Frozen(_)) => out.push(tag::RETRY),
        Err(Refused::WrongPartition) => out.push(tag::ELSEWHERE),
        Err(Refused::ShortOfDisk) => out.push(tag::SHORT_OF_DISK),
        Err(Refused::RpoLimit) => out.push(tag::RPO_LIMIT),
        Err(Refused::NoQuorum) => out.push(tag::NO_QUORUM),
        Err(Refused::Moving(Hold::Fence)) => out.push(tag::HOLD_FENCE),
        Err(Refused::Moving(Hold::Drain)) => out.push(tag::HOLD_DRAIN),
        Err(Refused::Moving(Hold::Table)) => out.push(tag::HOLD_TABLE),
        Err(Refused::Overloaded) => out.push(tag::OVERLOADED),
        Err(Refused::Unknown) => out.push(tag::UNKNOWN),
        Err(Refused::Broken(error)) => {
            out.push(tag::BROKEN);
            put_bytes(&mut out, error.as_bytes());
        }
    }
    out
}

pub fn decode_response(bytes: &[u8]) -> Result<DecodedResponse, DecodeError> {
    let mut reader = Reader::new(bytes);
    check_format(&mut reader)?;
    let position = Position(reader.varint()?);
    Ok(DecodedResponse { position, response: read_response(&mut reader)? })
}

fn read_response(reader: &mut Reader<'_>) -> Result<Result<ItemResponse, Refused>, DecodeError> {
    Ok(match reader.u8()? {
        tag::WRITE => Ok(ItemResponse::Write(WriteOutcome::decode(reader.rest())?)),
        tag::GET => Ok(ItemResponse::Get(GetOutcome::decode(reader.rest())?)),
        tag::PAGE => Ok(ItemResponse::Page(Page::decode(reader.rest())?)),
        tag::REPLICATE => {
            let count = reader.length_prefix()?;
            let outcomes = (0..count).map(|_| get_replicated(reader)).collect::<Result<_, _>>();
            Ok(ItemResponse::Replicate(outcomes?))
        }
        tag::INDEX_BATCH => Ok(ItemResponse::Indexed),
        tag::TRANSACT => Ok(ItemResponse::Transact(TransactResponse::decode(reader.rest())?)),
        tag::STAMPED => {
            let count = reader.length_prefix()?;
            let list = (0..count).map(|_| get_stamped(reader)).collect::<Result<_, _>>();
            Ok(ItemResponse::Stamped(list?))
        }
        tag::TOKEN => Ok(ItemResponse::Token(TokenResponse::from_u8(reader.u8()?)?)),
        tag::LEASE => Ok(ItemResponse::Leased(
            MilliUnits::try_from(reader.varint()?).unwrap_or(MilliUnits::MAX),
        )),
        tag::CHANGES => {
            let kept_after = Position(reader.varint()?);
            let end = Position(reader.varint()?);
            let count = reader.length_prefix()?;
            let records = (0..count).map(|_| ChangeRecord::decode(reader.bytes()?));
            let records = records.collect::<Result<_, _>>()?;
            Ok(ItemResponse::Changes(ChangesResponse { kept_after, end, records }))
        }
        tag::CLOSE_SHARD => {
            Ok(ItemResponse::ShardClosed(reader.varint()?.checked_sub(1).map(Position)))
        }
        tag::SEARCH => Ok(ItemResponse::Search(SearchPage::decode(reader.rest())?)),
        tag::FENCE_JOBS => Ok(ItemResponse::JobsFenced(
            Some(reader.bytes()?.to_vec()).filter(|end| !end.is_empty()),
        )),
        tag::KEEP_TOMBSTONES => Ok(ItemResponse::TombstonesKept),
        tag::NOT_LEADER => {
            let hint = reader.varint()?;
            Err(Refused::NotLeader { hint: (hint != 0).then_some(NodeId(hint)) })
        }
        tag::RETRY => Err(Refused::Retry),
        tag::ELSEWHERE => Err(Refused::WrongPartition),
        tag::SHORT_OF_DISK => Err(Refused::ShortOfDisk),
        tag::RPO_LIMIT => Err(Refused::RpoLimit),
        tag::NO_QUORUM => Err(Refused::NoQuorum),
        tag::HOLD_FENCE => Err(Refused::Moving(Hold::Fence)),
        tag::HOLD_DRAIN => Err(Refused::Moving(Hold::Drain)),
        tag::HOLD_TABLE => Err(Refused::Moving(Hold::Table)),
        tag::OVERLOADED => Err(Refused::Overloaded),
        tag::UNKNOWN => Err(Refused::Unknown),
        tag::BROKEN => Err(Refused::Broken(reader.str()?.to_owned())),
        _ => return Err(DecodeError::Unknown("answer")),
    })
}
