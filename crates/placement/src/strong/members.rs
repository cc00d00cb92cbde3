//! Changes the members of a group that spans regions, at the request of a region's planner or on the leader's
//! initiative.
//!
//! # Invariants
//!
//! - A planner asks only for members in its own region. The leader merges its request with the current voters.
//! - No such change gives a region the majority, unless one had it before or the conversion is being undone. While
//!   three regions have voters, the same holds for half of the voters.
//! - A region that is leaving the group can remove members, but not add any.
//! - While all three regions have nodes, a group with a single voter gains two more voters in one change. A region keeps
//!   its majority until both others have a voter, so that the group survives the loss of either. A leader that is the
//!   second region's only voter cannot ensure this when a node is lost (see `region_that_may_lose_its_voter`).

use crate::errors::MemberError;
use crate::planner::promotion::change_partition_voters;
use crate::planner::promotion::refusal;
use meridian_base::{NodeId, PartitionId, TableId};
use meridian_control::global::GlobalState;
use meridian_control::node::NodeState;
use meridian_control::strong::{
    Phase, Strong, VOTERS_PER_REGION, majority_region, overweight_region,
};
use meridian_raft::{Group, ProposeError};
use meridian_replica::context::NodeContext;
use meridian_replica::health::leaderships::reports_unfit_to_lead;
use meridian_replica::messages::control::GroupChange;
use meridian_replica::partitions::strong::is_caught_up;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};

pub fn region_of(global: &GlobalState, member: NodeId) -> Option<&str> {
    Some(&global.nodes().get(&member)?.region)
}

/// The number of voters in each region.
pub fn voter_counts_by_region<'g>(
    global: &'g GlobalState,
    voters: &BTreeSet<NodeId>,
) -> BTreeMap<&'g str, usize> {
    let mut counts = BTreeMap::new();
    for region in voters.iter().filter_map(|voter| region_of(global, *voter)) {
        *counts.entry(region).or_default() += 1;
    }
    counts
}

fn region_with_majority<'g>(global: &'g GlobalState, voters: &BTreeSet<NodeId>) -> Option<&'g str> {
    majority_region(&voter_counts_by_region(global, voters)).copied()
}

/// Whether a change makes a group that depended on one region depend on two.
fn begins_tie(global: &GlobalState, before: &BTreeSet<NodeId>, after: &BTreeSet<NodeId>) -> bool {
    region_with_majority(global, before).is_some()
        && region_with_majority(global, after).is_none()
        && voter_counts_by_region(global, after).len() == 2
}

/// Whether a member can take part in a quorum. A node that has lost its log responds, but opens no group.
fn can_vote(node: &NodeContext, member: NodeId) -> bool {
    let global = node.control.global_state();
    let region = node.control.region_state();
    node.is_alive(member)
        && global.nodes().get(&member).is_none_or(|it| it.state.is_member())
        && region.nodes().get(&member).is_none_or(|it| it.state.is_member())
}

/// Fails unless a majority of `voters` can vote. A change to other voters could be neither completed nor undone.
pub fn check_quorum(node: &NodeContext, voters: &BTreeSet<NodeId>) -> Result<(), MemberError> {
    let has_quorum =
        voters.iter().filter(|member| can_vote(node, **member)).count() * 2 > voters.len();
    if !has_quorum {
        return Err(MemberError::NoQuorum);
    }
    Ok(())
}

/// The voters in the same region as `member`, or `None` if the region of any of these nodes is not known yet.
pub(crate) fn voters_in_region_of(
    node: &NodeContext,
    member: NodeId,
    voters: &BTreeSet<NodeId>,
) -> Option<BTreeSet<NodeId>> {
    let global = node.control.global_state();
    let region = region_of(&global, member)?;
    let same_region =
        voters.iter().copied().filter(|voter| region_of(&global, *voter) == Some(region));
    voters.iter().all(|voter| region_of(&global, *voter).is_some()).then(|| same_region.collect())
}

/// Executes a step of the planner on node `from`, for a partition with a cluster-wide id.
pub(crate) async fn change_region_members(
    node: &NodeContext,
    id: PartitionId,
    group: &Group,
    from: NodeId,
    step: &meridian_replica::messages::control::GroupStep,
) -> Result<(), ProposeError> {
    let global = node.control.global_state();
    let region = region_of(&global, from).ok_or_else(|| refusal(MemberError::UnknownSender))?;
    let mut state = node.control.region_state();
    let mut is_admitted = true;
    if region != node.options.region {
        // The region that keeps the table may already have confirmed that the group has no members in other regions.
        state = node
            .confirmed_region_state()
            .await
            .ok_or_else(|| refusal(MemberError::UnconfirmedCatalog))?;
        let strong = state.strong_of(id).filter(|_| group.spans_regions());
        is_admitted = strong.ok_or_else(|| refusal(MemberError::RegionNotAdmitted))?.admits(region);
    }
    let is_own = |member: &u64| region_of(&global, NodeId(*member)) == Some(region);
    let wanted = match step.change.clone() {
        GroupChange::AddLearner(_) if !is_admitted => {
            return Err(refusal(MemberError::RegionNotAdmitted));
        }
        GroupChange::AddLearner(member) if is_own(&member) => {
            return group.add_learner(NodeId(member)).await;
        }
        GroupChange::RemoveLearner(member) if is_own(&member) || !group.spans_regions() => {
            return group.remove_learner(NodeId(member)).await;
        }
        GroupChange::ChangeVoters(voters, _) if voters.iter().all(is_own) => voters,
        _ => return Err(refusal(MemberError::OtherRegion)),
    };
    let is_shared = state.strong_of(id).is_some_and(|strong| strong.phase == Phase::Shared);
    let keeper = state.strong_of(id).and_then(|strong| strong.phase.keeper());
    let table = state.partitions().get(&id).and_then(|record| state.table_by_id(record.table));
    let shared = table.and_then(|table| table.global.as_ref());
    let has_all_regions = shared.is_some_and(|shared| global.has_all_regions(shared));
    let merge = |before: &BTreeSet<NodeId>| {
        let wanted = wanted.iter().copied().map(NodeId).collect();
        rt::planted!(StrongVotersReplaced, return Ok(wanted));
        let replaced = voters_in_region_of(node, from, before).ok_or(MemberError::UnknownVoter)?;
        step.check_voters(&replaced).map_err(|error| MemberError::StaleStep(error.to_string()))?;
        let mut after = &(before - &replaced) | &wanted;
        if !is_admitted && !after.is_subset(before) {
            return Err(MemberError::RegionNotAdmitted);
        }
        if is_shared && has_all_regions && before.len() == 1 && after.len() == 2 {
            // The loss of either of two voters' disks would stop the group.
            let third = ready_learner(node, group, |member| !after.contains(member));
            after.insert(third.ok_or(MemberError::NoThirdVoter)?);
        }
        if is_shared && has_all_regions {
            let leaving = before - &after;
            // A node that cannot vote may be waiting for its removal in order to rejoin.
            let is_repair = leaving.iter().any(|member| !can_vote(node, *member));
            if is_repair || leaving.iter().any(|member| !takes_replicas(&global, *member)) {
                break_new_tie(node, &global, before, &mut after);
            }
            if !is_repair && begins_tie(&global, before, &after) {
                return Err(MemberError::NoThirdVoter);
            }
        }
        // During a reversal, only the region that keeps the table may gain the majority.
        let favors_other = !is_admitted && region_with_majority(&global, &after) != keeper;
        let after = if is_shared || favors_other {
            balance_voters(node, group, before, after, keeper)?
        } else {
            after
        };
        check_quorum(node, &after).map(|()| after)
    };
    change_partition_voters(node, id, group, merge).await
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

fn takes_replicas(global: &GlobalState, member: NodeId) -> bool {
    global.nodes().get(&member).is_some_and(|it| it.state.takes_replicas())
}

/// The voter of the selected regions that is needed least. It is never the leader.
fn spare_voter(
    node: &NodeContext,
    global: &GlobalState,
    voters: &BTreeSet<NodeId>,
    is_selected: impl Fn(&str) -> bool,
) -> Option<NodeId> {
    let followers = voters.iter().copied().filter(|member| *member != node.id());
    followers
        .filter(|member| region_of(global, *member).is_some_and(&is_selected))
        .min_by_key(|member| (can_vote(node, *member), takes_replicas(global, *member)))
}

/// Extends a removal that cannot wait for the third region. If it would cost a region its majority, the second region
/// gives up a voter too.
fn break_new_tie(
    node: &NodeContext,
    global: &GlobalState,
    before: &BTreeSet<NodeId>,
    after: &mut BTreeSet<NodeId>,
) {
    let largest = region_with_majority(global, before);
    if begins_tie(global, before, after)
        && let Some(spare) = spare_voter(node, global, after, |region| Some(region) != largest)
    {
        after.remove(&spare);
    }
}

/// The region whose only voter [`break_new_tie`] may have to remove. That voter should not lead, unless the region with
/// the majority is out of service.
pub(super) fn region_that_may_lose_its_voter<'g>(
    global: &'g GlobalState,
    group: &Group,
    table: TableId,
) -> Option<&'g str> {
    let voters = BTreeSet::from_iter(group.status().voters.iter().copied());
    let counts = voter_counts_by_region(global, &voters);
    let largest = *majority_region(&counts).filter(|_| counts.len() == 2)?;
    let shared = global.strong_table(table)?.snapshot();
    let awaits_third = shared.strong.as_ref().is_some_and(|it| it.phase == Phase::Shared)
        && global.has_all_regions(&shared);
    if !awaits_third || !global.regions().get(largest)?.status.is_active() {
        return None;
    }
    counts.into_iter().find(|(_, count)| *count == 1).map(|(region, _)| region)
}

/// Extends a change that would give a region too many voters. A removal also removes a voter of that region, and a
/// promotion also promotes a caught-up learner of another region, so that the regions shrink and grow together.
fn balance_voters(
    node: &NodeContext,
    group: &Group,
    before: &BTreeSet<NodeId>,
    mut after: BTreeSet<NodeId>,
    keeper: Option<&str>,
) -> Result<BTreeSet<NodeId>, MemberError> {
    let global = node.control.global_state();
    let is_removal = after.is_subset(before);
    let counts = voter_counts_by_region(&global, before);
    while let Some(region) =
        overweight_region(&counts, &voter_counts_by_region(&global, &after), keeper)
    {
        let is_in_region = |member: &NodeId| region_of(&global, *member) == Some(region);
        let unbalanced = || MemberError::RegionMajority { region: region.to_owned() };
        if is_removal {
            let spare = spare_voter(node, &global, &after, |other| other == region);
            after.remove(&spare.ok_or_else(unbalanced)?);
        } else {
            let partner = ready_learner(node, group, |member| {
                !is_in_region(member) && !after.contains(member)
            });
            after.insert(partner.ok_or_else(unbalanced)?);
        }
    }
    Ok(after)
}

/// Whether this region has all the voters that its planner can add. A node that is down or rejoining counts as a
/// missing voter, because two working voters do not survive the loss of either disk.
pub async fn has_local_voters(node: &NodeContext, voters: &[NodeId]) -> bool {
    let global = node.control.global_state();
    let region = node.control.region_state();
    let leaves = |state: NodeState| state == NodeState::Draining || state.is_removed();
    let mut voting = 0;
    let mut usable = 0;
    for (id, known) in global.nodes_of(&node.options.region) {
        if leaves(known.state) || region.nodes().get(&id).is_some_and(|it| leaves(it.state)) {
            continue;
        }
        let votes = voters.contains(&id);
        voting += usize::from(votes && can_vote(node, id));
        usable += usize::from(
            votes || !node.is_alive(id) || reports_unfit_to_lead(node, id).await != Some(true),
        );
    }
    voting >= usable.min(VOTERS_PER_REGION)
}

/// Takes one step that no planner takes: completes a joint change, drops removed nodes, whose region may have no
/// planner left, or shrinks the group into the region that keeps the table.
pub(super) async fn maintain_members(
    node: &NodeContext,
    group: &Group,
    table: TableId,
    strong: &Strong,
) -> Result<(), ProposeError> {
    let status = group.status();
    let global = node.control.global_state();
    if !status.is_membership_applied {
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
    let has_all_regions =
        global.strong_table(table).is_some_and(|it| global.has_all_regions(&it.snapshot()));
    let remove = |before: &BTreeSet<NodeId>| {
        let mut after: BTreeSet<NodeId> =
            before.iter().copied().filter(|member| !leaves(member)).collect();
        if strong.phase == Phase::Shared && has_all_regions {
            break_new_tie(node, &global, before, &mut after);
        }
        if !shrinks {
            after = balance_voters(node, group, before, after, strong.phase.keeper())?;
        }
        check_quorum(node, &after)?;
        tracing::info!(group = %group.id(), ?after, "removing voters from a strong partition");
        Ok(after)
    };
    let change = group
        .prepare_voters(|before| remove(before).map_err(|error: MemberError| error.to_string()))?;
    group.commit_voters(change).await
}
