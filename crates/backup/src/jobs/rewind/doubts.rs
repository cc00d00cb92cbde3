//! Finds the items whose state at the start of the period this region may never have had.
//!
//! A write of another region is either in the archive, or a [`MissedWrite`] stands for it. An upgraded cluster may have
//! history without such records, in which any later write of another region may hide the state at an earlier time.
//!
//! Tested below, by `evaluator/tests/missed.rs` of `meridian-partition`, and by `cluster_tests/backup/rewinds` of
//! `meridian-node`.

use meridian_base::Version;
use meridian_partition::{ConflictRecord, MissedWrite};
use std::collections::BTreeMap;

/// Beyond this size of the keys with missed writes, every item is in doubt.
const MISSED_BYTES_MAX: usize = 16 << 20;
const KEY_OVERHEAD_BYTES: usize = 64;

#[derive(Default)]
pub struct Doubts {
    to_ms: u64,
    /// For each key, the newest missed write that may hide its state.
    missed: BTreeMap<Vec<u8>, Version>,
    missed_bytes: usize,
    /// The newest missed write that did not fit into `missed`.
    excess: Option<Version>,
}

impl Doubts {
    pub fn new(to_ms: u64) -> Self {
        Doubts { to_ms, ..Doubts::default() }
    }

    pub fn add(&mut self, write: MissedWrite) {
        if !write.may_hide_state_at(self.to_ms) {
            return;
        }
        if let Some(newest) = self.missed.get_mut(&write.key) {
            *newest = write.version.max(*newest);
        } else if self.missed_bytes < MISSED_BYTES_MAX {
            self.missed_bytes += write.key.len() + KEY_OVERHEAD_BYTES;
            self.missed.insert(write.key, write.version);
        } else {
            self.excess = self.excess.max(Some(write.version));
        }
    }

    /// Adds a conflict from a time when missed writes were not recorded. Its loser may stand for any earlier write.
    pub fn add_conflict(&mut self, conflict: ConflictRecord) {
        let ConflictRecord { key, kept, lost, found_ms, .. } = conflict;
        self.add(MissedWrite { key, version: lost, kept, may_lack_earlier_writes: true, found_ms });
    }

    pub fn is_empty(&self) -> bool {
        self.missed.is_empty()
    }

    /// The missed write that puts a key in doubt. `known` is the version of the state that the archive shows.
    pub fn hiding_write(&self, key: &[u8], known: Option<Version>) -> Option<Version> {
        self.missed.get(key).copied().or(self.excess).filter(|missed| Some(*missed) > known)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_base::{Hlc, RegionId};

    const TO_MS: u64 = 10_000;

    fn version(ms: u64) -> Version {
        Version { hlc: Hlc::from_ms(ms), region: RegionId::new(2) }
    }

    fn missed(key: &[u8], ms: u64) -> MissedWrite {
        let kept = version(15_000);
        let version = version(ms);
        MissedWrite {
            key: key.to_vec(),
            version,
            kept,
            may_lack_earlier_writes: false,
            found_ms: 20_000,
        }
    }

    #[test]
    fn a_key_is_in_doubt_unless_the_archive_has_its_newest_missed_write_or_a_later_one() {
        let mut doubts = Doubts::new(TO_MS);
        doubts.add(missed(b"k", 10_001));
        assert!(doubts.is_empty());
        [8000, 9000, 7000].into_iter().for_each(|ms| doubts.add(missed(b"k", ms)));
        let about =
            [None, Some(8500), Some(9000)].map(|ms| doubts.hiding_write(b"k", ms.map(version)));
        assert_eq!(about, [Some(version(9000)), Some(version(9000)), None]);
        assert_eq!(doubts.hiding_write(b"other", None), None);
    }

    #[test]
    fn keys_for_which_there_is_no_room_put_all_others_in_doubt() {
        let mut doubts = Doubts::new(TO_MS);
        doubts.add(missed(&vec![0; MISSED_BYTES_MAX], 8000));
        doubts.add(missed(b"k", 9000));
        assert_eq!(doubts.hiding_write(b"other", None), Some(version(9000)));
    }
}
