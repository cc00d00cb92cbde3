//! DynamoDB Streams: names of streams, shards and positions, and what the backend reads for them.
//!
//! A shard is the part of a partition's change log that was committed in one period. A sequence number names a shard and
//! a position; an iterator adds the time at which it was issued, in an opaque form.
//!
//! # Invariants
//!
//! - Sequence numbers of a shard grow with its changes; each change has one.
//! - An iterator that this module did not issue is rejected.
//!
//! Tested below and by `streams.txt`.

pub mod records;
mod shards;

pub use shards::Shard;
pub(crate) use shards::parse_shard_id;

use std::sync::Arc;

use meridian_base::{Cause, PartitionId, Position, hex};
use meridian_control::region::{StreamRecord, TableRecord};
use meridian_model::Item;
use meridian_partition::ChangeRecord;
use meridian_partition::record::decode_image;
use meridian_wire::arn::{Arn, arn_region, stream_arn};
use meridian_wire::{ApiError, Fields};
use xxhash_rust::xxh64::xxh64;

use crate::backend::{Backend, BackendError};
use crate::errors::validation_error;
use crate::request::context::RequestContext;

/// How long an iterator can be used, ms (AWS: GetShardIterator, 15 minutes).
const ITERATOR_MS_MAX: u64 = 15 * 60 * 1000;
const ITERATOR_FORMAT: u8 = 1;

/// Validates a stream ARN, and returns its table name.
pub fn check_arn(arn: &str) -> Result<&str, ApiError> {
    let named = Arn::parse(arn).and_then(Arn::table_resource);
    match named.and_then(|resource| resource.split_once("/stream/")) {
        Some((table, label)) if !table.is_empty() && !label.is_empty() => Ok(table),
        Some(_) | None => Err(validation_error("Invalid StreamArn")),
    }
}

/// Takes `Limit`, whose maximum is documented but absent from the service model. The default is the maximum.
pub(crate) fn take_limit(fields: &mut Fields, maximum: usize) -> Result<usize, ApiError> {
    let Some(limit) = fields.take_number("Limit") else { return Ok(maximum) };
    usize::try_from(limit).ok().filter(|limit| *limit <= maximum).ok_or_else(|| {
        validation_error(format!(
            "1 validation error detected: Value '{limit}' at 'limit' failed to satisfy constraint: \
             Member must have value less than or equal to {maximum}"
        ))
    })
}

/// A request for a partition's changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamRead {
    /// The exclusive start position.
    pub after: Position,
    /// The maximum number of changes. Zero reads only the bounds of the log.
    pub limit: usize,
}

/// A page of a partition's changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamPage {
    /// Changes after this position are kept.
    pub kept_after: Position,
    /// The position of the last change, read after the request arrived.
    pub end: Position,
    /// The changes in order. Empty if the requested position has been trimmed.
    pub changes: Vec<StreamChange>,
    /// The stored size of their images.
    pub bytes: usize,
}

/// A change of an item.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamChange {
    pub position: Position,
    /// The commit time, in milliseconds since the Unix epoch.
    pub commit_ms: u64,
    pub cause: Cause,
    /// The item before, if there was one.
    pub old: Option<Item>,
    /// The item after, if there is one.
    pub new: Option<Item>,
}

impl StreamChange {
    /// Returns `None` if an image is damaged.
    pub fn decode(record: &ChangeRecord) -> Option<StreamChange> {
        let [old, new] = [&record.old, &record.new]
            .map(|image| image.as_deref().map(decode_image).transpose().ok());
        let ChangeRecord { position, commit_ms, cause, .. } = *record;
        Some(StreamChange { position, commit_ms, cause, old: old?, new: new? })
    }
}

/// A stream of a table.
#[derive(Debug, Clone)]
pub struct Stream {
    pub table: Arc<TableRecord>,
    pub record: StreamRecord,
    /// True if earlier changes may be retained, for another stream or a Kinesis destination.
    pub has_predecessor: bool,
}

impl Stream {
    /// All streams of a table, the oldest first.
    pub fn all_of(table: &Arc<TableRecord>) -> impl Iterator<Item = Stream> + '_ {
        (0..).zip(&table.streams).map(|(number, record)| Stream {
            table: Arc::clone(table),
            record: *record,
            has_predecessor: number > 0 || record.follows_kinesis,
        })
    }

    /// Finds the stream of an ARN.
    pub fn find(
        backend: &dyn Backend,
        context: &RequestContext,
        arn: &str,
    ) -> Result<Stream, ApiError> {
        let table = backend.table(check_arn(arn)?);
        // Consumers treat a missing shard as finished, so a stream that may exist is never reported as missing.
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
        partition: Option<PartitionId>,
    ) -> Result<Stream, ApiError> {
        let stream = Stream::find(backend, context, arn)?;
        if partition.is_none_or(|partition| stream.has_partition(partition)) {
            return Ok(stream);
        }
        backend.catch_up().await.map_err(crate::errors::backend_error)?;
        Stream::find(backend, context, arn)
    }

    pub fn arn(&self, context: &RequestContext) -> String {
        stream_arn(&context.region, &self.table.name, &self.record.label())
    }

    /// The retained positions of a partition, without changes.
    pub async fn bounds(
        &self,
        backend: &dyn Backend,
        partition: PartitionId,
    ) -> Result<StreamPage, BackendError> {
        backend
            .stream_page(&self.table, partition, StreamRead { after: Position(0), limit: 0 })
            .await
    }

    async fn change_at(
        &self,
        backend: &dyn Backend,
        partition: PartitionId,
        position: u64,
    ) -> Result<Option<StreamChange>, BackendError> {
        let read = StreamRead { after: Position(position.saturating_sub(1)), limit: 1 };
        Ok(backend.stream_page(&self.table, partition, read).await?.changes.pop())
    }

    /// The last position within `bounds` that was committed before a time, or the start of `bounds` if there is none.
    pub async fn last_before(
        &self,
        backend: &dyn Backend,
        partition: PartitionId,
        bounds: &StreamPage,
        before_ms: u64,
    ) -> Result<Position, BackendError> {
        // Commit times never decrease. The binary search begins with the end of the log.
        let mut last = bounds.kept_after.0;
        let mut end = bounds.end.0;
        let mut probe = bounds.end.0;
        while last < end && before_ms > 0 {
            match self.change_at(backend, partition, probe).await? {
                Some(change) if change.commit_ms >= before_ms => end = probe - 1,
                Some(_) | None => last = probe,
            }
            probe = last + end.saturating_sub(last).div_ceil(2);
        }
        Ok(Position(last))
    }

    /// The position of a disabled stream's last record in a partition; 0 if it has none.
    pub async fn last(
        &self,
        backend: &dyn Backend,
        partition: PartitionId,
    ) -> Result<Position, BackendError> {
        let bounds = self.bounds(backend, partition).await?;
        let end_ms = self.record.end_ms();
        let Position(mut last) =
            self.last_before(backend, partition, &bounds, end_ms.unwrap_or(u64::MAX)).await?;
        while last > bounds.kept_after.0 {
            match self.change_at(backend, partition, last).await? {
                Some(change) if self.includes(&change) => return Ok(change.position),
                Some(change) if change.commit_ms >= self.record.on_ms => last -= 1,
                Some(_) | None => break,
            }
        }
        Ok(Position(0))
    }

    /// Whether the stream was enabled at a commit time.
    pub fn covers(&self, commit_ms: u64) -> bool {
        let has_begun = !self.has_predecessor || self.record.on_ms <= commit_ms;
        has_begun && self.record.end_ms().is_none_or(|end| commit_ms < end)
    }

    /// Whether a change has a record. A write that leaves its item unchanged has none.
    pub fn includes(&self, change: &StreamChange) -> bool {
        self.covers(change.commit_ms) && change.old != change.new
    }
}

/// The position at which a consumer resumes reading a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardIterator {
    pub stream: String,
    pub shard: Shard,
    /// The exclusive start position.
    pub after: Position,
    /// The time at which the iterator was issued, in milliseconds since the Unix epoch.
    pub issued_ms: u64,
}

impl ShardIterator {
    /// Encodes the iterator as an opaque string for clients.
    pub fn encode(&self) -> String {
        let mut bytes = vec![ITERATOR_FORMAT];
        for part in [self.shard.partition.0, self.shard.ordinal(self.after), self.issued_ms] {
            bytes.extend_from_slice(&part.to_be_bytes());
        }
        bytes.extend_from_slice(&self.checksum(&bytes).to_be_bytes());
        format!("{}|1|{}", self.stream, hex::encode(&bytes))
    }

    fn checksum(&self, bytes: &[u8]) -> u64 {
        xxh64(self.stream.as_bytes(), xxh64(bytes, 0))
    }

    /// Decodes an iterator, and refuses one that has expired.
    pub fn parse(text: &str, now_ms: u64) -> Result<Self, ApiError> {
        let iterator =
            ShardIterator::read(text).ok_or_else(|| validation_error("Invalid ShardIterator"))?;
        if iterator.issued_ms.saturating_add(ITERATOR_MS_MAX) < now_ms {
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
        let number =
            |probe: usize| Some(u64::from_be_bytes(bytes.get(probe..probe + 8)?.try_into().ok()?));
        let (shard, after) = Shard::at_ordinal(PartitionId(number(1)?), number(9)?);
        let iterator =
            ShardIterator { stream: stream.to_owned(), shard, after, issued_ms: number(17)? };
        (iterator.checksum(&bytes[..25]) == number(25)?).then_some(iterator)
    }
}

/// The error for an unknown shard.
pub fn no_such_shard_error(shard: &str, stream: &str) -> ApiError {
    ApiError::ResourceNotFound(format!(
        "Requested resource not found: Shard does not exist: {shard} in stream {stream}"
    ))
}

/// The error for records that have been trimmed.
pub fn trimmed_data_error() -> ApiError {
    ApiError::TrimmedDataAccess(
        "The operation attempted to read past the oldest stream record in a shard.".to_owned(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn iterators_are_read_back_and_damage_is_found() {
        let iterator = ShardIterator {
            stream: "arn:a|1|b".to_owned(),
            shard: Shard { partition: PartitionId(17), period: 3 },
            after: Shard::POSITION_MAX,
            issued_ms: 5,
        };
        let text = iterator.encode();
        assert_eq!(ShardIterator::parse(&text, 5 + ITERATOR_MS_MAX), Ok(iterator));
        let old = ShardIterator::parse(&text, 6 + ITERATOR_MS_MAX);
        assert!(matches!(old, Err(ApiError::ExpiredIterator(_))), "{old:?}");
        for probe in 0..text.len() {
            let mut damaged = text.clone();
            let other = if &text[probe..=probe] == "0" { "1" } else { "0" };
            damaged.replace_range(probe..=probe, other);
            assert!(ShardIterator::parse(&damaged, 5).is_err(), "{damaged}");
        }
        for wrong in ["", "x", "|1|", "a|1|00", "a|1|\u{e9}\u{e9}"] {
            assert!(ShardIterator::parse(wrong, 5).is_err(), "{wrong}");
        }
    }
}
