//! The sleeping partitions of other regions. Each node of another region sends a *roster*: a list of the sleeping
//! partitions that it represents, with a single closed timestamp.
//!
//! # Invariants
//!
//! - A roster's timestamp advances only with the next update in its chain, because a missed update may have removed a
//!   partition from it.
//! - A partition that leaves a roster keeps the timestamp that it had there.
//!
//! Tested below.

use crate::progress::LastAnnouncement;
use meridian_base::{Announcement, Hlc, NodeId, PartitionId, RegionId, TableId};
use meridian_replica::messages::regions::{RosterEntry, RosterUpdate};
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

/// A roster expires after this long without an update, because another node may represent its partitions by then.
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
    fn heard(&self, entry: &RosterEntry) -> LastAnnouncement {
        let received = Announcement {
            region: self.region,
            partition: PartitionId(entry.partition),
            start: entry.start.clone(),
            end: entry.end.clone(),
            closed: self.closed,
            stable: self.closed,
        };
        LastAnnouncement { table: TableId(entry.table), received, silent: self.heard.elapsed() }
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

    fn all(&self) -> impl Iterator<Item = LastAnnouncement> {
        self.entries.values().map(|entry| self.heard(entry))
    }
}

/// The rosters that this node has received, by sender.
#[derive(Default)]
pub struct Rosters(Mutex<BTreeMap<NodeId, Roster>>);

impl Rosters {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Roster>> {
        self.0.lock().expect("the lock is not poisoned")
    }

    /// Applies an update, and returns the partitions that left the roster. Returns `None` if the update is not the next
    /// of its chain. Partitions of paused tables are omitted. When the pause ends, the chain breaks and the sender
    /// lists them again.
    pub fn update(
        &self,
        from: NodeId,
        region: RegionId,
        update: RosterUpdate,
        paused: &BTreeSet<TableId>,
    ) -> Option<Vec<LastAnnouncement>> {
        let RosterUpdate { chain, number, closed_ms, added, removed } = update;
        let mut rosters = self.lock();
        let mut left = Vec::new();
        let closed = Hlc::from_ms(closed_ms);
        let heard = rt::now();
        if number == 0 {
            let new = Roster {
                region,
                chain,
                next: 0,
                closed,
                heard,
                entries: BTreeMap::new(),
                withheld: BTreeSet::new(),
            };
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
        roster.next = number + 1;
        roster.closed = closed;
        roster.heard = heard;
        Some(left)
    }

    /// Removes the rosters of silent nodes, and returns their partitions.
    pub fn expire(&self) -> Vec<LastAnnouncement> {
        let mut left = Vec::new();
        self.lock().retain(|_, roster| {
            let is_live = roster.heard.elapsed() < SILENCE_MAX;
            if !is_live {
                left.extend(roster.all());
            }
            is_live
        });
        left
    }

    /// The announcements of the listed partitions of some tables.
    pub fn heard(&self, tables: &RangeInclusive<TableId>) -> Vec<LastAnnouncement> {
        let first = (tables.start().0, 0);
        let last = (tables.end().0, u64::MAX);
        let rosters = self.lock();
        let listed = rosters.values().flat_map(|roster| {
            roster.entries.range(first..=last).map(|(_, entry)| roster.heard(entry))
        });
        listed.collect()
    }

    /// The newest closed timestamp of a partition, if a roster lists it.
    pub fn closed(&self, table: TableId, region: RegionId, partition: PartitionId) -> Option<Hlc> {
        let has = |roster: &&Roster| {
            roster.region == region && roster.entries.contains_key(&(table.0, partition.0))
        };
        self.lock().values().filter(has).map(|roster| roster.closed).max()
    }

    /// The closed timestamp of each listed partition, with its table and the number of its region.
    pub fn closed_timestamps(&self) -> Vec<((TableId, u16), Hlc)> {
        let rosters = self.lock();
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
        let rosters = Rosters::default();
        let region = RegionId::new(2);
        let times = |left: Vec<LastAnnouncement>| -> Vec<(u64, u64)> {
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
