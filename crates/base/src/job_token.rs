//! The fencing token of an import, a bulk put, a rewind or a restore.

use crate::RegionId;
use crate::codec::{DecodeError, Reader, put_varint};

/// Identifies a job's writes. For each region, a partition stores a *job fence*: the lowest token that it accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JobToken {
    /// The region that runs the job. The job's writes may be forwarded to another region.
    pub region: RegionId,
    /// Twice the job's rank, plus 1 if the job needs tombstones.
    pub number: u64,
}

impl JobToken {
    /// The token of a job. A job with a higher `rank` supersedes it.
    pub fn new(region: RegionId, rank: u64) -> JobToken {
        JobToken { region, number: rank.saturating_mul(2) }
    }

    /// Returns the variant of this token that makes every delete leave a tombstone while it is the job fence.
    pub fn with_tombstones(self) -> JobToken {
        JobToken { number: self.number | 1, ..self }
    }

    pub fn needs_tombstones(self) -> bool {
        self.number & 1 == 1
    }

    /// The lowest job fence that rejects this job's tokens. That fence requires no tombstones.
    pub fn next(self) -> JobToken {
        JobToken { number: self.with_tombstones().number.saturating_add(1), ..self }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, u64::from(self.region.to_u32()));
        put_varint(out, self.number);
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let region = u32::try_from(reader.varint()?).map_err(|_| DecodeError::Unknown("region"))?;
        Ok(JobToken { region: RegionId::from_u32(region), number: reader.varint()? })
    }
}
