//! Caches the [leader hints](meridian_api::leader_hint) that nodes return after they have forwarded a request.
//!
//! # Invariants
//!
//! - The ranges of a table do not overlap, and a new hint replaces whatever it overlaps.
//! - The cache is bounded, and only successful requests add to it.
//!
//! Tested below, and by `tests/leaders.rs`.

use meridian_api::leader_hint::{LeaderHint, LeaderRequest};
use meridian_base::NodeId;
use std::collections::BTreeMap;

/// About 20 MB. A full cache is emptied, which also drops the hints of deleted tables.
const RANGES_MAX: usize = 400_000;
/// The size of a table's entry, measured in ranges. The entry stores the names of the table and of its key.
const RANGES_PER_TABLE: usize = 32;

/// The hints of one region.
#[derive(Default)]
pub(crate) struct Leaders {
    tables: BTreeMap<String, Table>,
    size: usize,
}

#[derive(Default)]
struct Table {
    key_name: String,
    /// Maps the first hash of each range to its last hash and its leader.
    ranges: BTreeMap<u64, (u64, NodeId)>,
}

impl Leaders {
    pub(crate) fn find(&self, request: &LeaderRequest<'_>) -> Option<NodeId> {
        let table = self.tables.get(&*request.table)?;
        table.leader_of(request.hash(&table.key_name)?)
    }

    pub(crate) fn learn(&mut self, table: &str, hint: LeaderHint) {
        if self.size >= RANGES_MAX {
            *self = Leaders::default();
        }
        self.size += if self.tables.contains_key(table) { 0 } else { RANGES_PER_TABLE };
        let table = self.tables.entry(table.to_owned()).or_default();
        self.size -= table.ranges.len();
        table.learn(hint);
        self.size += table.ranges.len();
    }
}

impl Table {
    fn leader_of(&self, hash: u64) -> Option<NodeId> {
        let (_, (last, leader)) = self.ranges.range(..=hash).next_back()?;
        (hash <= *last).then_some(*leader)
    }

    fn learn(&mut self, LeaderHint { leader, hashes, key_name }: LeaderHint) {
        let (first, last) = hashes.into_inner();
        while let Some((&start, _)) =
            self.ranges.range(..=last).next_back().filter(|(_, (end, _))| *end >= first)
        {
            self.ranges.remove(&start);
        }
        self.ranges.insert(first, (last, leader));
        self.key_name = key_name;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hint(first: u64, last: u64, leader: u64) -> LeaderHint {
        LeaderHint { leader: NodeId(leader), hashes: first..=last, key_name: "id".into() }
    }

    #[test]
    fn a_hint_replaces_the_ranges_that_it_overlaps() {
        let mut table = Table::default();
        for (first, last, leader) in [(0, 9, 1), (10, 19, 2), (20, 29, 3), (30, 39, 4), (15, 24, 5)]
        {
            table.learn(hint(first, last, leader));
        }
        let leaders = [9, 10, 15, 24, 25, 30, 40].map(|hash| table.leader_of(hash).map(|it| it.0));
        assert_eq!(leaders, [Some(1), None, Some(5), Some(5), None, Some(4), None]);
    }

    #[test]
    fn the_cache_is_bounded() {
        let mut leaders = Leaders::default();
        for table in 0..RANGES_MAX / RANGES_PER_TABLE + 10 {
            leaders.learn(&table.to_string(), hint(0, 9, 1));
        }
        assert!(leaders.tables.len() < 1000, "{}", leaders.tables.len());
        let size = leaders.size;
        leaders.learn(&leaders.tables.keys().next().unwrap().clone(), hint(0, 9, 2));
        assert_eq!(leaders.size, size);
    }
}
