//! The next step of each partition towards the replicas that it should have.
//!
//! # Invariants
//!
//! - As in the planner as a whole, there is one step per partition, and quorums are live before and
//!   after a change of voters.
//! - The replica of a node that is being removed is dropped even without a replacement, as long as one replica
//!   remains. That of a dead or merely drained node is kept until its replacement is ready.
//! - A stalled move blocks no other partition. It is abandoned, and is not counted until then.
//!
//! Tested by `planner/tests.rs` and `planner/stall_tests.rs`.

use super::loads::Loads;
use super::place::best_node;
use super::{Observed, Step, View, has_quorum};
use crate::node::NodeState;
use crate::region::{Command, Learner, PartitionRecord, Replicas};
use meridian_base::{GroupId, NodeId, PartitionId};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// The context for the repairs of one call to the planner.
struct Repair<'r, 'v> {
    view: &'r View<'r>,
    loads: &'r mut Loads<'v>,
}

/// One partition: as recorded, and as its leader sees it.
struct Partition<'v> {
    record: &'v PartitionRecord,
    observed: &'v Observed,
    voters: BTreeSet<NodeId>,
}

/// The repair steps, and the partitions that have one or are in the middle of a move.
pub(super) fn plan(view: &View<'_>, loads: &mut Loads<'_>) -> (Vec<Step>, BTreeSet<PartitionId>) {
    let moving = view.partitions().filter(|p| !p.replicas.learners.is_empty());
    let mut busy: BTreeSet<PartitionId> = moving.map(|p| p.id).collect();
    let mut repair = Repair { view, loads };
    let mut steps = Vec::new();
    for record in view.partitions() {
        if record.stage.is_in_split() {
            continue;
        }
        let Some(observed) = view.groups.get(&record.id) else { continue };
        if let Some(step) = repair.step(&Partition { record, observed, voters: observed.voters() })
        {
            busy.insert(record.id);
            steps.push(step);
        }
    }
    (steps, busy)
}

/// Whether any of the `busy` partitions lacks a healthy replica, and its repair has not stalled.
pub(super) fn is_repairing(view: &View<'_>, busy: &BTreeSet<PartitionId>) -> bool {
    view.partitions()
        .filter(|record| busy.contains(&record.id) && !view.state.is_strong(record.id))
        .any(|record| {
            let Replicas { voters, learners } = &record.replicas;
            let is_stalled =
                learners.iter().any(|one| view.stalled.contains(&(record.id, one.node)));
            let healthy = voters.iter().filter(|node| view.may_keep_replicas(**node)).count();
            healthy < view.limits.replicas && !is_stalled
        })
}

/// The partitions that need a repair and can elect a leader, but have no leader's report. At most as many are returned
/// as may move at a time.
pub fn leaderless_partitions_to_repair<'v>(
    view: &'v View<'_>,
) -> impl Iterator<Item = &'v PartitionRecord> {
    let silent = view
        .partitions()
        .filter(|record| !view.groups.contains_key(&record.id) && !view.state.is_strong(record.id));
    let needing_repair = silent.filter(|record| {
        let Replicas { voters, learners } = &record.replicas;
        let can_grow = voters.len() < view.limits.replicas
            && view
                .eligible_nodes()
                .any(|node| view.takes_replica_of(record, node) && !voters.contains(&node));
        can_grow || !learners.is_empty() || voters.iter().any(|node| !view.may_keep_replicas(*node))
    });
    let can_elect = |record: &&PartitionRecord| {
        has_quorum(&record.replicas.voters.iter().copied().collect(), |node| view.is_live(node))
    };
    needing_repair
        .filter(can_elect)
        .take(view.limits.moves_per_node_max * view.eligible_nodes().count())
}

impl Partition<'_> {
    fn foreign_voters(&self) -> BTreeSet<NodeId> {
        self.observed.span.as_ref().map(|span| span.foreign_voters.clone()).unwrap_or_default()
    }

    fn group(&self) -> GroupId {
        GroupId::Partition(self.record.id)
    }

    fn record_replicas(&self, voters: &BTreeSet<NodeId>, learners: Vec<Learner>) -> Step {
        Step::Propose(Command::PartitionReplicas {
            partition: self.record.id,
            expected_epoch: self.record.epoch,
            replicas: Replicas { voters: voters.iter().copied().collect(), learners },
        })
    }
}

impl Repair<'_, '_> {
    fn step(&mut self, partition: &Partition<'_>) -> Option<Step> {
        if partition.observed.span.is_some() && partition.observed.configs.len() > 1 {
            // The leader of a strong partition completes joint changes and transfers leaderships itself.
            return None;
        }
        if partition.observed.configs.len() > 1 {
            return self.change_voters(partition, partition.voters.clone());
        }
        let has_replica = |node: &NodeId| partition.record.replicas.holds(*node);
        if partition.observed.span.is_some() && !partition.voters.iter().all(has_replica) {
            // The region was restored to a state from before these voters existed. Empty replicas must not take over
            // their votes.
            return self.change_voters(
                partition,
                partition.voters.iter().copied().filter(has_replica).collect(),
            );
        }
        if partition.observed.span.as_ref().is_some_and(|span| span.voters_wanted == 0) {
            return self.remove_departing_voter(partition);
        }
        let recorded: BTreeSet<NodeId> = partition.record.replicas.voters.iter().copied().collect();
        if recorded != partition.voters {
            return Some(self.update_record(partition));
        }
        if let Some(step) = self.remove_stray(partition) {
            return Some(step);
        }
        if let Some(step) = self.leave_draining_leader(partition) {
            return Some(step);
        }
        match partition.record.replicas.learners.first() {
            Some(learner) => self.advance_learner(partition, *learner),
            None => self.begin_voter_change(partition),
        }
    }

    /// Updates the catalog's record after the group has changed its voters.
    fn update_record(&self, partition: &Partition<'_>) -> Step {
        let pending = partition.record.replicas.learners.iter();
        let pending = pending.filter(|learner| !partition.voters.contains(&learner.node));
        let learners = pending.map(|learner| Learner {
            node: learner.node,
            replaces: learner.replaces.filter(|node| partition.voters.contains(node)),
        });
        partition.record_replicas(&partition.voters, learners.collect())
    }

    fn remove_stray(&self, partition: &Partition<'_>) -> Option<Step> {
        let replicas = &partition.record.replicas;
        let stray = partition.observed.learners.iter().find(|node| !replicas.holds(**node))?;
        Some(Step::RemoveLearner { group: partition.group(), node: *stray })
    }

    /// Transfers the leadership away from a draining node before its replica moves, because a transfer is fast.
    fn leave_draining_leader(&mut self, partition: &Partition<'_>) -> Option<Step> {
        let leader = partition.observed.leader;
        if self.view.takes_replicas(leader) {
            return None;
        }
        self.transfer_leadership(partition, &partition.voters)
    }

    /// Transfers the leadership to the least loaded voter in `among` that is caught up.
    fn transfer_leadership(
        &mut self,
        partition: &Partition<'_>,
        among: &BTreeSet<NodeId>,
    ) -> Option<Step> {
        if partition.observed.span.is_some() {
            return None;
        }
        let view = self.view;
        let from = partition.observed.leader;
        let ready = |node: &NodeId| {
            *node != from
                && partition.voters.contains(node)
                && partition.observed.caught_up.contains(node)
                && view.accepts_more_load(*node)
        };
        let ready = among.iter().copied().filter(ready);
        let id = partition.record.id;
        let to = ready.min_by_key(|node| (self.loads.leaders.cost(Some(id), *node), *node))?;
        self.loads.leaders.shift(id, from, to);
        Some(Step::TransferLeader { group: partition.group(), from, to })
    }

    /// The next step for a learner that the catalog lists.
    fn advance_learner(&mut self, partition: &Partition<'_>, learner: Learner) -> Option<Step> {
        if !self.view.may_keep_replicas(learner.node)
            || self.is_stalled(partition, learner.node)
            || self.is_obsolete(partition, learner)
        {
            let mut learners = partition.record.replicas.learners.clone();
            learners.retain(|other| other.node != learner.node);
            return Some(partition.record_replicas(&partition.voters, learners));
        }
        if !self.view.is_live(learner.node) {
            return None;
        }
        if !partition.observed.learners.contains(&learner.node) {
            return Some(Step::AddLearner { group: partition.group(), node: learner.node });
        }
        if !partition.observed.caught_up.contains(&learner.node) {
            return None;
        }
        let mut voters = partition.voters.clone();
        voters.insert(learner.node);
        if let Some(leaving) = learner.replaces.or_else(|| self.replaced_before_growth(partition)) {
            voters.remove(&leaving);
        }
        self.change_voters(partition, voters)
    }

    /// An unfit voter of a strong partition in a region that can grow only together with another. That region may have no
    /// learner to offer, and the repair must not wait for one.
    fn replaced_before_growth(&self, partition: &Partition<'_>) -> Option<NodeId> {
        let foreign = partition.observed.span.as_ref()?.foreign_voters.len();
        let own = partition.voters.len();
        if !(own..=own + 1).contains(&foreign) {
            return None;
        }
        let mut voters = partition.voters.iter().copied();
        voters
            .find(|node| *node != partition.observed.leader && !self.view.may_keep_replicas(*node))
    }

    /// Whether a strong partition no longer needs a learner, whose promotion might then be blocked forever.
    fn is_obsolete(&self, partition: &Partition<'_>, learner: Learner) -> bool {
        let Some(span) = &partition.observed.span else { return false };
        match learner.replaces {
            // The voter to be replaced has recovered and is the leader, and it has no reason to transfer the
            // leadership.
            Some(node) => node == partition.observed.leader && self.view.may_keep_replicas(node),
            // The other regions may have lost voters, so that one more voter could give this region the majority.
            None => partition.voters.len() >= span.voters_wanted,
        }
    }

    fn is_stalled(&self, partition: &Partition<'_>, node: NodeId) -> bool {
        self.view.stalled.contains(&(partition.record.id, node))
    }

    /// Changes the voters if that is safe. If the leader would be removed, it transfers the leadership first.
    fn change_voters(
        &mut self,
        partition: &Partition<'_>,
        voters: BTreeSet<NodeId>,
    ) -> Option<Step> {
        let is_live = |node| self.view.is_live(node);
        let before = &partition.observed.configs;
        let foreign = partition.foreign_voters();
        let safe =
            before.iter().chain([&voters]).all(|config| has_quorum(&(config | &foreign), is_live));
        if !safe {
            return None;
        }
        let leader = partition.observed.leader;
        let leaves = before.len() == 1 && !voters.contains(&leader) && !foreign.contains(&leader);
        if leaves && partition.observed.span.is_some() {
            return None;
        }
        if leaves && let Some(step) = self.transfer_leadership(partition, &voters) {
            return Some(step);
        }
        Some(Step::ChangeVoters {
            group: partition.group(),
            before: partition.voters.clone(),
            voters,
            retain: false,
        })
    }

    /// Begins to replace, add or remove a voter.
    fn begin_voter_change(&mut self, partition: &Partition<'_>) -> Option<Step> {
        let voters = &partition.voters;
        let kept: BTreeSet<NodeId> =
            voters.iter().copied().filter(|node| self.view.may_keep_replicas(*node)).collect();
        let leaving = voters
            .difference(&kept)
            .copied()
            .min_by_key(|n| Reverse(self.replacement_priority(*n)));
        let span = partition.observed.span.as_ref();
        let wanted = span.map_or(self.view.limits.replicas, |span| span.voters_wanted);
        if span.is_some() && voters.len() > wanted {
            return self.shrink(partition, leaving);
        }
        let grows = voters.len() < wanted;
        if leaving.is_none() && !grows {
            return None;
        }
        if let Some(node) = self.choose_target_node(partition, leaving, &kept) {
            // A group that is too small grows first, because growing never reduces its fault tolerance.
            let replaces = leaving.filter(|_| !grows);
            return self.begin_move(partition, node, replaces);
        }
        let leaving = leaving.filter(|node| !self.view.takes_replicas(*node))?;
        if self.view.is_only_draining(leaving)
            && voters.len() + partition.foreign_voters().len() <= self.view.limits.replicas
        {
            return None;
        }
        // A draining node still serves: it keeps its replica until the stalled move is retried.
        let will_retry = self.view.eligible_nodes().any(|node| self.is_stalled(partition, node));
        if will_retry && self.view.is_draining(leaving) {
            return None;
        }
        let mut fewer = voters.clone();
        fewer.remove(&leaving);
        if fewer.is_empty() { None } else { self.change_voters(partition, fewer) }
    }

    /// In a region that is leaving a strong partition, removes a voter whose node no longer takes replicas, without
    /// waiting for the reversal. The partition's leader removes the other voters.
    fn remove_departing_voter(&mut self, partition: &Partition<'_>) -> Option<Step> {
        let recorded = &partition.record.replicas;
        let leaving = recorded.nodes().filter(|node| !self.view.takes_replicas(*node));
        let leaving = leaving.max_by_key(|node| self.replacement_priority(*node))?;
        if !recorded.learners.is_empty() || recorded.voters.iter().ne(&partition.voters) {
            return Some(partition.record_replicas(&partition.voters, Vec::new()));
        }
        let mut fewer = partition.voters.clone();
        fewer.remove(&leaving);
        let is_needed = self.view.is_only_draining(leaving)
            && fewer.len() + partition.foreign_voters().len() < self.view.limits.replicas;
        if is_needed { None } else { self.change_voters(partition, fewer) }
    }

    /// Removes a voter of a strong partition from a region that has too many, once the other regions have joined.
    fn shrink(&mut self, partition: &Partition<'_>, unfit: Option<NodeId>) -> Option<Step> {
        let mut voters = partition.voters.clone();
        let followers =
            voters.iter().rev().copied().filter(|node| *node != partition.observed.leader);
        let follower = followers.min_by_key(|node| {
            (
                self.view.is_live(*node),
                partition.observed.caught_up.contains(node),
                self.view.accepts_more_load(*node),
            )
        });
        voters.remove(&unfit.or(follower)?);
        let is_enough =
            voters.len() + partition.foreign_voters().len() >= self.view.limits.replicas;
        if is_enough || unfit.is_some() { self.change_voters(partition, voters) } else { None }
    }

    /// The priority of replacing a node: first those that will not serve again, then dead ones, then draining ones.
    fn replacement_priority(&self, node: NodeId) -> u8 {
        match self.view.state.nodes().get(&node).map(|known| known.state) {
            None | Some(NodeState::Removed { .. } | NodeState::LostLog { .. }) => 3,
            Some(NodeState::Joining | NodeState::Active) => 2,
            Some(NodeState::Draining) => u8::from(!self.view.is_only_draining(node)),
        }
    }

    /// A live node for a new replica: the one that the operator named, or the best.
    fn choose_target_node(
        &self,
        partition: &Partition<'_>,
        leaving: Option<NodeId>,
        kept: &BTreeSet<NodeId>,
    ) -> Option<NodeId> {
        let takes = |node: &NodeId| {
            self.view.takes_replica_of(partition.record, *node)
                && !partition.voters.contains(node)
                && !self.is_stalled(partition, *node)
        };
        let replacement = leaving.and_then(|node| {
            match self.view.state.nodes().get(&node).map(|known| known.state) {
                Some(NodeState::Removed { replaced_by }) => replaced_by,
                Some(_) | None => None,
            }
        });
        let is_suspect =
            |node: &NodeId| self.view.has_stalled(*node) || !self.view.accepts_more_load(*node);
        let (suspect, others): (Vec<NodeId>, Vec<NodeId>) =
            self.view.eligible_nodes().filter(takes).partition(is_suspect);
        let best_of =
            |nodes| best_node(self.view, self.loads, Some(partition.record.id), nodes, kept);
        let replacement =
            replacement.filter(|node| takes(node) && self.view.accepts_more_load(*node));
        replacement.or_else(|| best_of(others)).or_else(|| best_of(suspect))
    }

    fn begin_move(
        &mut self,
        partition: &Partition<'_>,
        node: NodeId,
        replaces: Option<NodeId>,
    ) -> Option<Step> {
        if !self.loads.can_send(partition.observed.leader) || !self.loads.can_receive(node) {
            return None;
        }
        self.loads.add_move(partition.record.id, node, replaces);
        Some(partition.record_replicas(&partition.voters, vec![Learner { node, replaces }]))
    }
}
