//! Stored records: items, tombstones, changes, conflicts, stranded writes, parked changes.
//!
//! Each starts with its format version and the CRC-32 of what follows, so that damaged engine bytes
//! are detected and never returned as data.
//!
//! # Invariants
//!
//! - Every format that was ever written keeps a reader and a sample under `samples/`.
//!
//! Tested by `record/tests.rs`, against the samples and by flipping every byte.

mod change;
mod finding;
mod missed;
#[cfg(test)]
mod tests;
mod time_to_live;

pub use change::{ChangeRecord, ParkedChange};
pub use finding::{ConflictRecord, StrandedOutcome, StrandedRecord};
pub use meridian_model::decode_image;
pub use missed::MissedWrite;
pub(crate) use missed::second_of;
pub use time_to_live::TimeToLive;

use meridian_base::codec::{DecodeError, Reader, put_varint, put_version, put_version_vector};
use meridian_base::merge::MergeInput;
use meridian_base::{Position, Version, VersionVector};

/// The size of a record's prefix: the format version and the CRC-32.
const PREFIX_BYTES: usize = 5;
const ITEM_FORMAT: u8 = 1;
const TOMBSTONE_FORMAT: u8 = 1;

/// An encoded item ([`meridian_model::encode_item`]).
pub type Image = bytes::Bytes;

/// Starts a record with capacity for a body of about `bytes`. The caller appends the body, and then calls
/// [`finish_record`].
pub(crate) fn begin_record(bytes: usize) -> Vec<u8> {
    let mut record = Vec::with_capacity(PREFIX_BYTES + bytes);
    record.resize(PREFIX_BYTES, 0);
    record
}

/// Writes the format version and the CRC-32 into the prefix that [`begin_record`] reserved.
pub(crate) fn finish_record(format: u8, mut record: Vec<u8>) -> Vec<u8> {
    let (head, body) = record.split_at_mut(PREFIX_BYTES);
    let (version, sum) = head.split_at_mut(1);
    version.copy_from_slice(&[format]);
    sum.copy_from_slice(&checksum(format, body).to_be_bytes());
    record
}

/// Verifies the format version and the CRC-32, and returns a reader of the body.
pub(crate) fn open_record(format: u8, bytes: &[u8]) -> Result<Reader<'_>, DecodeError> {
    let mut reader = Reader::new(bytes);
    let found = reader.u8()?;
    let sum = reader.u32()?;
    if sum != checksum(found, reader.rest()) {
        return Err(DecodeError::Unknown("checksum"));
    }
    if found != format { Err(DecodeError::Unknown("format")) } else { Ok(reader) }
}

fn checksum(format: u8, body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&[format]);
    hasher.update(body);
    hasher.finalize()
}

/// The stored state of a key: an item, or a tombstone if there is no image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ItemState {
    /// The version of the write.
    pub version: Version,
    /// The causal context: the writes that are known to precede this one.
    pub base: VersionVector,
    /// The encoded item; `None` after a delete.
    pub image: Option<Image>,
    /// The item's size as DynamoDB counts it, bytes; 0 after a delete.
    pub bytes: u64,
}

impl ItemState {
    /// Returns the state as an input of the merge rule.
    pub fn merge_input(&self) -> MergeInput<'_> {
        MergeInput { version: self.version, base: &self.base, image: self.image.as_deref() }
    }

    /// Whether the key's last write was a delete.
    pub fn is_tombstone(&self) -> bool {
        self.image.is_none()
    }

    /// The causal context of a write that replaces this state: this state's context and its version.
    pub fn successor_context(&self) -> VersionVector {
        let mut seen = self.base.clone();
        seen.observe(self.version);
        seen
    }
}

/// The stored form of an item.
pub fn encode_item_record(
    version: Version,
    base: &VersionVector,
    bytes: u64,
    image: &[u8],
) -> Vec<u8> {
    let mut body = begin_record(32 + image.len());
    put_version(&mut body, version);
    put_version_vector(&mut body, base);
    put_varint(&mut body, bytes);
    body.extend_from_slice(image);
    finish_record(ITEM_FORMAT, body)
}

/// Reads the stored form of an item.
pub fn decode_item_record(bytes: &[u8]) -> Result<ItemState, DecodeError> {
    let mut reader = open_record(ITEM_FORMAT, bytes)?;
    Ok(ItemState {
        version: reader.version()?,
        base: reader.version_vector()?,
        bytes: reader.varint()?,
        image: Some(Image::copy_from_slice(reader.rest())),
    })
}

/// The record of a delete, which is kept until no older write of the item can arrive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tombstone {
    /// The version of the delete.
    pub version: Version,
    /// The causal context: the writes that are known to precede the delete.
    pub base: VersionVector,
    /// When it was committed here, ms since the epoch.
    pub deleted_ms: u64,
}

impl Tombstone {
    pub fn encode(&self) -> Vec<u8> {
        let mut body = begin_record(32);
        put_version(&mut body, self.version);
        put_version_vector(&mut body, &self.base);
        put_varint(&mut body, self.deleted_ms);
        finish_record(TOMBSTONE_FORMAT, body)
    }

    /// Reads the stored form.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = open_record(TOMBSTONE_FORMAT, bytes)?;
        let tombstone = Tombstone {
            version: reader.version()?,
            base: reader.version_vector()?,
            deleted_ms: reader.varint()?,
        };
        reader.end()?;
        Ok(tombstone)
    }

    pub fn into_state(self) -> ItemState {
        ItemState { version: self.version, base: self.base, image: None, bytes: 0 }
    }
}

const SOURCE_POSITION_FORMAT: u8 = 1;

/// Encodes the position up to which an index partition has applied the changes of one source.
pub(crate) fn encode_source_position(position: Position) -> Vec<u8> {
    let mut body = begin_record(10);
    put_varint(&mut body, position.0);
    finish_record(SOURCE_POSITION_FORMAT, body)
}

pub(crate) fn decode_source_position(bytes: &[u8]) -> Result<Position, DecodeError> {
    let mut reader = open_record(SOURCE_POSITION_FORMAT, bytes)?;
    let position = Position(reader.varint()?);
    reader.end()?;
    Ok(position)
}

/// Returns the bit `flag` if `is_set`, and otherwise 0.
pub(crate) fn flag_if(is_set: bool, flag: u8) -> u8 {
    if is_set { flag } else { 0 }
}

/// Reads a byte that is 0 or 1.
pub(crate) fn read_flag(reader: &mut Reader<'_>) -> Result<bool, DecodeError> {
    match reader.u8()? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(DecodeError::Unknown("flag")),
    }
}
