//! Finds the items whose state at the start of the period this region may never have had.
//!
//! A write from before the period that arrived in time is in the archive. One that was delayed may have lost a
//! conflict against a later write, which is recorded. It may also have been coalesced with a later write of the same
//! second, or of any second if an earlier release sent it. Other late writes of its batch suggest that.
//!
//! Tested below, and by `cluster_tests/backup/rewinds` of `meridian-node`.

use meridian_archive::Arrival;
use meridian_partition::ConflictRecord;
use std::collections::BTreeMap;

/// Replication lag up to this is no outage. It also bounds the time over which the parts of a batch are committed.
const LAG_MS_MAX: u64 = 2000;
/// Beyond this size of the keys with lost writes, every item is in doubt.
const LOST_BYTES_MAX: usize = 16 << 20;
const KEY_OVERHEAD_BYTES: usize = 64;

#[derive(Default)]
pub struct Doubts {
    to_ms: u64,
    own_region: u16,
    /// The last write from before the period that arrived late.
    late: Option<Arrival>,
    /// The keys of which such a write was never stored here.
    lost: BTreeMap<Vec<u8>, Arrival>,
    lost_bytes: usize,
}

impl Doubts {
    pub fn new(to_ms: u64, own_region: u16) -> Self {
        Doubts { to_ms, own_region, ..Doubts::default() }
    }

    fn is_late(&self, arrival: &Arrival) -> bool {
        arrival.commit_ms > self.to_ms.saturating_add(LAG_MS_MAX)
    }

    /// Adds the arrival of a write from before the period.
    pub fn add_arrival(&mut self, arrival: Arrival) {
        self.late = self.late.max(self.is_late(&arrival).then_some(arrival));
    }

    pub fn add_conflict(&mut self, conflict: ConflictRecord) {
        let ConflictRecord { key, kept, lost, found_ms, .. } = conflict;
        let arrival = Arrival { commit_ms: found_ms, region: lost.region.number };
        if lost.hlc.ms() > self.to_ms || arrival.region == self.own_region {
            return;
        }
        self.add_arrival(arrival);
        if kept.hlc.ms() > self.to_ms && self.is_late(&arrival) && self.lost_bytes <= LOST_BYTES_MAX
        {
            self.lost_bytes += key.len() + KEY_OVERHEAD_BYTES;
            self.lost.insert(key, arrival);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.late.is_none()
    }

    /// The late write that puts a key in doubt. `received_ms` is when the first of its later writes arrived.
    pub fn about(&self, key: &[u8], received_ms: Option<u64>) -> Option<Arrival> {
        let may_be_hidden = |late: &Arrival| {
            self.lost_bytes > LOST_BYTES_MAX
                || received_ms.is_some_and(|ms| ms <= late.commit_ms.saturating_add(LAG_MS_MAX))
        };
        self.lost.get(key).copied().or(self.late.filter(may_be_hidden))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_base::{Hlc, RegionId, Version};

    const TO_MS: u64 = 10_000;

    #[test]
    fn only_what_arrived_with_a_late_write_is_in_doubt() {
        let mut doubts = Doubts::new(TO_MS, 1);
        doubts.add_arrival(Arrival { commit_ms: TO_MS + LAG_MS_MAX, region: 2 });
        assert!(doubts.is_empty());
        let late = Arrival { commit_ms: 20_000, region: 2 };
        doubts.add_arrival(late);
        let about = [None, Some(20_001), Some(30_000)].map(|ms| doubts.about(b"k", ms));
        assert_eq!(about, [None, Some(late), None]);
    }

    #[test]
    fn a_late_write_that_lost_to_one_of_the_period_puts_its_key_in_doubt() {
        let version = |ms, region| Version { hlc: Hlc::from_ms(ms), region: RegionId::new(region) };
        for (kept, lost, found_ms, is_in_doubt) in [
            (version(11_000, 1), version(9_000, 2), 20_000, true),
            (version(11_000, 1), version(9_000, 2), 11_500, false),
            (version(11_000, 1), version(10_500, 2), 20_000, false),
            (version(9_500, 1), version(9_000, 2), 20_000, false),
            (version(11_000, 2), version(9_000, 1), 20_000, false),
        ] {
            let mut doubts = Doubts::new(TO_MS, 1);
            doubts.add_conflict(ConflictRecord {
                key: b"k".to_vec(),
                kept,
                lost,
                kept_deleted: false,
                lost_deleted: false,
                diverged: false,
                found_ms,
            });
            assert_eq!(doubts.about(b"k", None).is_some(), is_in_doubt, "{kept} over {lost}");
            assert_eq!(doubts.about(b"other", None), None);
        }
    }
}
