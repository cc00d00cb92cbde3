//! A change to an item as it is sent between regions, with its origin.
//!
//! Keys and images are opaque bytes here (`model` gives them meaning), so that `partition`, which
//! stores changes, and `geo`, which carries them, share one type.
//!
//! # Invariants
//!
//! - An encoded change decodes to an equal one; any other bytes decode to an error, never a panic.
//!
//! Tested below.

use crate::codec::{DecodeError, Reader, put_bytes, put_varint, put_version, put_version_vector};
use crate::hlc::{Hlc, Version, VersionVector};
use crate::ids::{Incarnation, PartitionId, RegionId};
use crate::merge::MergeInput;
use bytes::Bytes;
use std::fmt;

/// A position in the change log of one partition, from 1; 0 means "before the first change".
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Position(pub u64);

impl Position {
    /// The position after this one.
    #[must_use]
    pub fn next(self) -> Position {
        Position(self.0.saturating_add(1))
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Where a change was first written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Origin {
    /// The region that accepted the write.
    pub region: RegionId,
    /// The partition of that region that accepted the write.
    pub partition: PartitionId,
    /// The incarnation of that partition's pipeline.
    pub incarnation: Incarnation,
    /// The position in that partition's change log, or 0 for a copied item, which has no position.
    pub position: Position,
}

/// The encoded values of [`Cause`].
mod cause_tag {
    pub const WRITE: u8 = 0;
    pub const TTL: u8 = 1;
    pub const REPLICATED: u8 = 2;
}

/// Why an item changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// A client's write in this region.
    Write,
    /// The item's time to live expired.
    Ttl,
    /// A change replicated from another region.
    Replicated,
}

impl Cause {
    /// Returns the tag that is stored and sent.
    pub fn to_u8(self) -> u8 {
        match self {
            Cause::Write => cause_tag::WRITE,
            Cause::Ttl => cause_tag::TTL,
            Cause::Replicated => cause_tag::REPLICATED,
        }
    }

    pub fn from_u8(raw: u8) -> Result<Self, DecodeError> {
        match raw {
            cause_tag::WRITE => Ok(Cause::Write),
            cause_tag::TTL => Ok(Cause::Ttl),
            cause_tag::REPLICATED => Ok(Cause::Replicated),
            _ => Err(DecodeError::Unknown("cause")),
        }
    }
}

/// One item's change as one region sends it to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub key: Vec<u8>,
    /// The encoded item; `None` is a delete.
    pub image: Option<Bytes>,
    /// The version of the write.
    pub version: Version,
    /// The causal context: the versions that the writer had seen.
    pub base: VersionVector,
    pub origin: Origin,
    /// The cause of the change in its origin region.
    pub cause: Cause,
    /// The commit time, in milliseconds since the Unix epoch on the origin's clock.
    pub commit_ms: u64,
}

impl Change {
    /// Returns the change as an input of the merge rule.
    pub fn merge_input(&self) -> MergeInput<'_> {
        MergeInput { version: self.version, base: &self.base, image: self.image.as_deref() }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, &self.key);
        put_optional_bytes(out, self.image.as_deref());
        put_version(out, self.version);
        put_version_vector(out, &self.base);
        put_origin(out, self.origin);
        out.push(self.cause.to_u8());
        put_varint(out, self.commit_ms);
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Change {
            key: reader.bytes()?.to_vec(),
            image: read_optional_bytes(reader)?,
            version: reader.version()?,
            base: reader.version_vector()?,
            origin: read_origin(reader)?,
            cause: Cause::from_u8(reader.u8()?)?,
            commit_ms: reader.varint()?,
        })
    }
}

/// The closed timestamp and key range that a partition of another region has sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Announcement {
    pub region: RegionId,
    pub partition: PartitionId,
    /// First encoded key of the origin partition's range.
    pub start: Vec<u8>,
    /// The first encoded key after the range; `None` is the end of the table.
    pub end: Option<Vec<u8>>,
    /// The closed timestamp: that partition sends no more writes at or below it.
    pub closed: Hlc,
    /// The stable timestamp: every replica region has that partition's writes up to it.
    pub stable: Hlc,
}

impl Announcement {
    /// Whether the announcement concerns the write of a key with this version.
    pub fn applies_to_write(&self, key: &[u8], version: Version) -> bool {
        self.region == version.region && self.contains_key(key)
    }

    /// Whether a key is in the range of the origin partition.
    pub fn contains_key(&self, key: &[u8]) -> bool {
        self.start.as_slice() <= key && self.end.as_deref().is_none_or(|end| key < end)
    }

    /// Whether this announcement comes from a descendant of `other`'s partition, which therefore announces nothing more.
    pub fn supersedes(&self, other: &Announcement) -> bool {
        let ends_within = other.end.is_none() || self.end.is_some() && self.end <= other.end;
        self.region == other.region
            && self.partition.may_descend_from(other.partition)
            && other.start <= self.start
            && ends_within
            && (&self.start, &self.end) != (&other.start, &other.end)
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, u64::from(self.region.to_u32()));
        put_varint(out, self.partition.0);
        put_bytes(out, &self.start);
        put_optional_bytes(out, self.end.as_deref());
        put_varint(out, self.closed.0);
        put_varint(out, self.stable.0);
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Announcement {
            region: read_region(reader)?,
            partition: PartitionId(reader.varint()?),
            start: reader.bytes()?.to_vec(),
            end: read_optional_bytes(reader)?.map(Vec::from),
            closed: Hlc(reader.varint()?),
            stable: Hlc(reader.varint()?),
        })
    }
}

/// Appends bytes that may be absent.
pub fn put_optional_bytes(out: &mut Vec<u8>, image: Option<&[u8]>) {
    match image {
        None => out.push(0),
        Some(bytes) => {
            out.push(1);
            put_bytes(out, bytes);
        }
    }
}

/// Reads bytes that may be absent.
pub fn read_optional_bytes(reader: &mut Reader<'_>) -> Result<Option<Bytes>, DecodeError> {
    match reader.u8()? {
        0 => Ok(None),
        1 => reader.shared_bytes().map(Some),
        _ => Err(DecodeError::Unknown("image")),
    }
}

pub fn put_origin(out: &mut Vec<u8>, origin: Origin) {
    put_varint(out, u64::from(origin.region.to_u32()));
    put_varint(out, origin.partition.0);
    put_varint(out, origin.incarnation.0);
    put_varint(out, origin.position.0);
}

pub fn read_origin(reader: &mut Reader<'_>) -> Result<Origin, DecodeError> {
    Ok(Origin {
        region: read_region(reader)?,
        partition: PartitionId(reader.varint()?),
        incarnation: Incarnation(reader.varint()?),
        position: Position(reader.varint()?),
    })
}

/// Reads a region written as a `varint`.
pub fn read_region(reader: &mut Reader<'_>) -> Result<RegionId, DecodeError> {
    let raw = u32::try_from(reader.varint()?).map_err(|_| DecodeError::Unknown("region"))?;
    Ok(RegionId::from_u32(raw))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn change(key: Vec<u8>, image: Option<Vec<u8>>, n: u64) -> Change {
        let region = RegionId { number: 3, incarnation: 1 };
        let version = Version { hlc: Hlc(n), region };
        Change {
            key,
            image: image.map(Bytes::from),
            version,
            base: [version].into_iter().collect(),
            origin: Origin {
                region,
                partition: PartitionId(n),
                incarnation: Incarnation(2),
                position: Position(n),
            },
            cause: Cause::Ttl,
            commit_ms: n,
        }
    }

    proptest! {
        #[test]
        fn a_change_round_trips(key: Vec<u8>, image: Option<Vec<u8>>, n: u64) {
            let change = change(key, image, n);
            let mut bytes = Vec::new();
            change.encode(&mut bytes);
            let mut reader = Reader::new(&bytes);
            prop_assert_eq!(Change::decode(&mut reader), Ok(change));
            prop_assert_eq!(reader.end(), Ok(()));
        }

        #[test]
        fn any_bytes_are_read_without_panic(bytes: Vec<u8>) {
            let _ = Change::decode(&mut Reader::new(&bytes));
            let _ = Announcement::decode(&mut Reader::new(&bytes));
        }
    }
}
