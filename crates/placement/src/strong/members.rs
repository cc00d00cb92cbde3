//! Changes the members of a group that spans regions: for a region's planner, and on the leader's own account.
//!
//! # Invariants
//!
//! - A planner asks only for members in its own region. The leader merges its request with the current voters.
//! - No such change gives a region the majority, unless one had it before or the conversion is being undone.
//! - A region that is leaving the group can remove members, but not add any.
//! - While all three regions have nodes, a single voter gains two others at once.

use crate::planner::promotion::change_partition_voters;
use meridian_base::{NodeId, PartitionId};
use meridian_control::global::GlobalState;
use meridian_control::node::NodeState;
use meridian_control::strong::{Phase, Strong, VOTERS_PER_REGION, majority_region};
use meridian_raft::{Group, ProposeError};
use meridian_replica::context::NodeContext;
use meridian_replica::health::leaderships::is_short_of_space;
use meridian_replica::messages::control::GroupChange;
use meridian_replica::partitions::strong::is_caught_up;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};

const NOT_ADMITTED: &str = "the partition does not admit that region";

pub fn region_of(global: &GlobalState, member: NodeId) -> Option<&str> {
    Some(&global.nodes().get(&member)?.region)
}

/// The number of voters in each region.
pub fn by_region<'g>(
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

/// Whether a member can take part in a quorum. A node that has lost its log responds, but opens no group.
fn can_vote(node: &NodeContext, member: NodeId) -> bool {
    let (global, region) = (node.control.global_state(), node.control.region_state());
    node.answers(member)
        && global.nodes().get(&member).is_none_or(|it| it.state.is_member())
        && region.nodes().get(&member).is_none_or(|it| it.state.is_member())
}

/// A change to voters without a quorum could be neither completed nor undone.
pub fn check_quorum(node: &NodeContext, voters: &BTreeSet<NodeId>) -> Result<(), String> {
    let has_quorum =
        voters.iter().filter(|member| can_vote(node, **member)).count() * 2 > voters.len();
    has_quorum.then_some(()).ok_or_else(|| "no majority of the new voters can vote".to_owned())
}

/// Those of the voters that are in the region of another node; `None` if a region is not known yet.
pub(crate) fn voters_near(
    node: &NodeContext,
    member: NodeId,
    voters: &BTreeSet<NodeId>,
) -> Option<BTreeSet<NodeId>> {
    let global = node.control.global_state();
    let region = region_of(&global, member)?;
    let near = voters.iter().copied().filter(|voter| region_of(&global, *voter) == Some(region));
    voters.iter().all(|voter| region_of(&global, *voter).is_some()).then(|| near.collect())
}

/// Carries out a step of the planner on node `from`, for a partition with a cluster-wide id.
pub(crate) async fn change_region_members(
    node: &NodeContext,
    (id, group): (PartitionId, &Group),
    from: NodeId,
    step: &meridian_replica::messages::control::GroupStep,
) -> Result<(), ProposeError> {
    let refused = |why: &str| ProposeError::Members(why.to_owned());
    let global = node.control.global_state();
    let region = region_of(&global, from).ok_or_else(|| refused("the sender is unknown"))?;
    let mut state = node.control.region_state();
    let mut is_admitted = true;
    if region != node.options.region {
        // The keeper may have confirmed that no other region is left.
        state =
            node.region_as_of_now().await.ok_or_else(|| refused("the catalog is not confirmed"))?;
        let strong = state.strong_of(id).filter(|_| group.spans_regions());
        is_admitted = strong.ok_or_else(|| refused(NOT_ADMITTED))?.admits(region);
    }
    let is_own = |member: &u64| region_of(&global, NodeId(*member)) == Some(region);
    let wanted = match step.change.clone() {
        GroupChange::AddLearner(_) if !is_admitted => return Err(refused(NOT_ADMITTED)),
        GroupChange::AddLearner(member) if is_own(&member) => {
            return group.add_learner(NodeId(member)).await;
        }
        GroupChange::RemoveLearner(member) if is_own(&member) || !group.spans_regions() => {
            return group.remove_learner(NodeId(member)).await;
        }
        GroupChange::ChangeVoters(voters, _) if voters.iter().all(is_own) => voters,
        _ => return Err(refused("the step concerns another region")),
    };
    let is_shared = state.strong_of(id).is_some_and(|strong| strong.phase == Phase::Shared);
    let keeper = state.strong_of(id).and_then(|strong| strong.phase.keeper());
    let table = state.partitions().get(&id).and_then(|record| state.table_by_id(record.table));
    let has_all_regions = table.and_then(|table| table.global.as_ref()).is_some_and(|shared| {
        shared.statuses().all(|(region, _)| global.nodes_of(region).next().is_some())
    });
    let merge = |before: &BTreeSet<NodeId>| {
        let wanted = wanted.iter().copied().map(NodeId).collect();
        if rt::is_planted(rt::Planted::StrongVotersReplaced) {
            return Ok(wanted);
        }
        let replaced = voters_near(node, from, before).ok_or("a voter is unknown")?;
        step.check_voters(&replaced)?;
        let mut after = &(before - &replaced) | &wanted;
        if !is_admitted && !after.is_subset(before) {
            return Err(NOT_ADMITTED.to_owned());
        }
        if is_shared && has_all_regions && before.len() == 1 && after.len() == 2 {
            // The loss of either of two voters' disks would stop the group.
            let third = ready_learner(node, group, |member| !after.contains(member));
            after.insert(third.ok_or("a third voter has not caught up yet")?);
        }
        // During a reversal, only the keeper may gain the majority.
        let favors_other = !is_admitted && majority(&global, &after) != keeper;
        let after =
            if is_shared || favors_other { balanced(node, group, before, after)? } else { after };
        check_quorum(node, &after).map(|()| after)
    };
    change_partition_voters(node, (id, group), merge).await
}

/// A learner that could be promoted now.
fn ready_learner(
    node: &NodeContext,
    group: &Group,
    is_wanted: impl Fn(&NodeId) -> bool,
) -> Option<NodeId> {
    let status = group.status();
    let is_ready = |member: &NodeId| can_vote(node, *member) && is_caught_up(&status, *member);
    status.learners.iter().copied().filter(is_ready).find(is_wanted)
}

/// Extends a change that would give a region the majority. A removal also trims that region, and a promotion also
/// promotes a caught-up learner of another one, so that two remaining regions shrink and grow together.
fn balanced(
    node: &NodeContext,
    group: &Group,
    before: &BTreeSet<NodeId>,
    mut after: BTreeSet<NodeId>,
) -> Result<BTreeSet<NodeId>, String> {
    let global = node.control.global_state();
    let is_removal = after.is_subset(before);
    while majority(&global, before).is_none()
        && let Some(region) = majority(&global, &after)
    {
        let is_there = |member: &NodeId| region_of(&global, *member) == Some(region);
        let refusal = || format!("{region} would have the majority of the voters");
        if is_removal {
            let spare =
                after.iter().copied().filter(|member| *member != node.id() && is_there(member));
            let spare = spare.min_by_key(|member| can_vote(node, *member)).ok_or_else(refusal)?;
            after.remove(&spare);
        } else {
            let partner =
                ready_learner(node, group, |member| !is_there(member) && !after.contains(member));
            after.insert(partner.ok_or_else(refusal)?);
        }
    }
    Ok(after)
}

/// Whether this region has all the voters that its planner can give it. It waits for a node that is down or
/// rejoining, because two working voters do not survive the loss of either disk.
pub async fn has_local_voters(node: &NodeContext, voters: &[NodeId]) -> bool {
    let (global, region) = (node.control.global_state(), node.control.region_state());
    let leaves = |state: NodeState| state == NodeState::Draining || state.is_removed();
    let (mut voting, mut usable) = (0, 0);
    for (id, known) in global.nodes_of(&node.options.region) {
        if leaves(known.state) || region.nodes().get(&id).is_some_and(|it| leaves(it.state)) {
            continue;
        }
        let votes = voters.contains(&id);
        voting += usize::from(votes && can_vote(node, id));
        usable += usize::from(
            votes || !node.answers(id) || is_short_of_space(node, id).await != Some(true),
        );
    }
    voting >= usable.min(VOTERS_PER_REGION)
}

/// Takes one step that no planner takes: completes a joint change, drops removed nodes, whose region may have no
/// planner left, or shrinks the group into the region that keeps the table.
pub(super) async fn maintain_members(
    node: &NodeContext,
    group: &Group,
    strong: &Strong,
) -> Result<(), ProposeError> {
    let (status, global) = (group.status(), node.control.global_state());
    if !status.members_settled {
        return Ok(());
    }
    if status.configs.len() > 1 {
        return group.leave_joint_change().await;
    }
    let own = node.options.region.as_str();
    let is_local = |member: &NodeId| region_of(&global, *member) == Some(own);
    let shrinks =
        strong.phase.keeper() == Some(own) && has_local_voters(node, &status.voters).await;
    let leaves = |member: &NodeId| {
        *member != node.id()
            && (shrinks && !is_local(member)
                || global.nodes().get(member).is_some_and(|it| it.state.is_removed()))
    };
    if let Some(learner) = status.learners.iter().find(|member| leaves(member)) {
        return group.remove_learner(*learner).await;
    }
    if !status.voters.iter().any(leaves) {
        return Ok(());
    }
    let remove = |before: &BTreeSet<NodeId>| {
        let mut after: BTreeSet<NodeId> =
            before.iter().copied().filter(|member| !leaves(member)).collect();
        if !shrinks {
            after = balanced(node, group, before, after)?;
        }
        check_quorum(node, &after)?;
        tracing::info!(group = %group.id(), ?after, "removing voters from a strong partition");
        Ok(after)
    };
    group.commit_voters(group.prepare_voters(remove)?).await
}
