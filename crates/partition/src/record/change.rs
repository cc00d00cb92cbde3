//! Change log entries, and changes from other regions that are parked until their timestamp is due.
//!
//! # Invariants
//!
//! - A change record holds everything that a consumer of the log needs, so consumers read no items.
//!
//! Tested by `record/tests.rs`.

use super::{Image, begin_record, finish_record, open_record, read_flag};
use meridian_base::change::{put_optional_bytes, put_origin, read_optional_bytes, read_origin};
use meridian_base::codec::{DecodeError, put_bytes, put_varint, put_version, put_version_vector};
use meridian_base::{Cause, Change, Hlc, Origin, Position, Version, VersionVector};

const CHANGE_FORMAT: u8 = 1;
/// Adds the commit time of a transaction.
const TRANSACTED_FORMAT: u8 = 2;
/// Adds a reserved version, and optionally the commit time of a transaction.
const RESERVED_VERSION_FORMAT: u8 = 3;
const PARKED_FORMAT: u8 = 1;

/// One entry of the change log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeRecord {
    /// Its position in this partition's change log.
    pub position: Position,
    pub key: Vec<u8>,
    /// The item before the change, if the partition keeps old images.
    pub old: Option<Image>,
    /// The item after the change; `None` for a delete.
    pub new: Option<Image>,
    /// The version of the write.
    pub version: Version,
    /// The causal context of the write.
    pub base: VersionVector,
    /// Where the change was originally written.
    pub origin: Origin,
    pub cause: Cause,
    /// When this partition committed the change, ms since the epoch. It never decreases along the change log.
    pub commit_ms: u64,
    /// The commit time of the change's multi-partition transaction, ms since the epoch.
    pub transacted_ms: Option<u64>,
    /// For a local write, the oldest lower version that a prepared transaction had reserved. A later record may have
    /// that version.
    pub older_reserved_version: Option<Hlc>,
}

impl ChangeRecord {
    /// The time at which the change takes effect, ms since the epoch. It is the same for all changes of a transaction.
    /// It never decreases for one item, but may decrease along the change log.
    pub fn effective_ms(&self) -> u64 {
        self.transacted_ms.unwrap_or(self.commit_ms)
    }

    /// The timestamp that a local write closes: no later local write in the log has a version at or below it.
    pub fn closed_timestamp(&self) -> Option<Hlc> {
        let below_reserved =
            self.older_reserved_version.map(|reserved| Hlc(reserved.0.saturating_sub(1)));
        (self.cause != Cause::Replicated).then(|| below_reserved.unwrap_or(self.version.hlc))
    }

    pub fn encode(&self) -> Vec<u8> {
        let images =
            self.new.as_ref().map_or(0, Image::len) + self.old.as_ref().map_or(0, Image::len);
        let mut body = begin_record(64 + self.key.len() + images);
        put_varint(&mut body, self.position.0);
        put_bytes(&mut body, &self.key);
        put_optional_bytes(&mut body, self.old.as_deref());
        put_optional_bytes(&mut body, self.new.as_deref());
        put_version(&mut body, self.version);
        put_version_vector(&mut body, &self.base);
        put_origin(&mut body, self.origin);
        body.push(self.cause.to_u8());
        put_varint(&mut body, self.commit_ms);
        let mut format = self.transacted_ms.map_or(CHANGE_FORMAT, |_| TRANSACTED_FORMAT);
        if let Some(reserved) = self.older_reserved_version {
            format = RESERVED_VERSION_FORMAT;
            put_varint(&mut body, reserved.0);
            body.push(u8::from(self.transacted_ms.is_some()));
        }
        if let Some(ms) = self.transacted_ms {
            put_varint(&mut body, ms);
        }
        finish_record(format, body)
    }

    /// Reads the stored form.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let format = match bytes.first() {
            Some(&format @ (TRANSACTED_FORMAT | RESERVED_VERSION_FORMAT)) => format,
            _ => CHANGE_FORMAT,
        };
        let mut reader = open_record(format, bytes)?;
        let record = ChangeRecord {
            position: Position(reader.varint()?),
            key: reader.bytes()?.to_vec(),
            old: read_optional_bytes(&mut reader)?,
            new: read_optional_bytes(&mut reader)?,
            version: reader.version()?,
            base: reader.version_vector()?,
            origin: read_origin(&mut reader)?,
            cause: Cause::from_u8(reader.u8()?)?,
            commit_ms: reader.varint()?,
            older_reserved_version: (format == RESERVED_VERSION_FORMAT)
                .then(|| reader.varint().map(Hlc))
                .transpose()?,
            transacted_ms: match format {
                TRANSACTED_FORMAT => Some(reader.varint()?),
                RESERVED_VERSION_FORMAT => {
                    read_flag(&mut reader)?.then(|| reader.varint()).transpose()?
                }
                _ => None,
            },
        };
        reader.end()?;
        Ok(record)
    }

    /// Converts the record into the change that is sent to other regions.
    pub fn into_change(self) -> Change {
        Change {
            key: self.key,
            image: self.new,
            version: self.version,
            base: self.base,
            origin: self.origin,
            cause: self.cause,
            commit_ms: self.commit_ms,
        }
    }
}

/// A replicated change that waits until its version is no longer in the future.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParkedChange {
    pub change: Change,
    /// Whether the change is a stranded write, which a lost region has sent on its return.
    pub is_stranded: bool,
}

impl ParkedChange {
    pub fn encode(&self) -> Vec<u8> {
        let mut body = begin_record(64);
        body.push(u8::from(self.is_stranded));
        self.change.encode(&mut body);
        finish_record(PARKED_FORMAT, body)
    }

    /// Reads the stored form.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = open_record(PARKED_FORMAT, bytes)?;
        let is_stranded = read_flag(&mut reader)?;
        let change = Change::decode(&mut reader)?;
        reader.end()?;
        Ok(ParkedChange { change, is_stranded })
    }
}
