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
use crate::executions::Executions;
use crate::paused::Pauses;
use crate::progress::{Heard, ReplicationProgress};
use crate::rejected_batches::RejectedBatches;
use crate::sleep::remote_partitions::Rosters;
use async_trait::async_trait;
use meridian_admin::backend::AdminError;
use meridian_base::{NodeId, PartitionId, Received, RegionId, TableId};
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

/// Interval at which a drain checks its marks, which have no notification.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The record of a region.
pub fn record<'g>(global: &'g GlobalState, region: &str) -> Result<&'g RegionRecord, AdminError> {
    let unknown = || AdminError::NotFound(format!("there is no region {region}"));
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
    let (known, recorded) = (global.table_by_id(table), &marks.generations);
    known.map_or(recorded.of.is_empty(), |known| recorded.agrees_with(&known.generations))
}

/// Whether a partition's marks precede the latest move of its table, so that a leader with a stale catalog would ignore it.
pub fn misses_move(global: &GlobalState, table: TableId, marks: &Marks) -> bool {
    global.table_by_id(table).is_some_and(|it| it.write_region.epoch > marks.generations.revision)
}

/// What a partition of an Evacuated region must do about its freeze.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeptChange {
    /// Its table was kept, and this region can serve it now.
    Freeze(RegionId),
    /// No other region has its table any more, or the target of the evacuation has lost its replica.
    Thaw,
}

/// Derived from the state alone, so that it does not matter when a table got or lost its other replicas.
pub fn kept_change(
    global: &GlobalState,
    own: &str,
    table: TableId,
    marks: &Marks,
) -> Option<KeptChange> {
    let record = global.regions().get(own).filter(|own| own.status == RegionStatus::Evacuated)?;
    let table = global.table_by_id(table).filter(|table| table.replicas.contains_key(own));
    if marks.freeze.is_some() {
        let is_elsewhere = table.is_some_and(|table| {
            let mut others = table.replicas.iter().filter(|(name, _)| *name != own);
            let has_lost_target = record.handover.evacuated_to.as_ref().is_some_and(|target| {
                table.status_in(target).is_none_or(|it| it == ReplicaStatus::Creating)
                    && global.heir(table, own).is_none()
            });
            table.status_in(own) == Some(ReplicaStatus::Deleting)
                || !has_lost_target && others.any(|(_, it)| it.status == ReplicaStatus::Active)
        });
        return (!is_elsewhere).then_some(KeptChange::Thaw);
    }
    // Other regions forward to a write region, so it must be moved first.
    let table = table.filter(|table| !table.write_region.is(own))?;
    let (_, heir) = global.heir(table, own)?;
    (!rt::is_planted(rt::Planted::KeptTableNeverFrozen)).then_some(KeptChange::Freeze(heir.id))
}

/// A region that a table's changes go to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    pub number: u16,
    pub name: String,
    /// True while this region's own replica is being filled: of what it holds, only its own writes
    /// are news to others.
    pub own_writes_only: bool,
    /// `None` below `Feature::Fencing`.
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
    /// Both ends of the streams between regions.
    pub replication_progress: Arc<ReplicationProgress>,
    /// Which partitions of the others sleep.
    pub rosters: Rosters,
    pub pauses: Pauses,
    pub executions: Executions,
    pub(crate) announcements: Arc<Announcements>,
    pub(crate) rejected_batches: RejectedBatches,
    pub(crate) currency: CurrencyState,
}

impl Regions {
    /// Regions as the global group's replica shows them.
    pub fn new(
        own: String,
        hosting: Arc<Hosting>,
        global: channel::Receiver<Arc<GlobalState>>,
    ) -> Self {
        Regions {
            announcements: Arc::default(),
            rejected_batches: RejectedBatches::default(),
            currency: CurrencyState::default(),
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

    /// What this node heard of the partitions of some tables in other regions, awake or asleep.
    pub fn heard(&self, tables: &RangeInclusive<TableId>) -> Vec<Heard> {
        let mut heard = self.rosters.heard(tables);
        heard.retain(|one| self.shares(one.table, one.received.region.number));
        heard.extend(self.replication_progress.heard(tables));
        heard
    }

    /// The announcements about one table among them.
    pub fn received_of(&self, table: TableId) -> Vec<Received> {
        self.heard(&(table..=table)).into_iter().map(|heard| heard.received).collect()
    }

    /// Whether what a region says of its sleeping partitions of a table counts here. To a replica that is being
    /// filled it does not: it is about the one that was here before.
    pub fn shares(&self, table: TableId, region: u16) -> bool {
        let global = self.global.borrow();
        let (Some(known), Some((other, _))) =
            (global.table_by_id(table), global.region_numbered(region))
        else {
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

    pub fn own(&self) -> &str {
        &self.own
    }

    /// The other regions that have, or are getting, a replica of a table of which this region has
    /// one.
    pub fn targets(&self, table: TableId) -> Vec<Target> {
        let global = self.global.borrow();
        let Some(known) = global.table_by_id(table) else {
            return Vec::new();
        };
        let holds = |status| match status {
            ReplicaStatus::Creating | ReplicaStatus::Active => true,
            ReplicaStatus::CreationFailed | ReplicaStatus::Deleting => false,
        };
        // One that is being taken away still sends what was written here.
        let sends = |status| holds(status) || status == ReplicaStatus::Deleting;
        let Some(own) = known.replicas.get(&self.own).filter(|own| sends(own.status)) else {
            return Vec::new();
        };
        let own_writes_only = own.status != ReplicaStatus::Active;
        let others = known
            .replicas
            .iter()
            .filter(|(name, replica)| **name != self.own && holds(replica.status));
        others
            .filter_map(|(name, _)| {
                let number = global.regions().get(name)?.id.number;
                let link = link(&global, table, global.regions().get(&self.own)?.id.number, number);
                Some(Target { number, name: name.clone(), own_writes_only, link })
            })
            .collect()
    }

    /// The region that takes over the writes of this region's replica of a table, which is being taken
    /// away; none while it stays.
    pub fn successor(&self, table: TableId) -> Option<RegionId> {
        let global = self.global.borrow();
        let known = global.table_by_id(table)?;
        let own = known.replicas.get(&self.own)?;
        if own.status != ReplicaStatus::Deleting {
            return None;
        }
        let others = known.replicas.iter().filter(|(name, _)| **name != self.own);
        let others = others.filter_map(|(name, other)| Some((other, global.regions().get(name)?)));
        // One that serves, if there is one: in any case nothing is written here any more.
        let serves = |other: &Replica, region: &RegionRecord| {
            other.status == ReplicaStatus::Active && region.status.is_active()
        };
        let best = others.min_by_key(|(other, region)| (!serves(other, region), region.id.number));
        best.map(|(_, region)| region.id)
    }

    /// The numbers of the other regions with a replica of a table, in whatever state: changes of them may
    /// still come.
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
    pub fn lost(&self, table: TableId) -> Vec<u16> {
        // Before the borrow: a second one inside it deadlocks with a writer that waits between the two.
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
        let (can_relay, members) = (self.can_relay(table), self.members(table));
        let global = self.global.borrow();
        let mut others = members.into_iter().filter_map(|number| global.region_numbered(number));
        can_relay
            && others
                .any(|(_, it)| matches!(it.status, RegionStatus::Lost | RegionStatus::Recovering))
    }

    /// Refuses a region as it was before it was rebuilt.
    pub fn check_incarnation(&self, region: RegionId) -> Result<(), String> {
        match self.global.borrow().region_numbered(region.number) {
            Some((_, known)) if region.incarnation < known.id.incarnation => Err(format!(
                "region {} was rebuilt, and this node belongs to an earlier incarnation",
                region.number
            )),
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
            let noted = self.replication_progress.next_note(partition, target);
            let acked = self.replication_progress.progress(partition, target).map(|it| it.acked);
            let stored = marks.cursors.get(&Consumer::Region(target)).copied();
            let is_copied = !marks.cursors.contains_key(&Consumer::Copy(target));
            if is_copied && acked.max(stored).is_some_and(|position| position >= freeze.position) {
                return true;
            }
            let _ = rt::timeout(POLL_INTERVAL, noted).await;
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
            (0..300_000).for_each(|_| assert!(regions.lost(TableId(1)).is_empty()));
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
