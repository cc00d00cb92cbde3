//! DynamoDB Streams: names of streams, shards and positions, and what the backend reads for them.
//!
//! A partition is a shard, which a split closes. A sequence number is a position of the partition's change log; an
//! iterator is a position and the time at which it was issued, in an opaque form.
//!
//! # Invariants
//!
//! - Sequence numbers of a shard grow with its changes; each change has one.
//! - An iterator that this module did not issue is rejected.
//!
//! Tested below and by `streams.txt`.

use std::sync::Arc;

use meridian_base::{Cause, PartitionId, Position, hex};
use meridian_control::region::{StreamRecord, TableRecord};
use meridian_model::Item;
use meridian_wire::arn::{Arn, arn_region, stream_arn};
use meridian_wire::{ApiError, Fields};
use xxhash_rust::xxh64::xxh64;

use crate::backend::{Backend, BackendError};
use crate::errors::invalid;
use crate::request::context::RequestContext;

/// How long an iterator can be used, ms (AWS: GetShardIterator, 15 minutes).
const ITERATOR_MS_MAX: u64 = 15 * 60 * 1000;
const ITERATOR_FORMAT: u8 = 1;

/// Refuses what is not the ARN of a stream; returns its table's name.
pub fn check_arn(arn: &str) -> Result<&str, ApiError> {
    let named = Arn::parse(arn).and_then(Arn::table_resource);
    match named.and_then(|resource| resource.split_once("/stream/")) {
        Some((table, label)) if !table.is_empty() && !label.is_empty() => Ok(table),
        Some(_) | None => Err(invalid("Invalid StreamArn")),
    }
}

/// Takes `Limit`, whose maximum is documented but absent from the service model. The default is the maximum.
pub(crate) fn take_limit(fields: &mut Fields, maximum: usize) -> Result<usize, ApiError> {
    let Some(limit) = fields.take_number("Limit") else { return Ok(maximum) };
    usize::try_from(limit).ok().filter(|limit| *limit <= maximum).ok_or_else(|| {
        invalid(format!(
            "1 validation error detected: Value '{limit}' at 'limit' failed to satisfy constraint: \
             Member must have value less than or equal to {maximum}"
        ))
    })
}

/// What to read of a partition's changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamRead {
    /// Changes after this position.
    pub after: Position,
    /// So many at most; none to learn where the log begins and ends.
    pub limit: usize,
}

/// Some of a partition's changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamPage {
    /// Changes after this position are kept.
    pub kept_after: Position,
    /// The position of the last change, as of a moment after the request came.
    pub end: Position,
    /// The changes, in order; none where the position is before those that are kept.
    pub changes: Vec<StreamChange>,
    /// The stored size of their images.
    pub bytes: usize,
}

/// A change of an item.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamChange {
    pub position: Position,
    /// When it was committed, ms since the epoch.
    pub commit_ms: u64,
    pub cause: Cause,
    /// The item before, if there was one.
    pub old: Option<Item>,
    /// The item after, if there is one.
    pub new: Option<Item>,
}

/// A stream of a table.
#[derive(Debug, Clone)]
pub struct Stream {
    pub table: Arc<TableRecord>,
    pub record: StreamRecord,
    /// True when the table had another one before.
    pub has_predecessor: bool,
}

impl Stream {
    /// All streams of a table, the oldest first.
    pub fn all_of(table: &Arc<TableRecord>) -> impl Iterator<Item = Stream> + '_ {
        (0..).zip(&table.streams).map(|(number, record)| Stream {
            table: Arc::clone(table),
            record: *record,
            has_predecessor: number > 0,
        })
    }

    /// Finds the stream of an ARN.
    pub fn find(
        backend: &dyn Backend,
        context: &RequestContext,
        arn: &str,
    ) -> Result<Stream, ApiError> {
        let table = backend.table(check_arn(arn)?);
        // Consumers record a shard that is not found as finished, so a stream that may exist is never reported so.
        if let Some(home) = arn_region(arn)
            && home != context.region
            && backend.has_nodes_in(home)
        {
            return Err(ApiError::ServiceUnavailable(format!(
                "Stream {arn} is served only by region {home}, and this node is in {}. Send the request to \
                 {home} or to a router.",
                context.region
            )));
        }
        let found = table
            .as_ref()
            .and_then(|table| Stream::all_of(table).find(|stream| stream.arn(context) == arn));
        found.ok_or_else(|| {
            ApiError::ResourceNotFound(format!(
                "Requested resource not found: Stream: {arn} not found"
            ))
        })
    }

    /// Finds the stream of an ARN for a request about one of its shards. Another node may have listed a child shard
    /// that this one does not know yet, and consumers take a missing shard for one that has ended.
    pub async fn find_for_shard(
        backend: &dyn Backend,
        context: &RequestContext,
        arn: &str,
        partition: impl Fn(&Stream) -> Option<PartitionId>,
    ) -> Result<Stream, ApiError> {
        let stream = Stream::find(backend, context, arn)?;
        if partition(&stream).is_none_or(|partition| stream.has_shard(partition)) {
            return Ok(stream);
        }
        backend.catch_up().await.map_err(crate::errors::backend)?;
        Stream::find(backend, context, arn)
    }

    pub fn arn(&self, context: &RequestContext) -> String {
        stream_arn(&context.region, &self.table.name, &self.record.label())
    }

    /// The partitions of its shards in the order of their ids, which puts parents before their children.
    pub fn shards(&self) -> Vec<PartitionId> {
        let mut all =
            Vec::from_iter(self.table.partitions.iter().copied().chain(self.table.retired()));
        all.sort_unstable();
        all
    }

    /// The last position of a shard that was closed by a split.
    pub fn closed_at(&self, partition: PartitionId) -> Option<Position> {
        Some(Position(self.table.splits.get(&partition)?.sealed?.position))
    }

    /// The parent of a shard, until the parent expires.
    pub fn parent(&self, partition: PartitionId) -> Option<PartitionId> {
        let mut splits = self.table.splits.iter();
        splits.find(|(_, split)| split.children.contains(&partition)).map(|(parent, _)| *parent)
    }

    /// A position before the first change of a shard, and after the last one of its parent.
    pub fn start(&self, partition: PartitionId) -> Position {
        self.parent(partition)
            .and_then(|parent| self.closed_at(parent))
            .map_or(Position(0), Position::next)
    }

    pub fn shard_id(&self, partition: PartitionId) -> String {
        format!("shardId-{:020}-{:08x}", self.record.on_ms, partition.0)
    }

    /// Finds the partition of a shard.
    pub fn partition(&self, shard: &str) -> Option<PartitionId> {
        self.named(shard).filter(|partition| self.has_shard(*partition))
    }

    /// The partition that a shard id of this stream names, which may have expired or never existed.
    pub fn named(&self, shard: &str) -> Option<PartitionId> {
        let partition = PartitionId(u64::from_str_radix(shard.rsplit_once('-')?.1, 16).ok()?);
        (self.shard_id(partition) == shard).then_some(partition)
    }

    pub fn has_shard(&self, partition: PartitionId) -> bool {
        self.table.partitions.contains(&partition) || self.closed_at(partition).is_some()
    }

    /// The position of the last change of a shard that the stream tells of, once it is off; 0 if it tells
    /// of none.
    pub async fn last(
        &self,
        backend: &dyn Backend,
        partition: PartitionId,
    ) -> Result<Position, BackendError> {
        let page = async |after: u64, limit: usize| {
            let read = StreamRead { after: Position(after), limit };
            backend.stream_page(&self.table, partition, read).await
        };
        let bounds = page(0, 0).await?;
        let end_ms = self.record.end_ms().unwrap_or(u64::MAX);
        // Commit times never fall: where the stream ended is found by halves, the end of the log first.
        let (mut last, mut end, mut at) = (bounds.kept_after.0, bounds.end.0, bounds.end.0);
        while last < end {
            let found = page(at.saturating_sub(1), 1).await?;
            if found.changes.first().is_some_and(|change| change.commit_ms >= end_ms) {
                end = at.saturating_sub(1);
            } else {
                last = at;
            }
            at = last + end.saturating_sub(last).div_ceil(2);
        }
        while last > bounds.kept_after.0 {
            let found = page(last - 1, 1).await?;
            match found.changes.first() {
                Some(change) if self.includes(change) => return Ok(change.position),
                Some(change) if change.commit_ms >= self.record.on_ms => last -= 1,
                Some(_) | None => break,
            }
        }
        Ok(Position(0))
    }

    /// True for a change that the stream tells of; what changes nothing of an item is none.
    pub fn includes(&self, change: &StreamChange) -> bool {
        let begun = !self.has_predecessor || self.record.on_ms <= change.commit_ms;
        let over = self.record.end_ms().is_some_and(|end| end <= change.commit_ms);
        begun && !over && change.old != change.new
    }
}

/// Partitions in a sequence number are shown by so many digits: there are never that many.
const PARTITIONS: u64 = 10_u64.pow(15);

/// The sequence number of a position of a partition. No other change of the stream has it.
pub fn sequence_number(partition: PartitionId, position: Position) -> String {
    format!("1{:020}{:015}", position.0, partition.0 % PARTITIONS)
}

/// The position that a sequence number names, if it is of that partition.
pub fn position_of(partition: PartitionId, sequence_number: &str) -> Option<Position> {
    let digits = sequence_number.strip_prefix('1').filter(|digits| digits.len() == 35)?;
    let (position, of) = digits.split_at_checked(20)?;
    let is_of = of.parse().is_ok_and(|of: u64| of == partition.0 % PARTITIONS);
    position.parse().ok().filter(|_| is_of).map(Position)
}

/// Where reading a shard goes on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardIterator {
    pub stream: String,
    pub partition: PartitionId,
    /// Changes after this position.
    pub after: Position,
    /// When it was given out, ms since the epoch.
    pub given_ms: u64,
}

impl ShardIterator {
    /// The form that clients keep.
    pub fn print(&self) -> String {
        let mut bytes = vec![ITERATOR_FORMAT];
        for part in [self.partition.0, self.after.0, self.given_ms] {
            bytes.extend_from_slice(&part.to_be_bytes());
        }
        bytes.extend_from_slice(&self.checksum(&bytes).to_be_bytes());
        format!("{}|1|{}", self.stream, hex::encode(&bytes))
    }

    fn checksum(&self, bytes: &[u8]) -> u64 {
        xxh64(self.stream.as_bytes(), xxh64(bytes, 0))
    }

    /// Reads that form; tells that it is too old where it is.
    pub fn parse(text: &str, now_ms: u64) -> Result<Self, ApiError> {
        let iterator = ShardIterator::read(text).ok_or_else(|| invalid("Invalid ShardIterator"))?;
        if iterator.given_ms.saturating_add(ITERATOR_MS_MAX) < now_ms {
            return Err(ApiError::ExpiredIterator(
                "The shard iterator has expired and can no longer be used to retrieve stream \
                 records."
                    .to_owned(),
            ));
        }
        Ok(iterator)
    }

    fn read(text: &str) -> Option<Self> {
        let (stream, digits) = text.rsplit_once("|1|")?;
        let bytes = hex::decode(digits);
        let bytes = bytes.filter(|bytes| bytes.len() == 33 && bytes[0] == ITERATOR_FORMAT)?;
        let number = |at: usize| Some(u64::from_be_bytes(bytes.get(at..at + 8)?.try_into().ok()?));
        let iterator = ShardIterator {
            stream: stream.to_owned(),
            partition: PartitionId(number(1)?),
            after: Position(number(9)?),
            given_ms: number(17)?,
        };
        (iterator.checksum(&bytes[..25]) == number(25)?).then_some(iterator)
    }
}

/// Says that a shard is unknown.
pub fn no_shard(shard: &str, stream: &str) -> ApiError {
    ApiError::ResourceNotFound(format!(
        "Requested resource not found: Shard does not exist: {shard} in stream {stream}"
    ))
}

/// Says that what is asked for is not kept any more.
pub fn trimmed() -> ApiError {
    ApiError::TrimmedDataAccess(
        "The operation attempted to read past the oldest stream record in a shard.".to_owned(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_sequence_numbers() {
        for position in [0, 1, 9, u64::MAX].map(Position) {
            for partition in [0, 7, PARTITIONS - 1].map(PartitionId) {
                let number = sequence_number(partition, position);
                assert_eq!((number.len(), position_of(partition, &number)), (36, Some(position)));
                assert_eq!(position_of(PartitionId(8), &number), None);
            }
        }
        let of = |position| sequence_number(PartitionId(7), Position(position));
        assert!(of(9) < of(10));
        let other = of(9).replacen('1', "2", 1);
        for wrong in ["", "1", "1x", other.as_str(), &of(9)[1..]] {
            assert_eq!(position_of(PartitionId(7), wrong), None, "{wrong}");
        }
    }

    #[test]
    fn iterators_are_read_back_and_damage_is_found() {
        let iterator = ShardIterator {
            stream: "arn:a|1|b".to_owned(),
            partition: PartitionId(17),
            after: Position(u64::MAX),
            given_ms: 5,
        };
        let text = iterator.print();
        assert_eq!(ShardIterator::parse(&text, 5 + ITERATOR_MS_MAX), Ok(iterator));
        let old = ShardIterator::parse(&text, 6 + ITERATOR_MS_MAX);
        assert!(matches!(old, Err(ApiError::ExpiredIterator(_))), "{old:?}");
        for at in 0..text.len() {
            let mut damaged = text.clone();
            let other = if &text[at..=at] == "0" { "1" } else { "0" };
            damaged.replace_range(at..=at, other);
            assert!(ShardIterator::parse(&damaged, 5).is_err(), "{damaged}");
        }
        for wrong in ["", "x", "|1|", "a|1|00", "a|1|\u{e9}\u{e9}"] {
            assert!(ShardIterator::parse(wrong, 5).is_err(), "{wrong}");
        }
    }
}
