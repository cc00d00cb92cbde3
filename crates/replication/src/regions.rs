//! This node's view of the regions, and the operations between them: failure detection, evacuation
//! and failback.
//!
//! # Invariants
//!
//! - A held request is forwarded only once the target region has acknowledged everything that was
//!   written here before the freeze.
//!
//! Tested below and by `cluster_tests`.

use crate::announcements::Announcements;
use crate::currency::state::CurrencyState;
use crate::errors::StaleIncarnation;
use crate::executions::Executions;
use crate::global_tables::drains::Drains;
use crate::paused::Pauses;
use crate::progress::{LastAnnouncement, ReplicationProgress};
use crate::rejected_batches::RejectedBatches;
use crate::sleep::remote_partitions::Rosters;
use async_trait::async_trait;
use meridian_admin::backend::AdminError;
use meridian_base::{Announcement, NodeId, PartitionId, RegionId, TableId};
use meridian_control::global::{GlobalState, RegionRecord, RegionStatus, Replica};
use meridian_control::table::ReplicaStatus;
use meridian_derive::ThreadSafe;
use meridian_partition::header::{Consumer, Freeze};
use meridian_partition::{Link, Marks};
use meridian_replica::items::RegionGate;
use meridian_replica::partitions::hosting::Hosting;
use meridian_runtime as rt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::sync::watch as channel;

/// The interval at which a drain polls a partition's marks, whose changes trigger no notification.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The record of a region.
pub fn record<'g>(global: &'g GlobalState, region: &str) -> Result<&'g RegionRecord, AdminError> {
    let unknown = || {
        let names = Vec::from_iter(global.regions().keys().map(String::as_str)).join(", ");
        let known =
            if names.is_empty() { String::new() } else { format!("; the cluster has {names}") };
        AdminError::NotFound(format!("there is no region {region}{known}"))
    };
    global.regions().get(region).ok_or_else(unknown)
}

/// The current replicas of a table in two regions; `None` if they have no generations.
fn link(global: &GlobalState, table: TableId, sender: u16, receiver: u16) -> Option<Link> {
    let generations = &global.table_by_id(table)?.generations;
    let replica = |region| Some((region, *generations.get(&region)?));
    Some(Link { sender: replica(sender)?, receiver: replica(receiver)? })
}

/// Whether a partition has recorded the generations of its table's replicas as `global` has them.
pub(crate) fn has_generations(global: &GlobalState, table: TableId, marks: &Marks) -> bool {
    let known = global.table_by_id(table);
    let recorded = &marks.generations;
    known.map_or(recorded.of.is_empty(), |known| recorded.agrees_with(&known.generations))
}

/// Whether a partition's marks precede the latest move of its table, so that a leader with a stale catalog would ignore it.
pub fn predates_table_move(global: &GlobalState, table: TableId, marks: &Marks) -> bool {
    global.table_by_id(table).is_some_and(|it| it.write_region.epoch > marks.generations.revision)
}

/// What a partition of an Evacuated region must do about its freeze.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FreezeChange {
    /// The table stayed in service during the evacuation, and the given region can now take it over.
    Freeze(RegionId),
    /// No other region has its table any more, or the target of the evacuation has lost its replica.
    Thaw,
}

/// Whether a partition of an Evacuated region must be frozen or thawed. The result depends only on the current state,
/// not on when the table gained or lost its other replicas.
pub fn required_freeze_change(
    global: &GlobalState,
    own: &str,
    table: TableId,
    marks: &Marks,
) -> Option<FreezeChange> {
    let record = global.regions().get(own).filter(|own| own.status == RegionStatus::Evacuated)?;
    let table = global.table_by_id(table).filter(|table| table.replicas.contains_key(own));
    if marks.freeze.is_some() {
        let is_elsewhere = table.is_some_and(|table| {
            let mut others = table.replicas.iter().filter(|(name, _)| *name != own);
            let has_lost_target = record.handover.evacuated_to.as_ref().is_some_and(|target| {
                table.status_in(target).is_none_or(|it| it == ReplicaStatus::Creating)
                    && global.evacuation_successor(table, own).is_none()
            });
            table.status_in(own) == Some(ReplicaStatus::Deleting)
                || !has_lost_target && others.any(|(_, it)| it.status == ReplicaStatus::Active)
        });
        return (!is_elsewhere).then_some(FreezeChange::Thaw);
    }
    // Other regions forward to a write region, so it must be moved first.
    let table = table.filter(|table| !table.write_region.is(own))?;
    let (_, heir) = global.evacuation_successor(table, own)?;
    rt::planted!(KeptTableNeverFrozen, return None);
    Some(FreezeChange::Freeze(heir.id))
}

/// A region that receives a table's changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    pub number: u16,
    pub name: String,
    /// True unless this region's replica is Active. Such a replica sends only its own writes, because the other regions
    /// already have the rest.
    pub own_writes_only: bool,
    /// `None` if the table's record has no generations.
    pub link: Option<Link>,
}

/// The regions as this node knows them.
#[derive(ThreadSafe)]
pub struct Regions {
    own: String,
    hosting: Arc<Hosting>,
    pub(crate) global: channel::Receiver<Arc<GlobalState>>,
    /// Whether the global state has been confirmed as current since the node started.
    pub(crate) was_confirmed: AtomicBool,
    pub replication_progress: Arc<ReplicationProgress>,
    /// The sleeping partitions of the other regions.
    pub rosters: Rosters,
    pub pauses: Pauses,
    pub executions: Executions,
    pub(crate) announcements: Arc<Announcements>,
    pub(crate) rejected_batches: RejectedBatches,
    pub(crate) currency: CurrencyState,
    pub(crate) drains: Drains,
}

impl Regions {
    pub fn new(
        own: String,
        hosting: Arc<Hosting>,
        global: channel::Receiver<Arc<GlobalState>>,
    ) -> Self {
        Regions {
            announcements: Arc::default(),
            rejected_batches: RejectedBatches::default(),
            currency: CurrencyState::default(),
            drains: Drains::default(),
            pauses: Pauses::new(own.clone(), global.clone()),
            own,
            hosting,
            global,
            replication_progress: Arc::default(),
            was_confirmed: AtomicBool::new(false),
            rosters: Rosters::default(),
            executions: Executions::default(),
        }
    }

    /// The latest announcements from the partitions of some tables in other regions, whether awake or asleep.
    pub fn last_announcements(&self, tables: &RangeInclusive<TableId>) -> Vec<LastAnnouncement> {
        let mut heard = self.rosters.heard(tables);
        heard
            .retain(|one| self.accepts_roster_announcements(one.table, one.received.region.number));
        heard.extend(self.replication_progress.last_announcements(tables));
        heard
    }

    /// The latest announcements for one table.
    pub fn received_of(&self, table: TableId) -> Vec<Announcement> {
        self.last_announcements(&(table..=table)).into_iter().map(|heard| heard.received).collect()
    }

    /// Whether a region's announcements for its sleeping partitions of a table apply to this region's replica. They do
    /// not apply during a backfill, because they were meant for a former replica in this region.
    pub fn accepts_roster_announcements(&self, table: TableId, region: u16) -> bool {
        let global = self.global.borrow();
        let Some(known) = global.table_by_id(table) else {
            return false;
        };
        let Some((other, _)) = global.region_numbered(region) else {
            return false;
        };
        known.replicas.get(&self.own).is_some_and(|own| own.status == ReplicaStatus::Active)
            && known.replicas.contains_key(other)
    }

    /// Whether this region's replica of a table is being backfilled.
    pub fn is_backfilling(&self, table: TableId) -> bool {
        let global = self.global.borrow();
        let own = global.table_by_id(table).and_then(|known| known.replicas.get(&self.own));
        own.is_some_and(|own| own.status == ReplicaStatus::Creating)
    }

    pub fn own_name(&self) -> &str {
        &self.own
    }

    /// The other regions with a Creating or Active replica of a table of which this region has a replica.
    pub fn targets(&self, table: TableId) -> Vec<Target> {
        let global = self.global.borrow();
        let Some(known) = global.table_by_id(table) else {
            return Vec::new();
        };
        let receives = |status| match status {
            ReplicaStatus::Creating | ReplicaStatus::Active => true,
            ReplicaStatus::CreationFailed | ReplicaStatus::Deleting => false,
        };
        // A replica that is being removed still sends its own writes.
        let sends = |status| receives(status) || status == ReplicaStatus::Deleting;
        let Some(own) = known.replicas.get(&self.own).filter(|own| sends(own.status)) else {
            return Vec::new();
        };
        let own_writes_only = own.status != ReplicaStatus::Active;
        let others = known
            .replicas
            .iter()
            .filter(|(name, replica)| **name != self.own && receives(replica.status));
        others
            .filter_map(|(name, _)| {
                let number = global.regions().get(name)?.id.number;
                let link = link(&global, table, global.regions().get(&self.own)?.id.number, number);
                Some(Target { number, name: name.clone(), own_writes_only, link })
            })
            .collect()
    }

    /// The region that takes over the writes of this region's replica of a table, or `None` unless that replica is
    /// being removed.
    pub fn successor(&self, table: TableId) -> Option<RegionId> {
        let global = self.global.borrow();
        let known = global.table_by_id(table)?;
        let own = known.replicas.get(&self.own)?;
        if own.status != ReplicaStatus::Deleting {
            return None;
        }
        let others = known.replicas.iter().filter(|(name, _)| **name != self.own);
        let others = others.filter_map(|(name, other)| Some((other, global.regions().get(name)?)));
        // Prefer a serving region. The replica accepts no more writes even if there is none.
        let serves = |other: &Replica, region: &RegionRecord| {
            other.status == ReplicaStatus::Active && region.status.is_active()
        };
        let best = others.min_by_key(|(other, region)| (!serves(other, region), region.id.number));
        best.map(|(_, region)| region.id)
    }

    /// The numbers of the other regions with a replica of a table, in any state. Changes may still arrive from all of
    /// them.
    pub fn members(&self, table: TableId) -> Vec<u16> {
        let global = self.global.borrow();
        let known = global.table_by_id(table);
        let names = known.into_iter().flat_map(|known| known.replicas.keys());
        let others = names.filter(|name| **name != self.own);
        others.filter_map(|name| Some(global.regions().get(name)?.id.number)).collect()
    }

    /// The members that may hold writes which this region can expect to receive. A Lost region may never return, and an
    /// Evacuated one has delivered its writes to every Active region, unless it kept the table.
    pub fn writers(&self, table: TableId) -> Vec<u16> {
        let global = self.global.borrow();
        let Some(known) = global.table_by_id(table) else { return Vec::new() };
        let is_active = global.regions().get(&self.own).is_some_and(|own| own.status.is_active());
        let may_write = |region: &&RegionRecord| match region.status {
            RegionStatus::Lost => false,
            RegionStatus::Evacuated => {
                let target = region.handover.evacuated_to.as_ref();
                !is_active
                    || target.is_some_and(|it| known.status_in(it) != Some(ReplicaStatus::Active))
            }
            RegionStatus::Active | RegionStatus::Draining { .. } | RegionStatus::Recovering => true,
        };
        let others = known.replicas.iter().filter(|(name, replica)| {
            **name != self.own && replica.status != ReplicaStatus::CreationFailed
        });
        let regions = others.filter_map(|(name, _)| global.regions().get(name));
        regions.filter(may_write).map(|region| region.id.number).collect()
    }

    /// The numbers of the other regions that are lost and have a replica of a table.
    pub fn lost_regions(&self, table: TableId) -> Vec<u16> {
        // This must precede the borrow, because a nested borrow deadlocks with a writer that waits between the two.
        let members = self.members(table);
        let global = self.global.borrow();
        let is_lost = |number: &u16| {
            let region = global.region_numbered(*number);
            region.is_some_and(|(_, region)| region.status == RegionStatus::Lost)
        };
        members.into_iter().filter(is_lost).collect()
    }

    /// Whether a table has enough replicas for one to relay the changes of a second to a third.
    pub fn can_relay(&self, table: TableId) -> bool {
        self.members(table).len() > 1
    }

    /// Whether relayed changes of another region may still arrive. No closed timestamp covers them: a Lost region that
    /// is reachable announces its own, while a survivor relays older changes.
    pub fn may_be_relayed(&self, table: TableId) -> bool {
        let can_relay = self.can_relay(table);
        let members = self.members(table);
        let global = self.global.borrow();
        let mut others = members.into_iter().filter_map(|number| global.region_numbered(number));
        can_relay
            && others
                .any(|(_, it)| matches!(it.status, RegionStatus::Lost | RegionStatus::Recovering))
    }

    /// Refuses an incarnation of a region that precedes its rebuild.
    pub fn check_incarnation(&self, region: RegionId) -> Result<(), StaleIncarnation> {
        match self.global.borrow().region_numbered(region.number) {
            Some((_, known)) if region.incarnation < known.id.incarnation => {
                Err(StaleIncarnation { region: region.number })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Whether a region has a replica of a table, in whatever state.
    pub fn is_replica(&self, table: TableId, region: u16) -> bool {
        let global = self.global.borrow();
        let name = global.region_numbered(region).map(|(name, _)| name);
        let known = global.table_by_id(table);
        known.zip(name).is_some_and(|(known, name)| known.replicas.contains_key(name))
    }
}

#[async_trait]
impl RegionGate for Regions {
    async fn drained(&self, partition: PartitionId, freeze: &Freeze) -> bool {
        let target = freeze.target.number;
        while let Some(marks) = self.hosting.partition(partition).map(|it| it.replica.marks())
            && marks.freeze == Some(*freeze)
        {
            let updated = self.replication_progress.next_update(partition, target);
            let acked = self.replication_progress.progress(partition, target).map(|it| it.acked);
            let stored = marks.cursors.get(&Consumer::Region(target)).copied();
            let is_copied = !marks.cursors.contains_key(&Consumer::Copy(target));
            if is_copied && acked.max(stored).is_some_and(|position| position >= freeze.position) {
                return true;
            }
            let _ = rt::timeout(POLL_INTERVAL, updated).await;
        }
        false
    }

    fn is_over(&self, table: TableId, freeze: &Freeze) -> bool {
        let serves = |own: &RegionRecord| own.status.is_active() && own.epoch > freeze.epoch;
        let is_back = self.global.borrow().regions().get(&self.own).is_some_and(serves);
        is_back && self.successor(table).is_none()
    }

    fn nodes_of(&self, freeze: &Freeze) -> Vec<NodeId> {
        let global = self.global.borrow();
        let Some((name, _)) = global.region_numbered(freeze.target.number) else {
            return Vec::new();
        };
        global.nodes_of(name).map(|(id, _)| id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_base::{Hlc, Position};
    use std::sync::mpsc;

    #[tokio::test]
    async fn a_replica_that_has_moved_away_does_not_count_as_drained() {
        let (_state, global) = channel::channel(Arc::default());
        let regions = Regions::new("own".to_owned(), Arc::default(), global);
        let target = RegionId { number: 2, incarnation: 0 };
        let freeze = Freeze { epoch: 1, target, position: Position(1), closed: Hlc(1) };
        assert!(!regions.drained(PartitionId(16), &freeze).await);
    }

    #[test]
    fn reading_the_lost_regions_does_not_deadlock_with_a_change_of_state() {
        let (state, global) = channel::channel(Arc::default());
        let regions = Regions::new("own".to_owned(), Arc::default(), global);
        let (done, is_done) = mpsc::channel();
        std::thread::spawn(move || {
            (0..300_000).for_each(|_| assert!(regions.lost_regions(TableId(1)).is_empty()));
            done.send(()).unwrap();
        });
        std::thread::spawn(move || {
            while !state.is_closed() {
                state.send_modify(|_| ());
                std::thread::yield_now();
            }
        });
        is_done.recv_timeout(Duration::from_secs(120)).unwrap();
    }
}
