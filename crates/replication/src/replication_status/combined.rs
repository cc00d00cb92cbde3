//! Combines the replication statuses that the nodes of a region report.

use meridian_base::codec::Reader as Decoder;
use meridian_base::{Announcement, PartitionId, RegionId, TableId};
use meridian_replica::messages::regions::StrongStatus;
use meridian_replica::messages::regions::{
    LeaderStatus, ParkedStatus, ReceivedStatus, ReplicationStatus,
};
use std::collections::BTreeMap;
use std::time::Duration;

const DELAY_PER_PARTITION: Duration = Duration::from_micros(250);
/// A larger backlog of one partition could outlast the hold of a takeover.
const BACKLOG_CHANGES_MAX: u64 = 10_000;

/// The combined status that the nodes of a region report.
#[derive(Debug, Clone, Default)]
pub struct RegionReplicationStatus {
    /// The number of nodes that responded.
    pub answered: usize,
    /// The index of the region group's log that `partitions` reflects.
    pub(super) applied: u64,
    /// The revision of the global state that the catalog had followed then, and the tables that it was deleting.
    pub followed: u64,
    pub deleting: Vec<TableId>,
    /// The region's partitions, with their tables.
    pub partitions: BTreeMap<PartitionId, TableId>,
    /// The retired parents, with their tables.
    pub retired: BTreeMap<PartitionId, TableId>,
    /// The reports of the leaders of the current and the retired partitions.
    pub led: BTreeMap<PartitionId, LeaderStatus>,
    /// The replicas of strong partitions on the nodes that responded.
    pub strong: Vec<StrongStatus>,
    /// The changes of other regions that the region cannot merge yet.
    pub parked: Vec<ParkedStatus>,
    heard: BTreeMap<(TableId, RegionId, PartitionId), (Announcement, u64)>,
}

impl RegionReplicationStatus {
    pub(super) fn of(responses: Vec<ReplicationStatus>) -> Self {
        let mut combined = RegionReplicationStatus { answered: responses.len(), ..Self::default() };
        let newest = responses.iter().max_by_key(|replication_status| replication_status.applied);
        if let Some(newest) = newest {
            combined.applied = newest.applied;
            combined.followed = newest.followed.unwrap_or(0);
            combined.deleting = newest.deleting.iter().copied().map(TableId).collect();
            let ids = |list: &[(u64, u64)]| {
                list.iter().map(|(p, t)| (PartitionId(*p), TableId(*t))).collect()
            };
            combined.partitions = ids(&newest.partitions);
            combined.retired = ids(&newest.retired);
        }
        for replication_status in responses {
            combined.strong.extend(replication_status.strong);
            combined.parked.extend(replication_status.parked);
            for led in replication_status.led {
                let known = combined.led.get(&led.partition());
                // Two nodes may both believe that they lead. The later term wins.
                if known.is_none_or(|known| known.term < led.term) {
                    combined.led.insert(led.partition(), led);
                }
            }
            replication_status.heard.iter().for_each(|heard| combined.record_announcement(heard));
        }
        combined
    }

    fn record_announcement(&mut self, heard: &ReceivedStatus) {
        let Ok(received) = Announcement::decode(&mut Decoder::new(&heard.received)) else { return };
        let id = (TableId(heard.table), received.region, received.partition);
        let known = self.heard.get(&id);
        if known.is_none_or(|(known, _)| known.closed <= received.closed) {
            self.heard.insert(id, (received, heard.silent_ms));
        }
    }

    /// The announcements that the region has received from a table's partitions in other regions.
    pub fn received_of(&self, table: TableId) -> Vec<Announcement> {
        let from = self.heard.range((table, RegionId::default(), PartitionId(0))..);
        let of_table = from.take_while(|((known, ..), _)| *known == table);
        of_table.map(|(_, (received, _))| received.clone()).collect()
    }

    /// The longest delay of the parked changes that a region sends to a table.
    pub fn parked_delay_ms(&self, table: TableId, origin: u16) -> Option<u64> {
        let parked = self.parked.iter().filter(|it| it.table == table.0 && it.origin == origin);
        parked.map(|it| it.delay_ms).max()
    }

    /// Whether the leaders of a table, over its whole key space, have completed the backfill of a region and sent it
    /// most of what was written meanwhile.
    pub fn has_backfilled(&self, table: TableId, region: u16) -> bool {
        let mut partitions = self.partitions.iter().filter(|(_, of)| **of == table).peekable();
        let is_done = |led: &LeaderStatus| {
            let backlog = led.acked.get(&region).map(|acked| led.position.saturating_sub(*acked));
            !led.is_sealed && backlog.is_some_and(|changes| changes <= BACKLOG_CHANGES_MAX)
        };
        partitions.peek().is_some()
            && partitions.all(|(id, _)| self.led.get(id).is_some_and(is_done))
    }

    /// The extra delay before the region is polled again, because each response lists all
    /// partitions.
    pub fn extra_delay(&self) -> Duration {
        DELAY_PER_PARTITION * u32::try_from(self.partitions.len()).unwrap_or(u32::MAX)
    }

    /// The tables and origin regions for which the region has received announcements.
    pub fn origins(&self) -> std::collections::BTreeSet<(TableId, u16)> {
        self.heard.keys().map(|(table, region, _)| (*table, region.number)).collect()
    }
}
