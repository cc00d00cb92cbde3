//! The sleeping partitions of other regions: one list per node that represents some, with a single
//! closed timestamp.
//!
//! # Invariants
//!
//! - A list's timestamp advances only with the next update in its chain, because a missed update
//!   may have removed a partition from it.
//! - A partition that leaves a list keeps the timestamp that it had there.
//!
//! Tested below.

use crate::progress::Heard;
use meridian_base::{Hlc, NodeId, PartitionId, Received, RegionId, TableId};
use meridian_replica::messages::regions::{RosterEntry, RosterUpdate};
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

/// A list without an update for so long is given up: another node may speak for its partitions.
const SILENCE_MAX: Duration = Duration::from_secs(4);

struct Roster {
    region: RegionId,
    chain: u64,
    next: u64,
    closed: Hlc,
    heard: rt::Instant,
    /// By table and partition.
    entries: BTreeMap<(u64, u64), RosterEntry>,
    /// Paused tables whose partitions the sender lists, and `entries` lacks.
    withheld: BTreeSet<TableId>,
}

impl Roster {
    fn heard(&self, entry: &RosterEntry) -> Heard {
        let received = Received {
            region: self.region,
            partition: PartitionId(entry.partition),
            start: entry.start.clone(),
            end: entry.end.clone(),
            closed: self.closed,
            stable: self.closed,
        };
        Heard { table: TableId(entry.table), received, silent: self.heard.elapsed() }
    }

    fn withhold(&mut self, paused: &BTreeSet<TableId>) {
        for table in paused {
            let listed = self.entries.range((table.0, 0)..=(table.0, u64::MAX));
            for id in listed.map(|(id, _)| *id).collect::<Vec<_>>() {
                self.entries.remove(&id);
                self.withheld.insert(*table);
            }
        }
    }

    fn all(&self) -> impl Iterator<Item = Heard> {
        self.entries.values().map(|entry| self.heard(entry))
    }
}

/// The lists that this node was sent.
#[derive(Default)]
pub struct Rosters(Mutex<BTreeMap<NodeId, Roster>>);

impl Rosters {
    fn held(&self) -> MutexGuard<'_, BTreeMap<NodeId, Roster>> {
        self.0.lock().expect("no holder panics")
    }

    /// Takes an update, and gives the partitions that left the list; none where it is not the next of its chain.
    /// Partitions of paused tables are left out. When the pause ends the chain breaks, and the sender lists them again.
    pub fn update(
        &self,
        from: NodeId,
        region: RegionId,
        update: RosterUpdate,
        paused: &BTreeSet<TableId>,
    ) -> Option<Vec<Heard>> {
        let RosterUpdate { chain, number, closed_ms, added, removed } = update;
        let (mut rosters, mut left) = (self.held(), Vec::new());
        let (closed, heard) = (Hlc::from_ms(closed_ms), rt::now());
        if number == 0 {
            let (entries, withheld) = Default::default();
            let new = Roster { region, chain, next: 0, closed, heard, entries, withheld };
            left.extend(rosters.insert(from, new).iter().flat_map(Roster::all));
        }
        let roster =
            rosters.get_mut(&from).filter(|one| (one.chain, one.next) == (chain, number))?;
        if !roster.withheld.is_subset(paused) {
            return None;
        }
        for id in removed {
            left.extend(roster.entries.remove(&id).map(|entry| roster.heard(&entry)));
        }
        if !paused.is_empty() {
            left.extend(roster.all().filter(|one| paused.contains(&one.table)));
        }
        roster.entries.extend(added.into_iter().map(|one| ((one.table, one.partition), one)));
        roster.withhold(paused);
        (roster.next, roster.closed, roster.heard) = (number + 1, closed, heard);
        Some(left)
    }

    /// Gives up the lists of nodes that are silent, and gives their partitions.
    pub fn expire(&self) -> Vec<Heard> {
        let mut left = Vec::new();
        self.held().retain(|_, roster| {
            let stays = roster.heard.elapsed() < SILENCE_MAX;
            if !stays {
                left.extend(roster.all());
            }
            stays
        });
        left
    }

    /// What holds for the listed partitions of some tables.
    pub fn heard(&self, tables: &RangeInclusive<TableId>) -> Vec<Heard> {
        let (first, last) = ((tables.start().0, 0), (tables.end().0, u64::MAX));
        let rosters = self.held();
        let listed = rosters.values().flat_map(|roster| {
            roster.entries.range(first..=last).map(|(_, entry)| roster.heard(entry))
        });
        listed.collect()
    }

    /// The newest closed timestamp of a partition, where it is listed.
    pub fn closed(&self, table: TableId, region: RegionId, partition: PartitionId) -> Option<Hlc> {
        let has = |roster: &&Roster| {
            roster.region == region && roster.entries.contains_key(&(table.0, partition.0))
        };
        self.held().values().filter(has).map(|roster| roster.closed).max()
    }

    /// The closed timestamp of each listed partition, with its table and the number of its region.
    pub fn timestamps(&self) -> Vec<((TableId, u16), Hlc)> {
        let rosters = self.held();
        let listed = rosters.values().flat_map(|roster| {
            let tables = roster.entries.keys().map(|(table, _)| TableId(*table));
            tables.map(|table| ((table, roster.region.number), roster.closed))
        });
        listed.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_timestamp_holds_only_for_what_is_known_to_be_listed() {
        let (rosters, region) = (Rosters::default(), RegionId::new(2));
        let times = |left: Vec<Heard>| -> Vec<(u64, u64)> {
            left.iter().map(|one| (one.received.partition.0, one.received.closed.ms())).collect()
        };
        let update = |chain, number, closed_ms, added: &[u64], removed: &[u64]| {
            let entry =
                |id: &u64| RosterEntry { table: 1, partition: *id, start: vec![], end: None };
            let added = added.iter().map(entry).collect();
            let removed = removed.iter().map(|id| (1, *id)).collect();
            let update = RosterUpdate { chain, number, closed_ms, added, removed };
            rosters.update(NodeId(4), region, update, &BTreeSet::new()).map(times)
        };
        let closed = |id| rosters.closed(TableId(1), region, PartitionId(id)).map(Hlc::ms);
        assert_eq!(update(7, 1, 5, &[16], &[]), None, "the first one never came");
        assert_eq!(update(7, 0, 10, &[16, 17], &[]), Some(vec![]));
        assert_eq!(update(7, 1, 20, &[], &[16]), Some(vec![(16, 10)]));
        assert_eq!(update(7, 3, 40, &[], &[]), None);
        assert_eq!(update(8, 2, 40, &[], &[]), None);
        assert_eq!((closed(16), closed(17)), (None, Some(20)));
        assert_eq!(update(9, 0, 50, &[16], &[]), Some(vec![(17, 20)]));
        assert!(rosters.expire().is_empty());
        rt::sleep(SILENCE_MAX).await;
        assert_eq!((times(rosters.expire()), closed(16)), (vec![(16, 50)], None));
    }
}
