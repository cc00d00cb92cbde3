//! Writes of other regions that never entered the change log, and therefore are not in the archive.

use super::{begin_record, finish_record, open_record, read_flag};
use meridian_base::Version;
use meridian_base::codec::{DecodeError, Reader, put_bytes, put_varint, put_version};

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
    pub may_lack_earlier_writes: bool,
    /// When it was recorded, ms since the epoch.
    pub found_ms: u64,
}

/// Returns the one-second interval within which writes may be coalesced. Each interval ends at a whole second, so
/// coalescing never hides the state at a whole second.
pub(crate) fn second_of(ms: u64) -> u64 {
    ms.div_ceil(1000)
}

impl MissedWrite {
    /// Whether this write, or an earlier missed one, may have been the item's state at `at_ms`. The caller must also
    /// check that the write is newer than the state that the change log shows for that time.
    pub fn may_hide_state_at(&self, at_ms: u64) -> bool {
        self.kept.hlc.ms() > at_ms
            && (self.may_lack_earlier_writes
                || second_of(self.version.hlc.ms()) <= second_of(at_ms))
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut body = begin_record(64);
        self.put(&mut body);
        finish_record(MISSED_FORMAT, body)
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, &self.key);
        put_version(out, self.version);
        put_version(out, self.kept);
        out.push(u8::from(self.may_lack_earlier_writes));
        put_varint(out, self.found_ms);
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(MissedWrite {
            key: reader.bytes()?.to_vec(),
            version: reader.version()?,
            kept: reader.version()?,
            may_lack_earlier_writes: read_flag(reader)?,
            found_ms: reader.varint()?,
        })
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = open_record(MISSED_FORMAT, bytes)?;
        let record = MissedWrite::read(&mut reader)?;
        reader.end()?;
        Ok(record)
    }
}
