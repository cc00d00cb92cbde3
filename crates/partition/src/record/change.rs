//! Change log entries, and changes from other regions that are parked until their timestamp is due.
//!
//! # Invariants
//!
//! - A change record holds everything that a consumer of the log needs, so consumers read no items.
//!
//! Tested by `record/tests.rs`.

use super::{Image, checked, read_flag, unchecked, unfinished};
use meridian_base::change::{put_image, put_origin, read_image, read_origin};
use meridian_base::codec::{DecodeError, put_bytes, put_var, put_vector, put_version};
use meridian_base::{Cause, Change, Hlc, Origin, Position, Version, VersionVector};

const CHANGE_FORMAT: u8 = 1;
/// With the time of a transaction.
const TRANSACTED_FORMAT: u8 = 2;
/// With a reserved version, and optionally the time of a transaction.
const OVERTAKING_FORMAT: u8 = 3;
const PARKED_FORMAT: u8 = 1;

/// One entry of the change log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeRecord {
    /// Its position in this partition's change log.
    pub position: Position,
    pub key: Vec<u8>,
    /// The item before, where old images are kept.
    pub old: Option<Image>,
    /// The item after; `None` is a delete.
    pub new: Option<Image>,
    /// The version of the write.
    pub version: Version,
    /// What its writer had seen.
    pub base: VersionVector,
    /// Where it was written first.
    pub origin: Origin,
    pub cause: Cause,
    /// When it was written here, ms since the epoch. Never falls from position to position.
    pub commit_ms: u64,
    /// The commit time of the transaction over several partitions that it belongs to, ms since the
    /// epoch.
    pub transacted_ms: Option<u64>,
    /// The oldest version below that of this local write that a prepared transaction had reserved. A later record may have it.
    pub overtakes: Option<Hlc>,
}

impl ChangeRecord {
    /// From which time on it counts, ms since the epoch: all or none of a transaction at any time.
    /// Never falls from a change of an item to the next, though it may from position to position.
    pub fn counts_from_ms(&self) -> u64 {
        self.transacted_ms.unwrap_or(self.commit_ms)
    }

    /// The timestamp that a local write closes: no later local write in the log has a version at or below it.
    pub fn closes(&self) -> Option<Hlc> {
        let below_reserved = self.overtakes.map(|reserved| Hlc(reserved.0.saturating_sub(1)));
        (self.cause != Cause::Replicated).then(|| below_reserved.unwrap_or(self.version.hlc))
    }

    pub fn encode(&self) -> Vec<u8> {
        let images =
            self.new.as_ref().map_or(0, Image::len) + self.old.as_ref().map_or(0, Image::len);
        let mut body = unfinished(64 + self.key.len() + images);
        put_var(&mut body, self.position.0);
        put_bytes(&mut body, &self.key);
        put_image(&mut body, self.old.as_deref());
        put_image(&mut body, self.new.as_deref());
        put_version(&mut body, self.version);
        put_vector(&mut body, &self.base);
        put_origin(&mut body, self.origin);
        body.push(self.cause.to_u8());
        put_var(&mut body, self.commit_ms);
        let mut format = self.transacted_ms.map_or(CHANGE_FORMAT, |_| TRANSACTED_FORMAT);
        if let Some(reserved) = self.overtakes {
            format = OVERTAKING_FORMAT;
            put_var(&mut body, reserved.0);
            body.push(u8::from(self.transacted_ms.is_some()));
        }
        if let Some(ms) = self.transacted_ms {
            put_var(&mut body, ms);
        }
        checked(format, body)
    }

    /// Reads the stored form.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let format = match bytes.first() {
            Some(&format @ (TRANSACTED_FORMAT | OVERTAKING_FORMAT)) => format,
            _ => CHANGE_FORMAT,
        };
        let mut reader = unchecked(format, bytes)?;
        let record = ChangeRecord {
            position: Position(reader.var()?),
            key: reader.bytes()?.to_vec(),
            old: read_image(&mut reader)?,
            new: read_image(&mut reader)?,
            version: reader.version()?,
            base: reader.vector()?,
            origin: read_origin(&mut reader)?,
            cause: Cause::from_u8(reader.u8()?)?,
            commit_ms: reader.var()?,
            overtakes: (format == OVERTAKING_FORMAT).then(|| reader.var().map(Hlc)).transpose()?,
            transacted_ms: match format {
                TRANSACTED_FORMAT => Some(reader.var()?),
                OVERTAKING_FORMAT => read_flag(&mut reader)?.then(|| reader.var()).transpose()?,
                _ => None,
            },
        };
        reader.end()?;
        Ok(record)
    }

    /// The change as it travels to other regions.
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
    /// True when it arrived after its region had been lost.
    pub late: bool,
}

impl ParkedChange {
    pub fn encode(&self) -> Vec<u8> {
        let mut body = unfinished(64);
        body.push(u8::from(self.late));
        self.change.encode(&mut body);
        checked(PARKED_FORMAT, body)
    }

    /// Reads the stored form.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = unchecked(PARKED_FORMAT, bytes)?;
        let late = read_flag(&mut reader)?;
        let change = Change::decode(&mut reader)?;
        reader.end()?;
        Ok(ParkedChange { change, late })
    }
}
