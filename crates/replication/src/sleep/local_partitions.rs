//! Replication of sleeping partitions: when a partition may sleep, and how other regions continue
//! to receive its closed timestamp.
//!
//! After each liveness round, a node sends one message to each node of the regions that share
//! tables with its own. The message carries the closed timestamp and the changes to the list of
//! partitions that it applies to ([`crate::sleep::remote_partitions`]).
//!
//! # Invariants
//!
//! - A partition sleeps only while the stored cursor of every replica region is at the end of its
//!   change log. Everything that is closed is therefore also stable.
//!
//! Tested by `cluster_tests/sleep/followed.rs` of `meridian-node`.

use crate::context::Replication;
use crate::progress::LastAnnouncement;
use meridian_base::{Hlc, NodeId, PartitionId, TableId, boxed};
use meridian_control::global::{GlobalState, RegionStatus};
use meridian_control::table::ReplicaStatus;
use meridian_geo::ReceivedTimestamps;
use meridian_model::KeyRange;
use meridian_partition::{Consumer, Marks, PartitionSpec};
use meridian_replica::messages::regions::{
    RegionsRequest, RegionsResponse, RosterEntry, RosterUpdate,
};
use meridian_replica::sleep::closed_replicas::LivenessRound;
use meridian_replica::tasks::task::Task;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The maximum number of partitions that one message adds to a roster, which is about 50 KB.
const ADDED_MAX: usize = 512;

impl Replication {
    /// Whether replication allows a partition to sleep, given that its cursors are at the end of its change log.
    /// `newest` is an upper bound of the versions in the partition.
    pub fn allows_sleep(
        &self,
        global: &GlobalState,
        spec: &PartitionSpec,
        marks: &Marks,
        newest: Hlc,
    ) -> bool {
        let replicas = global.table_by_id(spec.table).into_iter().flat_map(|table| &table.replicas);
        let mut others = 0;
        for (name, replica) in replicas {
            let Some(region) = global.regions().get(name) else { return false };
            let number = region.id.number;
            let is_settled = match replica.status {
                ReplicaStatus::CreationFailed => true,
                ReplicaStatus::Creating | ReplicaStatus::Deleting => false,
                ReplicaStatus::Active if name == self.regions.own_name() => true,
                ReplicaStatus::Active => {
                    others += 1;
                    marks.cursors.contains_key(&Consumer::Region(number))
                        && (region.status != RegionStatus::Lost
                            || self.stable_timestamp_of(spec, marks, number) >= newest)
                }
            };
            if !is_settled {
                return false;
            }
        }
        marks.cursors.keys().filter(|one| matches!(one, Consumer::Region(_))).count() == others
            && crate::regions::has_generations(global, spec.table, marks)
    }

    /// Whether the status of the region requires a partition to be frozen or thawed.
    pub fn freeze_is_due(&self, global: &GlobalState, table: TableId, marks: &Marks) -> bool {
        let Some(own) = global.regions().get(self.regions.own_name()) else { return false };
        match own.status {
            RegionStatus::Draining { .. } => {
                marks.is_global() && marks.freeze.is_none_or(|freeze| freeze.epoch < own.epoch)
            }
            RegionStatus::Active => marks.freeze.is_some(),
            RegionStatus::Evacuated => crate::regions::required_freeze_change(
                global,
                self.regions.own_name(),
                table,
                marks,
            )
            .is_some(),
            RegionStatus::Lost | RegionStatus::Recovering => false,
        }
    }

    /// The timestamp up to which every region has the writes of `origin` in a partition's key range.
    pub fn stable_timestamp_of(&self, spec: &PartitionSpec, marks: &Marks, origin: u16) -> Hlc {
        let heard = self.unstored_announcements(spec);
        let received = ReceivedTimestamps::new(marks.received.values().chain(&heard));
        received
            .stable_timestamp(origin, &spec.range.start, spec.range.end.as_deref())
            .unwrap_or(Hlc(0))
    }

    /// The marks of the local replicas that store the announcements of an origin partition.
    pub fn overlapping_marks(&self, heard: &LastAnnouncement) -> Vec<Arc<Marks>> {
        let start = heard.received.start.clone();
        let end = heard.received.end.clone();
        let over = self.node.catalog().partitions_over(heard.table, &KeyRange { start, end });
        over.iter().filter_map(|partition| self.node.hosting.marks(partition.id)).collect()
    }

    /// Keeps tracking the partitions that have left a roster, if a local replica will store their later announcements.
    pub fn keep_announcements(&self, left: Vec<LastAnnouncement>) {
        for heard in left {
            if self.regions.accepts_roster_announcements(heard.table, heard.received.region.number)
                && !self.overlapping_marks(&heard).is_empty()
            {
                self.regions
                    .replication_progress
                    .keep_announcement(heard, self.node.options.clock.now_ms());
            }
        }
    }
}

/// Keeps one task for each node of another region, until it is dropped.
#[boxed]
pub async fn announce(replication: Arc<Replication>) {
    let mut states = replication.node.control.watch_global();
    let mut tasks = BTreeMap::new();
    loop {
        let global = Arc::clone(&states.borrow_and_update());
        let others =
            global.regions().iter().filter(|(name, _)| *name != replication.regions.own_name());
        let wanted: BTreeSet<(NodeId, u16)> = others
            .flat_map(|(name, region)| global.nodes_of(name).map(|(id, _)| (id, region.id.number)))
            .collect();
        tasks.retain(|to, _| wanted.contains(to));
        for (to, region) in wanted {
            let start = || Task::start(announce_to(Arc::clone(&replication), to, region));
            tasks.entry((to, region)).or_insert_with(start);
        }
        if states.changed().await.is_err() {
            return;
        }
    }
}

async fn announce_to(replication: Arc<Replication>, to: NodeId, region: u16) {
    let node = &replication.node;
    let mut rounds = node.liveness_round.subscribe();
    let mut roster = SentRoster::new();
    while rounds.changed().await.is_ok() {
        let round = Arc::clone(&rounds.borrow_and_update());
        let Some(own) = node.region_id().filter(|_| node.is_alive(to)) else { continue };
        let paused = replication.regions.pauses.paused_tables(region);
        let Some(update) = roster.update(&round, region, &paused) else {
            continue;
        };
        if update.added.len() == ADDED_MAX {
            rounds.mark_changed();
        }
        let request = RegionsRequest::Roster { node: node.id().0, region: own.to_u32(), update };
        match node.call_regions(to, &request).await {
            Ok(RegionsResponse::RosterAcknowledged { paused }) => {
                roster.record_acknowledgement(&round, region, &paused)
            }
            Ok(RegionsResponse::Done) => {}
            Ok(_) | Err(_) => {
                roster = SentRoster::new();
                rounds.mark_unchanged();
            }
        }
    }
}

/// The roster that another node has, if it has received all updates of the chain.
struct SentRoster {
    chain: u64,
    next: u64,
    partitions: BTreeMap<PartitionId, TableId>,
}

impl SentRoster {
    fn new() -> SentRoster {
        SentRoster { chain: rt::random(), next: 0, partitions: BTreeMap::new() }
    }

    /// Records in the listed partitions the timestamp that the region has just acknowledged.
    fn record_acknowledgement(&self, round: &LivenessRound, region: u16, paused: &[u64]) {
        for one in &round.partitions {
            let table = self.partitions.get(&one.spec.partition);
            if table.is_some_and(|table| !paused.contains(&table.0)) {
                one.acknowledge(region, Hlc::from_ms(round.closed_ms));
            }
        }
    }

    /// The next update for a node of `region`, or `None` while no sleeping partition replicates to that region.
    /// Partitions of paused tables leave the roster, so that their lag grows.
    fn update(
        &mut self,
        round: &LivenessRound,
        region: u16,
        paused: &BTreeSet<TableId>,
    ) -> Option<RosterUpdate> {
        let listed = round.partitions.iter().filter(|one| one.has(Consumer::Region(region)));
        let listed = listed.filter(|one| !paused.contains(&one.spec.table));
        let listed: Vec<&PartitionSpec> = listed.map(|one| &one.spec).collect();
        if listed.is_empty() && self.partitions.is_empty() {
            return None;
        }
        let mut added = Vec::new();
        let mut removed = Vec::new();
        if !listed.iter().map(|spec| &spec.partition).eq(self.partitions.keys()) {
            let mut before = std::mem::take(&mut self.partitions);
            for spec in listed {
                if before.remove(&spec.partition).is_none() {
                    if added.len() == ADDED_MAX {
                        continue;
                    }
                    let start = spec.range.start.clone();
                    let end = spec.range.end.clone();
                    let table = spec.table.0;
                    let partition = spec.partition.0;
                    added.push(RosterEntry { table, partition, start, end });
                }
                self.partitions.insert(spec.partition, spec.table);
            }
            removed.extend(before.into_iter().map(|(id, table)| (table.0, id.0)));
        }
        let chain = self.chain;
        let number = self.next;
        self.next += 1;
        Some(RosterUpdate { chain, number, closed_ms: round.closed_ms, added, removed })
    }
}
