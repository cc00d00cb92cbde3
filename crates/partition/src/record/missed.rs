//! Writes of other regions that never entered the change log, and therefore are not in the archive.

use super::{checked, read_flag, unchecked, unfinished};
use meridian_base::Version;
use meridian_base::codec::{DecodeError, Reader, put_bytes, put_var, put_version};

const MISSED_FORMAT: u8 = 1;

/// A write that arrived after a newer one, or that a change named in its causal context before it had arrived.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissedWrite {
    /// The encoded key of the item.
    pub key: Vec<u8>,
    pub version: Version,
    /// The version that the item had afterwards.
    pub kept: Version,
    /// Whether any earlier write of its region may be missing too. Otherwise only those of the same second may be.
    pub ends_gap: bool,
    /// When it was recorded, ms since the epoch.
    pub found_ms: u64,
}

/// The second within which writes may be coalesced. It ends at a whole second, so the state at one is never hidden.
pub(crate) fn second_of(ms: u64) -> u64 {
    ms.div_ceil(1000)
}

impl MissedWrite {
    /// Whether it, or a write before it, may have been the item's state at a time. That requires it to be newer than
    /// the state that the change log shows for that time, which the caller checks.
    pub fn may_hide_state_at(&self, at_ms: u64) -> bool {
        self.kept.hlc.ms() > at_ms
            && (self.ends_gap || second_of(self.version.hlc.ms()) <= second_of(at_ms))
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut body = unfinished(64);
        self.put(&mut body);
        checked(MISSED_FORMAT, body)
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, &self.key);
        put_version(out, self.version);
        put_version(out, self.kept);
        out.push(u8::from(self.ends_gap));
        put_var(out, self.found_ms);
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(MissedWrite {
            key: reader.bytes()?.to_vec(),
            version: reader.version()?,
            kept: reader.version()?,
            ends_gap: read_flag(reader)?,
            found_ms: reader.var()?,
        })
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = unchecked(MISSED_FORMAT, bytes)?;
        let record = MissedWrite::read(&mut reader)?;
        reader.end()?;
        Ok(record)
    }
}
