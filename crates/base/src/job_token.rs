//! The fencing token of an import, a bulk put, a rewind or a restore.

use crate::RegionId;
use crate::codec::{DecodeError, Reader, put_var};

/// A partition refuses a write whose token is below the fence that it stores for the token's region.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JobToken {
    /// The region that runs the job. Its writes may be forwarded to another.
    pub region: RegionId,
    /// Odd exactly if the job needs tombstones.
    pub number: u64,
}

impl JobToken {
    /// The token of a job. A job with a higher `rank` supersedes it.
    pub fn new(region: RegionId, rank: u64) -> JobToken {
        JobToken { region, number: rank.saturating_mul(2) }
    }

    /// The same job's token if every delete must leave a tombstone for as long as this is a partition's fence.
    pub fn with_tombstones(self) -> JobToken {
        JobToken { number: self.number | 1, ..self }
    }

    pub fn needs_tombstones(self) -> bool {
        self.number & 1 == 1
    }

    /// The fence that refuses this job's tokens, and needs no tombstones.
    pub fn next(self) -> JobToken {
        JobToken { number: self.with_tombstones().number.saturating_add(1), ..self }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_var(out, u64::from(self.region.to_u32()));
        put_var(out, self.number);
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let region = u32::try_from(reader.var()?).map_err(|_| DecodeError::Unknown("region"))?;
        Ok(JobToken { region: RegionId::from_u32(region), number: reader.var()? })
    }
}
