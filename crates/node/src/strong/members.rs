//! Changes the members of a group that spans regions: for a region's planner, and on the leader's own account.
//!
//! # Invariants
//!
//! - A planner asks only for members in its own region. The leader merges its request with the current voters.
//! - No such change gives a region the majority, unless one had it before or the conversion is being undone.
//! - While all three regions have nodes, a single voter gains two others at once.

use crate::node::Node;
use meridian_base::{NodeId, PartitionId};
use meridian_control::global::GlobalState;
use meridian_control::node::NodeState;
use meridian_control::strong::{Phase, Strong, VOTERS_PER_REGION, majority_region};
use meridian_raft::{Group, ProposeError};
use meridian_replica::health::leaderships::is_short_of_space;
use meridian_replica::messages::control::GroupChange;
use meridian_replica::partitions::strong::is_caught_up;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn region_of(global: &GlobalState, node: NodeId) -> Option<&str> {
    Some(&global.nodes().get(&node)?.region)
}

/// The number of voters in each region.
pub(crate) fn by_region<'g>(
    global: &'g GlobalState,
    voters: &BTreeSet<NodeId>,
) -> BTreeMap<&'g str, usize> {
    let mut counts = BTreeMap::new();
    for region in voters.iter().filter_map(|voter| region_of(global, *voter)) {
        *counts.entry(region).or_default() += 1;
    }
    counts
}

fn majority<'g>(global: &'g GlobalState, voters: &BTreeSet<NodeId>) -> Option<&'g str> {
    majority_region(&by_region(global, voters)).copied()
}

impl Node {
    /// Whether a member can take part in a quorum. A node that has lost its log responds, but opens no group.
    fn can_vote(&self, node: NodeId) -> bool {
        let (global, region) = (self.control.global_state(), self.control.region_state());
        self.answers(node)
            && global.nodes().get(&node).is_none_or(|it| it.state.is_member())
            && region.nodes().get(&node).is_none_or(|it| it.state.is_member())
    }

    /// A change to voters without a quorum could be neither completed nor undone.
    pub(crate) fn check_quorum(&self, voters: &BTreeSet<NodeId>) -> Result<(), String> {
        let has_quorum =
            voters.iter().filter(|node| self.can_vote(**node)).count() * 2 > voters.len();
        has_quorum.then_some(()).ok_or_else(|| "no majority of the new voters can vote".to_owned())
    }

    /// Those of the voters that are in the region of another node; `None` if a region is not known yet.
    pub(crate) fn voters_near(
        &self,
        node: NodeId,
        voters: &BTreeSet<NodeId>,
    ) -> Option<BTreeSet<NodeId>> {
        let global = self.control.global_state();
        let region = region_of(&global, node)?;
        let near =
            voters.iter().copied().filter(|voter| region_of(&global, *voter) == Some(region));
        voters.iter().all(|voter| region_of(&global, *voter).is_some()).then(|| near.collect())
    }

    /// Carries out a step of the planner on node `from`, for a partition with a cluster-wide id.
    pub(crate) async fn change_region_members(
        &self,
        (id, group): (PartitionId, &Group),
        from: NodeId,
        step: &meridian_replica::messages::control::GroupStep,
    ) -> Result<(), ProposeError> {
        let refused = |why: &str| ProposeError::Members(why.to_owned());
        let global = self.control.global_state();
        let region = region_of(&global, from).ok_or_else(|| refused("the sender is unknown"))?;
        let mut state = self.control.region_state();
        if region != self.options.region {
            // The keeper may have confirmed that no other region is left.
            state = self
                .region_as_of_now()
                .await
                .ok_or_else(|| refused("the catalog is not confirmed"))?;
            if !group.spans_regions() || !state.strong_of(id).is_some_and(|it| it.admits(region)) {
                return Err(refused("the partition does not admit that region"));
            }
        }
        let is_own = |node: &u64| region_of(&global, NodeId(*node)) == Some(region);
        let wanted = match step.change.clone() {
            GroupChange::AddLearner(node) if is_own(&node) => {
                return group.add_learner(NodeId(node)).await;
            }
            GroupChange::RemoveLearner(node) if is_own(&node) || !group.spans_regions() => {
                return group.remove_learner(NodeId(node)).await;
            }
            GroupChange::ChangeVoters(voters, _) if voters.iter().all(is_own) => voters,
            _ => return Err(refused("the step concerns another region")),
        };
        let is_shared = state.strong_of(id).is_some_and(|strong| strong.phase == Phase::Shared);
        let table = state.partitions().get(&id).and_then(|record| state.table_by_id(record.table));
        let has_all_regions = table.and_then(|table| table.global.as_ref()).is_some_and(|shared| {
            shared.statuses().all(|(region, _)| global.nodes_of(region).next().is_some())
        });
        let merge = |before: &BTreeSet<NodeId>| {
            let wanted = wanted.iter().copied().map(NodeId).collect();
            if rt::is_planted(rt::Planted::StrongVotersReplaced) {
                return Ok(wanted);
            }
            let replaced = self.voters_near(from, before).ok_or("a voter is unknown")?;
            step.check_voters(&replaced)?;
            let mut after = &(before - &replaced) | &wanted;
            if is_shared && has_all_regions && before.len() == 1 && after.len() == 2 {
                // The loss of either of two voters' disks would stop the group.
                let third = self.ready_learner(group, |node| !after.contains(node));
                after.insert(third.ok_or("a third voter has not caught up yet")?);
            }
            let after = if is_shared { self.balanced(group, before, after)? } else { after };
            self.check_quorum(&after).map(|()| after)
        };
        self.change_partition_voters((id, group), merge).await
    }

    /// A learner that could be promoted now.
    fn ready_learner(&self, group: &Group, is_wanted: impl Fn(&NodeId) -> bool) -> Option<NodeId> {
        let status = group.status();
        let is_ready = |node: &NodeId| self.can_vote(*node) && is_caught_up(&status, *node);
        status.learners.iter().copied().filter(is_ready).find(is_wanted)
    }

    /// Extends a change that would give a region the majority. A removal also trims that region, and a promotion also
    /// promotes a caught-up learner of another one, so that two remaining regions shrink and grow together.
    fn balanced(
        &self,
        group: &Group,
        before: &BTreeSet<NodeId>,
        mut after: BTreeSet<NodeId>,
    ) -> Result<BTreeSet<NodeId>, String> {
        let global = self.control.global_state();
        let is_removal = after.is_subset(before);
        while majority(&global, before).is_none()
            && let Some(region) = majority(&global, &after)
        {
            let is_there = |node: &NodeId| region_of(&global, *node) == Some(region);
            let refusal = || format!("{region} would have the majority of the voters");
            if is_removal {
                let spare =
                    after.iter().copied().filter(|node| *node != self.id() && is_there(node));
                let spare = spare.min_by_key(|node| self.can_vote(*node)).ok_or_else(refusal)?;
                after.remove(&spare);
            } else {
                let partner =
                    self.ready_learner(group, |node| !is_there(node) && !after.contains(node));
                after.insert(partner.ok_or_else(refusal)?);
            }
        }
        Ok(after)
    }

    /// Whether this region has all the voters that its planner can give it. It waits for a node that is down or
    /// rejoining, because two working voters do not survive the loss of either disk.
    pub(crate) async fn has_local_voters(&self, voters: &[NodeId]) -> bool {
        let (global, region) = (self.control.global_state(), self.control.region_state());
        let leaves = |state: NodeState| state == NodeState::Draining || state.is_removed();
        let (mut voting, mut usable) = (0, 0);
        for (id, known) in global.nodes_of(&self.options.region) {
            if leaves(known.state) || region.nodes().get(&id).is_some_and(|it| leaves(it.state)) {
                continue;
            }
            let votes = voters.contains(&id);
            voting += usize::from(votes && self.can_vote(id));
            usable += usize::from(
                votes || !self.answers(id) || is_short_of_space(self, id).await != Some(true),
            );
        }
        voting >= usable.min(VOTERS_PER_REGION)
    }

    /// Takes one step that no planner takes: completes a joint change, drops removed nodes, whose region may have no
    /// planner left, or shrinks the group into the region that keeps the table.
    pub(super) async fn maintain_members(
        &self,
        group: &Group,
        strong: &Strong,
    ) -> Result<(), ProposeError> {
        let (status, global) = (group.status(), self.control.global_state());
        if !status.members_settled {
            return Ok(());
        }
        if status.configs.len() > 1 {
            return group.leave_joint_change().await;
        }
        let own = self.options.region.as_str();
        let is_local = |node: &NodeId| region_of(&global, *node) == Some(own);
        let shrinks =
            strong.phase.keeper() == Some(own) && self.has_local_voters(&status.voters).await;
        let leaves = |node: &NodeId| {
            *node != self.id()
                && (shrinks && !is_local(node)
                    || global.nodes().get(node).is_some_and(|it| it.state.is_removed()))
        };
        if let Some(learner) = status.learners.iter().find(|node| leaves(node)) {
            return group.remove_learner(*learner).await;
        }
        if !status.voters.iter().any(leaves) {
            return Ok(());
        }
        let remove = |before: &BTreeSet<NodeId>| {
            let mut after: BTreeSet<NodeId> =
                before.iter().copied().filter(|node| !leaves(node)).collect();
            if !shrinks {
                after = self.balanced(group, before, after)?;
            }
            self.check_quorum(&after)?;
            tracing::info!(group = %group.id(), ?after, "removing voters from a strong partition");
            Ok(after)
        };
        group.commit_voters(group.prepare_voters(remove)?).await
    }
}
