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
use crate::progress::Heard;
use meridian_base::{Hlc, NodeId, PartitionId, TableId, boxed};
use meridian_control::global::{GlobalState, RegionStatus};
use meridian_control::table::ReplicaStatus;
use meridian_geo::ReceivedTimestamps;
use meridian_model::KeyRange;
use meridian_partition::{Consumer, Marks, PartitionSpec};
use meridian_replica::messages::regions::{
    RegionsAnswer, RegionsRequest, RosterEntry, RosterUpdate,
};
use meridian_replica::sleep::closed_replicas::LivenessRound;
use meridian_replica::tasks::task::Task;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Partitions that one message adds to a list: some 50 KB.
const ADDED_MAX: usize = 512;

impl Replication {
    /// Whether no other region needs a leader of a partition whose cursors are at the end of its change log.
    /// `newest` is at least every version that it holds.
    pub fn lets_sleep(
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
                ReplicaStatus::Active if name == self.regions.own() => true,
                ReplicaStatus::Active => {
                    others += 1;
                    marks.cursors.contains_key(&Consumer::Region(number))
                        && (region.status != RegionStatus::Lost
                            || self.everywhere(spec, marks, number) >= newest)
                }
            };
            if !is_settled {
                return false;
            }
        }
        marks.cursors.keys().filter(|one| matches!(one, Consumer::Region(_))).count() == others
            && crate::regions::has_generations(global, spec.table, marks)
    }

    /// Whether the status of the region asks for a partition to be frozen or thawed.
    pub fn freeze_is_due(&self, global: &GlobalState, table: TableId, marks: &Marks) -> bool {
        let Some(own) = global.regions().get(self.regions.own()) else { return false };
        match own.status {
            RegionStatus::Draining { .. } => {
                marks.is_global() && marks.freeze.is_none_or(|freeze| freeze.epoch < own.epoch)
            }
            RegionStatus::Active => marks.freeze.is_some(),
            RegionStatus::Evacuated => {
                crate::regions::kept_change(global, self.regions.own(), table, marks).is_some()
            }
            RegionStatus::Lost | RegionStatus::Recovering => false,
        }
    }

    /// The version up to which every region has what one of them wrote in a partition's range.
    pub fn everywhere(&self, spec: &PartitionSpec, marks: &Marks, origin: u16) -> Hlc {
        let heard = self.regions.received_of(spec.table);
        let received = ReceivedTimestamps::new(marks.received.values().chain(&heard));
        received.stable(origin, &spec.range.start, spec.range.end.as_deref()).unwrap_or(Hlc(0))
    }

    /// The marks of the replicas here that are told what an origin partition announces.
    pub fn marks_to_notify(&self, heard: &Heard) -> Vec<Arc<Marks>> {
        let (start, end) = (heard.received.start.clone(), heard.received.end.clone());
        let over = self.catalog().partitions_over(heard.table, &KeyRange { start, end });
        over.iter().filter_map(|partition| self.hosting.marks(partition.id)).collect()
    }

    /// Goes on watching partitions that have left a roster, where this node will learn what becomes of them.
    pub fn remember(&self, left: Vec<Heard>) {
        for heard in left {
            if self.regions.shares(heard.table, heard.received.region.number)
                && !self.marks_to_notify(&heard).is_empty()
            {
                self.regions.replication_progress.remember(heard, self.options.clock.now_ms());
            }
        }
    }
}

/// Keeps one task for each node of another region, until it is dropped.
#[boxed]
pub async fn announce(node: Arc<Replication>) {
    let (mut states, mut tasks) = (node.control.watch_global(), BTreeMap::new());
    loop {
        let global = Arc::clone(&states.borrow_and_update());
        let others = global.regions().iter().filter(|(name, _)| *name != node.regions.own());
        let wanted: BTreeSet<(NodeId, u16)> = others
            .flat_map(|(name, region)| global.nodes_of(name).map(|(id, _)| (id, region.id.number)))
            .collect();
        tasks.retain(|to, _| wanted.contains(to));
        for (to, region) in wanted {
            let start = || Task::start(announce_to(Arc::clone(&node), to, region));
            tasks.entry((to, region)).or_insert_with(start);
        }
        if states.changed().await.is_err() {
            return;
        }
    }
}

async fn announce_to(node: Arc<Replication>, to: NodeId, region: u16) {
    let (mut rounds, mut told) = (node.liveness_round.subscribe(), SentRoster::new());
    while rounds.changed().await.is_ok() {
        let round = Arc::clone(&rounds.borrow_and_update());
        let Some(own) = node.region_id().filter(|_| node.answers(to)) else { continue };
        let paused = node.regions.pauses.paused_tables(region);
        let Some(update) = told.update(&round, region, &paused) else {
            continue;
        };
        if update.added.len() == ADDED_MAX {
            rounds.mark_changed();
        }
        let request = RegionsRequest::Roster { node: node.id().0, region: own.to_u32(), update };
        match node.call_regions(to, &request).await {
            Ok(RegionsAnswer::RosterAcknowledged { paused }) => {
                told.acknowledged(&round, region, &paused)
            }
            Ok(RegionsAnswer::Done) => {}
            Ok(_) | Err(_) => {
                told = SentRoster::new();
                rounds.mark_unchanged();
            }
        }
    }
}

/// The list that another node has, if it took all updates of the chain.
struct SentRoster {
    chain: u64,
    next: u64,
    partitions: BTreeMap<PartitionId, TableId>,
}

impl SentRoster {
    fn new() -> SentRoster {
        SentRoster { chain: rt::random(), next: 0, partitions: BTreeMap::new() }
    }

    /// Gives the listed partitions the timestamp that the region has just acknowledged.
    fn acknowledged(&self, round: &LivenessRound, region: u16, paused: &[u64]) {
        for one in &round.partitions {
            let table = self.partitions.get(&one.spec.partition);
            if table.is_some_and(|table| !paused.contains(&table.0)) {
                one.acknowledge(region, Hlc::from_ms(round.closed_ms));
            }
        }
    }

    /// What a node of that region is to be told next; none while nothing sleeps that concerns it. Partitions
    /// of paused tables leave the list, so that their lag grows.
    fn update(
        &mut self,
        round: &LivenessRound,
        region: u16,
        paused: &BTreeSet<TableId>,
    ) -> Option<RosterUpdate> {
        let meant = round.partitions.iter().filter(|one| one.has(Consumer::Region(region)));
        let meant = meant.filter(|one| !paused.contains(&one.spec.table));
        let meant: Vec<&PartitionSpec> = meant.map(|one| &one.spec).collect();
        if meant.is_empty() && self.partitions.is_empty() {
            return None;
        }
        let (mut added, mut removed) = (Vec::new(), Vec::new());
        if !meant.iter().map(|spec| &spec.partition).eq(self.partitions.keys()) {
            let mut before = std::mem::take(&mut self.partitions);
            for spec in meant {
                if before.remove(&spec.partition).is_none() {
                    if added.len() == ADDED_MAX {
                        continue;
                    }
                    let (start, end) = (spec.range.start.clone(), spec.range.end.clone());
                    let (table, partition) = (spec.table.0, spec.partition.0);
                    added.push(RosterEntry { table, partition, start, end });
                }
                self.partitions.insert(spec.partition, spec.table);
            }
            removed.extend(before.into_iter().map(|(id, table)| (table.0, id.0)));
        }
        let (chain, number) = (self.chain, self.next);
        self.next += 1;
        Some(RosterUpdate { chain, number, closed_ms: round.closed_ms, added, removed })
    }
}
