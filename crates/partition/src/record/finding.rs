//! Replication findings: conflicts, and the outcomes of stranded writes.
//!
//! # Invariants
//!
//! - Both refer to versions instead of images, so a record stays small regardless of the item's
//!   size.
//!
//! Tested by `record/tests.rs`.

use super::{begin_record, finish_record, flag_if, open_record, read_flag};
use meridian_base::change::{put_origin, read_origin};
use meridian_base::codec::{DecodeError, Reader, put_bytes, put_varint, put_version};
use meridian_base::{Origin, Version};

const CONFLICT_FORMAT: u8 = 1;
const STRANDED_FORMAT: u8 = 1;

/// The flags of a conflict record.
const KEPT_DELETED: u8 = 1;
const LOST_DELETED: u8 = 2;
const DIVERGED: u8 = 4;

/// The tags of a [`StrandedOutcome`].
const MERGED: u8 = 0;
const OVERWRITTEN: u8 = 1;
const PRESENT: u8 = 2;

/// Two writes of one item, neither of which had seen the other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConflictRecord {
    /// The encoded key of the item.
    pub key: Vec<u8>,
    /// The version of the winner, which includes its region.
    pub kept: Version,
    /// The version of the loser.
    pub lost: Version,
    /// Whether the winner is a delete.
    pub kept_deleted: bool,
    /// Whether the loser is a delete.
    pub lost_deleted: bool,
    /// True if both claim the same version with different bytes, which requires investigation.
    pub diverged: bool,
    /// When it was committed here, ms since the epoch.
    pub found_ms: u64,
}

impl ConflictRecord {
    pub fn encode(&self) -> Vec<u8> {
        let mut body = begin_record(64);
        self.put(&mut body);
        finish_record(CONFLICT_FORMAT, body)
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, &self.key);
        put_version(out, self.kept);
        put_version(out, self.lost);
        out.push(
            flag_if(self.kept_deleted, KEPT_DELETED)
                | flag_if(self.lost_deleted, LOST_DELETED)
                | flag_if(self.diverged, DIVERGED),
        );
        put_varint(out, self.found_ms);
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let key = reader.bytes()?.to_vec();
        let kept = reader.version()?;
        let lost = reader.version()?;
        let flags = reader.u8()?;
        if flags & !(KEPT_DELETED | LOST_DELETED | DIVERGED) != 0 {
            return Err(DecodeError::Unknown("conflict"));
        }
        Ok(ConflictRecord {
            key,
            kept,
            lost,
            kept_deleted: flags & KEPT_DELETED != 0,
            lost_deleted: flags & LOST_DELETED != 0,
            diverged: flags & DIVERGED != 0,
            found_ms: reader.varint()?,
        })
    }

    /// Reads the stored form.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = open_record(CONFLICT_FORMAT, bytes)?;
        let record = ConflictRecord::read(&mut reader)?;
        reader.end()?;
        Ok(record)
    }
}

/// The outcome of a write that arrived after its region had been lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StrandedOutcome {
    /// The write is the newest one of its item.
    Merged,
    /// A concurrent write of another region is newer.
    Overwritten,
    /// The write, or a later one that had seen it, had already arrived, so it was not stranded.
    Present,
}

/// A stranded write and its outcome. Writes that were already present are not recorded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StrandedRecord {
    /// The encoded key of the item.
    pub key: Vec<u8>,
    /// The version of the stranded write.
    pub version: Version,
    /// Where it was written.
    pub origin: Origin,
    /// Whether the write is a delete.
    pub deleted: bool,
    pub outcome: StrandedOutcome,
    /// The version that the item has now.
    pub kept: Version,
    /// When it was committed here, ms since the epoch.
    pub found_ms: u64,
}

impl StrandedRecord {
    pub fn encode(&self) -> Vec<u8> {
        let mut body = begin_record(64);
        self.put(&mut body);
        finish_record(STRANDED_FORMAT, body)
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, &self.key);
        put_version(out, self.version);
        put_origin(out, self.origin);
        out.push(u8::from(self.deleted));
        out.push(match self.outcome {
            StrandedOutcome::Merged => MERGED,
            StrandedOutcome::Overwritten => OVERWRITTEN,
            StrandedOutcome::Present => PRESENT,
        });
        put_version(out, self.kept);
        put_varint(out, self.found_ms);
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(StrandedRecord {
            key: reader.bytes()?.to_vec(),
            version: reader.version()?,
            origin: read_origin(reader)?,
            deleted: read_flag(reader)?,
            outcome: match reader.u8()? {
                MERGED => StrandedOutcome::Merged,
                OVERWRITTEN => StrandedOutcome::Overwritten,
                PRESENT => StrandedOutcome::Present,
                _ => return Err(DecodeError::Unknown("stranded outcome")),
            },
            kept: reader.version()?,
            found_ms: reader.varint()?,
        })
    }

    /// Reads the stored form.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = open_record(STRANDED_FORMAT, bytes)?;
        let record = StrandedRecord::read(&mut reader)?;
        reader.end()?;
        Ok(record)
    }
}
