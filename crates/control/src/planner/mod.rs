//! Turns a view of a region into small steps: place, repair, drain, balance.
//!
//! The planner is level-triggered. Each call compares the recorded state (the catalog), the
//! observed state (the members that each group's leader reports) and the desired state, and returns
//! the next step for each partition. A step that failed, or whose planner died, is simply returned
//! again if it is still needed.
//!
//! A replica moves in this order, with at least one call for each step: record a learner, so that
//! its node creates an empty replica → add it to the group → when it has caught up, replace the old
//! voter with the new one in one joint change → record the voters, so that the old node deletes its
//! replica. The catalog changes first when a replica is added, and last when one is removed.
//!
//! # Invariants
//!
//! - Each call returns at most one step per partition, and none without a report from its leader.
//! - Voters are changed only if majorities of both the old and the new voters are live.
//! - If nothing else changes, the planner converges and returns no more steps.
//!
//! Tested by `planner/tests.rs` and `planner/random_tests.rs` against a model cluster that carries the steps out.

mod balance;
#[cfg(test)]
mod balance_tests;
#[cfg(test)]
mod fencing_tests;
mod leaders;
mod loads;
mod members;
#[cfg(test)]
mod model;
mod place;
#[cfg(test)]
mod random_tests;
mod repair;
#[cfg(test)]
mod replica_tests;
mod replicas;
#[cfg(test)]
mod stall_tests;
mod stalls;
mod strong;
#[cfg(test)]
mod strong_tests;
#[cfg(test)]
mod tests;
mod usage;

pub use members::{Members, global_members, member_step, region_members};
pub use place::{PlaceError, place_table};
pub use repair::leaderless_partitions_to_repair;
pub use replicas::{Proofs, ReadyReplicas, ReplicaStep, replica_steps};
pub use stalls::{Progress, Stalls};
pub use usage::{PartitionUsage, Usage, UsageHistory};

use crate::node::{NodeState, is_only_draining};
use crate::region::{Command, PartitionRecord, RegionState, TableRecord};
use crate::table::{IndexStatus, TableStatus};
use meridian_base::{GroupId, NodeId, PartitionId, TableId};
use meridian_model::KeyRange;
use std::collections::{BTreeMap, BTreeSet};

/// The thresholds and budgets of the planner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The number of replicas of a partition, if the region has enough nodes.
    pub replicas: usize,
    /// A node that has responded within this time is live.
    pub live_ms_max: u64,
    /// A node that is silent for longer than this is dead, and its replicas are recreated on other nodes.
    pub dead_ms_min: u64,
    /// The most replicas that a node sends, and the most that it receives, at a time. [Stalled](Stalls) moves are exempt.
    pub moves_per_node_max: usize,
    /// The most leaderships that one call transfers for balance.
    pub transfers_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            replicas: 3,
            live_ms_max: 2_000,
            dead_ms_min: 300_000,
            moves_per_node_max: 8,
            transfers_max: 4,
        }
    }
}

/// A leader's report on its group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Observed {
    pub leader: NodeId,
    /// The voters. During a joint membership change there are two sets, the old and then the new one.
    pub configs: Vec<BTreeSet<NodeId>>,
    /// The members that do not vote.
    pub learners: BTreeSet<NodeId>,
    /// The members whose log is close to the leader's, the leader included.
    pub caught_up: BTreeSet<NodeId>,
    /// The progress of each learner; empty if the leader's version does not report it.
    pub progress: BTreeMap<NodeId, Progress>,
    /// The size of the partition's items and local index entries; `None` if the leader's version does not report it.
    pub bytes: Option<u64>,
    /// The recent request rate; `None` until the leader has led for a whole measuring interval.
    pub requests_per_s: Option<u64>,
    /// Set for a partition of a strong table. The voters and learners above are then only this region's.
    pub span: Option<Span>,
}

/// The part of a group that lies in other regions.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Span {
    pub foreign_voters: BTreeSet<NodeId>,
    /// The voters that this region should have; 0 if it is leaving the group, which the leader handles.
    pub voters_wanted: usize,
}

impl Observed {
    /// The current voters, or the new voters during a membership change.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.configs.last().cloned().unwrap_or_default()
    }

    /// As [`Self::voters`], including the voters in other regions.
    pub fn all_voters(&self) -> BTreeSet<NodeId> {
        let foreign = self.span.iter().flat_map(|span| &span.foreign_voters);
        self.voters().into_iter().chain(foreign.copied()).collect()
    }
}

/// The input of the planner.
#[derive(Debug, Clone)]
pub struct View<'a> {
    pub state: &'a RegionState,
    /// For how long each node was silent. A node that is missing is neither live nor dead.
    pub silent_ms: BTreeMap<NodeId, u64>,
    /// The nodes that are short of disk, are evicted, or have a wrong clock. They get no new replicas and no
    /// leaderships.
    pub held_back: BTreeSet<NodeId>,
    /// The nodes that are in `held_back` only because they are evicted. They are the last resort of a repair.
    pub evicted_only: BTreeSet<NodeId>,
    /// Nodes that may not have joined the cluster yet. They get no vote in a new partition.
    pub unconfirmed: BTreeSet<NodeId>,
    /// The report of each partition's leader. Partitions without a leader are missing.
    pub groups: BTreeMap<PartitionId, Observed>,
    /// The moves that have stalled, by partition and target node: see [`Stalls`].
    pub stalled: BTreeSet<(PartitionId, NodeId)>,
    /// Sizes, request rates and free space: see [`UsageHistory`].
    pub usage: Usage,
    pub limits: Limits,
}

/// An action that the planner requests. All steps are idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Propose a command to the region group.
    Propose(Command),
    /// Add a learner, without waiting for it to catch up.
    AddLearner {
        group: GroupId,
        node: NodeId,
    },
    /// Replace the voters by a joint membership change.
    ChangeVoters {
        group: GroupId,
        /// The voters from which the step was derived. The leader refuses it if it has others.
        before: BTreeSet<NodeId>,
        /// All voters afterwards.
        voters: BTreeSet<NodeId>,
        /// Whether removed voters stay as learners.
        retain: bool,
    },
    RemoveLearner {
        group: GroupId,
        node: NodeId,
    },
    TransferLeader {
        group: GroupId,
        /// The observed leader. The step has no effect if that node no longer leads.
        from: NodeId,
        /// The voter that should lead.
        to: NodeId,
    },
}

impl Step {
    /// The partition whose replicas or leader the step changes.
    pub const fn partition(&self) -> Option<PartitionId> {
        match self {
            Step::Propose(Command::PartitionReplicas { partition: id, .. })
            | Step::AddLearner { group: GroupId::Partition(id), .. }
            | Step::ChangeVoters { group: GroupId::Partition(id), .. }
            | Step::RemoveLearner { group: GroupId::Partition(id), .. }
            | Step::TransferLeader { group: GroupId::Partition(id), .. } => Some(*id),
            _ => None,
        }
    }

    /// Whether the step is part of moving a replica or a leadership, so that another step may follow.
    pub const fn is_move(&self) -> bool {
        match self {
            Step::Propose(command) => matches!(command, Command::PartitionReplicas { .. }),
            Step::AddLearner { .. }
            | Step::ChangeVoters { .. }
            | Step::RemoveLearner { .. }
            | Step::TransferLeader { .. } => true,
        }
    }
}

/// Whether a node responds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Health {
    Live,
    Silent,
    Dead,
}

impl Limits {
    pub(crate) fn health(&self, silent_ms: &BTreeMap<NodeId, u64>, node: NodeId) -> Health {
        match silent_ms.get(&node) {
            Some(ms) if *ms <= self.live_ms_max => Health::Live,
            Some(ms) if *ms > self.dead_ms_min => Health::Dead,
            Some(_) | None => Health::Silent,
        }
    }
}

impl View<'_> {
    /// A node that has lost its log counts as silent, because it cannot contribute to a quorum although it responds.
    pub(crate) fn health(&self, node: NodeId) -> Health {
        let known = self.state.nodes().get(&node);
        match known.and_then(|known| known.state.log_loss_id()) {
            Some(_) => Health::Silent,
            None => self.limits.health(&self.silent_ms, node),
        }
    }

    pub(crate) fn is_live(&self, node: NodeId) -> bool {
        self.health(node) == Health::Live
    }

    /// Whether a node may keep its replicas, because it is Active and not dead.
    pub(crate) fn may_keep_replicas(&self, node: NodeId) -> bool {
        self.takes_replicas(node) && self.health(node) != Health::Dead
    }

    pub(crate) fn takes_replicas(&self, node: NodeId) -> bool {
        self.state.nodes().get(&node).is_some_and(|known| known.state.takes_replicas())
    }

    pub(crate) fn is_draining(&self, node: NodeId) -> bool {
        self.state.nodes().get(&node).is_some_and(|known| known.state == NodeState::Draining)
    }

    pub(crate) fn is_only_draining(&self, node: NodeId) -> bool {
        self.state.nodes().get(&node).is_some_and(|it| is_only_draining(it.state, it.lifecycle))
    }

    /// Whether a node may get additional replicas and leaderships.
    pub(crate) fn accepts_more_load(&self, node: NodeId) -> bool {
        self.takes_replicas(node) && self.is_live(node) && !self.held_back.contains(&node)
    }

    /// Whether a node may get a replica of this partition. A slow node gets only a missing replica, and only
    /// if two other voters can commit without it.
    pub(crate) fn takes_replica_of(&self, record: &PartitionRecord, node: NodeId) -> bool {
        let is_needed = || {
            let stays = |id: &&NodeId| self.may_keep_replicas(**id) || self.is_only_draining(**id);
            (2..self.limits.replicas).contains(&record.replicas.voters.iter().filter(stays).count())
        };
        self.accepts_more_load(node) || self.is_last_resort(node) && is_needed()
    }

    pub(crate) fn is_last_resort(&self, node: NodeId) -> bool {
        self.evicted_only.contains(&node) && self.takes_replicas(node) && self.is_live(node)
    }

    /// True if a move of any partition to this node has stalled.
    pub(crate) fn has_stalled(&self, node: NodeId) -> bool {
        self.stalled.iter().any(|(_, target)| *target == node)
    }

    pub(crate) fn zone(&self, node: NodeId) -> &str {
        self.state.nodes().get(&node).map_or("", |known| known.zone.as_str())
    }

    /// The partitions of the tables that are not being deleted.
    pub(crate) fn partitions(&self) -> impl Iterator<Item = &PartitionRecord> {
        let tables = self.state.tables().values();
        let deleting = tables.filter(|table| table.status == TableStatus::Deleting);
        let deleting: BTreeSet<TableId> = deleting.map(|table| table.id).collect();
        let partitions = self.state.partitions().values().map(|partition| &**partition);
        partitions.filter(move |p| !deleting.contains(&p.table))
    }

    /// The partitions that may move for balance. A change of leader would restart a restore or an import.
    pub(crate) fn movable_partitions(&self) -> impl Iterator<Item = &PartitionRecord> {
        let serves = |id| self.state.table_by_id(id).is_some_and(|table| table.serves());
        self.partitions().filter(move |one| one.stage.is_active() && serves(one.table))
    }

    /// The nodes that may keep replicas, in order of id.
    pub(crate) fn eligible_nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.state.nodes().keys().copied().filter(|node| self.may_keep_replicas(*node))
    }
}

/// Whether a majority of `voters` is live.
pub(crate) fn has_quorum(voters: &BTreeSet<NodeId>, is_live: impl Fn(NodeId) -> bool) -> bool {
    voters.iter().filter(|node| is_live(**node)).count() * 2 > voters.len()
}

/// The next steps for the partitions and tables of a region. For the control groups see
/// [`member_step`].
pub fn plan(view: &View<'_>) -> Vec<Step> {
    let mut loads = loads::Loads::of(view);
    let (mut steps, mut busy) = repair::plan(view, &mut loads);
    if !view.usage.is_partial {
        if !repair::is_repairing(view, &busy) {
            steps.extend(balance::plan(view, &mut loads, &mut busy));
        }
        steps.extend(leaders::plan(view, &mut loads, &busy));
    }
    steps.extend(plan_tables(view));
    steps
}

/// The repairs that create a region's replicas of strong tables. They need only the reports of those tables' partitions.
pub fn plan_joins(view: &View<'_>) -> Vec<Step> {
    if view.groups.values().all(|observed| observed.span.is_none()) {
        return Vec::new();
    }
    let groups = view.groups.iter().filter(|(_, observed)| observed.span.is_some());
    let view = View { groups: groups.map(|(id, it)| (*id, it.clone())).collect(), ..view.clone() };
    repair::plan(&view, &mut loads::Loads::of(&view)).0
}

/// The steps that complete the creation or update of tables and indexes. They need only the reports of those tables'
/// partitions, whereas the other steps compare all partitions.
pub fn plan_tables(view: &View<'_>) -> Vec<Step> {
    let mut steps = missing_indexes(view);
    steps.extend(finished_tables(view));
    steps
}

/// The partitions whose reports [`plan_tables`] needs.
///
/// A table that is being filled is omitted, because it cannot become active yet. Each of its partitions reports its
/// progress, and each report starts a pass, so the surveys would be quadratic.
pub fn unsettled_partitions(state: &RegionState) -> impl Iterator<Item = PartitionId> {
    let tables = state.tables().values();
    let tables = tables.filter(|table| table.has_pending_change() && !table.is_being_filled());
    tables.flat_map(|table| table.partitions.iter().copied())
}

/// Creates the global indexes that a table's definition lists and that do not exist yet.
fn missing_indexes(view: &View<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    for table in view.state.tables().values().filter(|t| t.status != TableStatus::Deleting) {
        let wanted = table.definition.global_indexes.iter().map(|one| &one.index.name);
        for index in wanted.filter(|name| table.index(name).is_none()) {
            let definition = table.definition.in_region(view.state.name());
            let partitions = table.partitions.len();
            let nodes = view.state.nodes().len();
            let parts = crate::partition_count::for_index(&definition, index, partitions, nodes);
            let ranges = KeyRange::full().split_evenly(parts);
            let Ok(partitions) = place_table(view, &ranges) else { continue };
            let table = table.id;
            let index = index.clone();
            steps.push(Step::Propose(Command::MakeIndex { table, index, partitions }));
        }
    }
    steps
}

/// Whether a table's indexes allow it to become ACTIVE. For a new table they must be ACTIVE, and for an updated table
/// their partitions must have been created.
fn indexes_ready(view: &View<'_>, table: &TableRecord) -> bool {
    table.definition.global_indexes.iter().all(|wanted| {
        let Some(index) = table.index(&wanted.index.name) else { return false };
        let index_table = view.state.table_by_id(index.id);
        let is_created = index_table.is_some_and(|it| it.status != TableStatus::Creating);
        is_created && (table.status != TableStatus::Creating || index.status == IndexStatus::Active)
    })
}

/// Activates each table that is being created or updated, once every partition has a leader, the indexes and the
/// stream are ready, and any restore or import has finished.
fn finished_tables(view: &View<'_>) -> Vec<Step> {
    let tables = view.state.tables().values().filter(|table| table.has_pending_change());
    // A region that joins a strong table has no replicas at first.
    let has_replica =
        |id| view.state.partitions().get(id).is_some_and(|it| !it.replicas.voters.is_empty());
    let led = tables.filter(|table| {
        table.partitions.iter().all(|p| view.groups.contains_key(p) && has_replica(p))
    });
    let filled = led.filter(|table| table.streamless.is_empty() && !table.is_being_filled());
    filled
        .filter(|table| indexes_ready(view, table))
        .map(|table| Step::Propose(Command::TableActive { table: table.id }))
        .collect()
}
