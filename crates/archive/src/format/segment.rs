//! Segments: consecutive changes of one partition's change log.
//!
//! # Invariants
//!
//! - A decoded segment holds exactly the positions `first..=last`, at least one, in order.
//!
//! Tested by `segment/tests.rs` and the samples.

#[cfg(test)]
mod tests;

use crate::error::ArchiveError;
use crate::format::body::{Body, Kind};
use bytes::Bytes;
use meridian_base::change::{put_optional_bytes, read_optional_bytes};
use meridian_base::codec::{Reader, put_bytes, put_varint, put_version};
use meridian_base::{Cause, PartitionId, Position, Version};

/// One change of an item, as the archive keeps it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchivedChange {
    /// Its position in the partition's change log.
    pub position: Position,
    /// The commit time, in ms since the epoch. It never decreases for one key. A transaction's changes have the time of
    /// its decision, so the time can decrease from one position to the next.
    pub commit_ms: u64,
    pub key: Vec<u8>,
    /// The encoded item; `None` is a delete.
    pub image: Option<Bytes>,
    /// The version of the write.
    pub version: Version,
    pub cause: Cause,
}

impl ArchivedChange {
    fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.position.0);
        put_varint(out, self.commit_ms);
        put_bytes(out, &self.key);
        put_optional_bytes(out, self.image.as_deref());
        put_version(out, self.version);
        out.push(self.cause.to_u8());
    }

    fn decode(body: &mut Body<'_>) -> Result<Self, ArchiveError> {
        Ok(ArchivedChange {
            position: Position(body.var()?),
            commit_ms: body.var()?,
            key: body.bytes()?,
            image: body.read(read_optional_bytes)?,
            version: body.read(Reader::version)?,
            cause: body.read(|reader| Cause::from_u8(reader.u8()?))?,
        })
    }
}

/// Consecutive changes of one partition. Two leaders may divide the same changes into different segments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSegment {
    pub partition: PartitionId,
    /// The position of the first change.
    pub first: Position,
    /// The position of the last change.
    pub last: Position,
    /// The changes of all positions from `first` to `last`, in order.
    pub changes: Vec<ArchivedChange>,
}

impl LogSegment {
    /// Encodes the object's plaintext.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Kind::Segment.start();
        put_varint(&mut out, self.partition.0);
        put_varint(&mut out, self.first.0);
        put_varint(&mut out, self.last.0);
        put_varint(&mut out, self.changes.len() as u64);
        self.changes.iter().for_each(|change| change.encode(&mut out));
        out
    }

    /// Decodes the plaintext of `object`. Fails with `Damaged`, also if a change has the wrong position.
    pub fn decode(object: &str, bytes: &[u8]) -> Result<Self, ArchiveError> {
        let mut body = Body::new(object, Reader::new(bytes), Kind::Segment)?;
        let mut segment = LogSegment {
            partition: PartitionId(body.var()?),
            first: Position(body.var()?),
            last: Position(body.var()?),
            changes: Vec::new(),
        };
        let offset = body.offset();
        let count = body.read(Reader::length_prefix)?;
        let span = segment.last.0.checked_sub(segment.first.0).and_then(|n| n.checked_add(1));
        if segment.first == Position(0) || span != u64::try_from(count).ok() {
            let first = segment.first;
            let last = segment.last;
            let what = format!("it holds {count} changes for the positions {first} to {last}");
            return Err(body.damaged_error(offset, what));
        }
        let mut position = segment.first;
        for index in 0..count {
            let offset = body.offset();
            let change = ArchivedChange::decode(&mut body)?;
            if change.position != position {
                let found = change.position;
                let what = format!("change {index} has position {found} instead of {position}");
                return Err(body.damaged_error(offset, what));
            }
            position = position.next();
            segment.changes.push(change);
        }
        body.end()?;
        Ok(segment)
    }
}
