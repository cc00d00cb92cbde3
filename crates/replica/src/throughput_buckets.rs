//! The token buckets of the throughput limits whose first partition this node leads.
//!
//! # Invariants
//!
//! - A bucket grants no more than its rate plus its accumulated burst.
//! - Buckets exist only in memory. A new leader starts with a full one.

use meridian_base::PartitionId;
use meridian_base::codec::{DecodeError, Reader, put_varint};
use meridian_runtime as rt;
use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

mod access_tag {
    pub const READ: u8 = 0;
    pub const WRITE: u8 = 1;
}

/// The kind of capacity that a limit applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Access {
    Read,
    Write,
}

/// A throughput limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limit {
    /// Capacity units per second.
    pub rate: u64,
    /// True if the limit is set by `OnDemandThroughput`, and false if it is provisioned.
    pub on_demand: bool,
}

/// Thousandths of a capacity unit.
pub type MilliUnits = i64;

/// The burst capacity of a provisioned limit, in seconds of its rate (AWS: 300 seconds of unused capacity).
const BURST_S: u64 = 300;
/// The burst capacity of an on-demand maximum, in seconds of its rate.
const BURST_ON_DEMAND_S: u64 = 1;

/// Converts capacity units to thousandths.
#[expect(clippy::cast_possible_truncation, reason = "no request costs so much")]
pub fn milli(units: f64) -> MilliUnits {
    (units * 1000.0) as MilliUnits
}

/// A node's request for capacity units.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lease {
    pub access: Access,
    /// The limit, as the node knows it.
    pub limit: Limit,
    /// The requested units, including those that the node has already consumed in advance.
    pub units: MilliUnits,
}

impl Lease {
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(match self.access {
            Access::Read => access_tag::READ,
            Access::Write => access_tag::WRITE,
        });
        out.push(u8::from(self.limit.on_demand));
        put_varint(out, self.limit.rate);
        put_varint(out, u64::try_from(self.units).unwrap_or(0));
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let access = match reader.u8()? {
            access_tag::READ => Access::Read,
            access_tag::WRITE => Access::Write,
            _ => return Err(DecodeError::Unknown("access")),
        };
        let on_demand = reader.u8()? == 1;
        let limit = Limit { rate: reader.varint()?, on_demand };
        Ok(Lease {
            access,
            limit,
            units: MilliUnits::try_from(reader.varint()?).unwrap_or(MilliUnits::MAX),
        })
    }
}

struct Bucket {
    units: MilliUnits,
    at: rt::Instant,
}

impl Bucket {
    fn grant(&mut self, limit: Limit, wanted: MilliUnits, now: rt::Instant) -> MilliUnits {
        let since = now.saturating_duration_since(self.at);
        self.units =
            self.units.saturating_add(accrued(limit.rate, since)).min(burst_capacity(limit));
        self.at = now;
        let granted = wanted.clamp(0, self.units.max(0));
        self.units -= granted;
        granted
    }
}

fn accrued(rate: u64, since: Duration) -> MilliUnits {
    let units = u128::from(rate) * since.as_micros() / 1000;
    MilliUnits::try_from(units).unwrap_or(MilliUnits::MAX)
}

fn burst_capacity(limit: Limit) -> MilliUnits {
    let seconds = if limit.on_demand { BURST_ON_DEMAND_S } else { BURST_S };
    MilliUnits::try_from(limit.rate.saturating_mul(seconds * 1000)).unwrap_or(MilliUnits::MAX)
}

/// The buckets, by the first partition of the limited table or index.
#[derive(Default)]
pub struct Buckets {
    known: Mutex<HashMap<(PartitionId, Access), Bucket>>,
}

impl Buckets {
    pub fn grant(&self, first: PartitionId, lease: Lease) -> MilliUnits {
        let now = rt::now();
        let mut known = self.known.lock().expect("the lock is not poisoned");
        let full = || Bucket { units: burst_capacity(lease.limit), at: now };
        let bucket = known.entry((first, lease.access)).or_insert_with(full);
        bucket.grant(lease.limit, lease.units, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_gives_its_rate_and_what_it_saved() {
        let limit = Limit { rate: 10, on_demand: false };
        let start = rt::now();
        let mut bucket = Bucket { units: burst_capacity(limit), at: start };
        let mut grant = |ms: u64, units: MilliUnits| {
            bucket.grant(limit, units, start + Duration::from_millis(ms))
        };
        assert_eq!(grant(0, 2_999_000), 2_999_000);
        assert_eq!(grant(0, 5_000), 1_000);
        assert_eq!(grant(0, 5_000), 0);
        assert_eq!(grant(250, 5_000), 2_500);
        assert_eq!(grant(1_000_000, 9_000_000), 3_000_000);
        assert_eq!(grant(1_000_000, -5), 0);
    }

    #[test]
    fn what_is_sent_is_read() {
        for access in [Access::Read, Access::Write] {
            let limit = Limit { rate: 7, on_demand: access == Access::Read };
            let lease = Lease { access, limit, units: 123_456 };
            let mut out = Vec::new();
            lease.encode(&mut out);
            assert_eq!(Lease::decode(&mut Reader::new(&out)), Ok(lease));
        }
    }
}
