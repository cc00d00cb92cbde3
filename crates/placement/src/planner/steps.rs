//! Changes the members or the leader of a group that this node leads, at the request of a planner.

use crate::planner::promotion::change_partition_voters;
use crate::strong::members::change_region_members;
use meridian_base::{GroupId, NodeId, boxed};
use meridian_raft::ProposeError;
use meridian_replica::context::NodeContext;
use meridian_replica::messages::control::{ControlAnswer, GroupChange, GroupStep};
use meridian_runtime as rt;

pub fn step_answer(done: Result<(), ProposeError>) -> Result<ControlAnswer, String> {
    match done {
        Ok(()) => Ok(ControlAnswer::Done),
        Err(ProposeError::NotLeader { hint }) => {
            Ok(ControlAnswer::NotLeader { hint: hint.map(|n| n.0) })
        }
        Err(ProposeError::Unknown) => Ok(ControlAnswer::Unknown),
        Err(ProposeError::Members(why)) => Err(why),
    }
}

/// Carries out a change of a group that this node leads.
#[boxed]
pub async fn step_here(
    node: &NodeContext,
    from: NodeId,
    step: GroupStep,
) -> Result<ControlAnswer, String> {
    rt::intercept(rt::Point::Step(&step)).await;
    let group = node.hosting.wake_group(GroupId::from_u64(step.group)).await;
    let group = group.ok_or("no such group on this node")?;
    // A leader that has removed itself leads for another moment, in which openraft must get no further change.
    let status = group.status();
    let is_member = status.voters.contains(&node.id()) || status.learners.contains(&node.id());
    if !is_member && !matches!(step.change, GroupChange::Transfer(_)) {
        return Ok(ControlAnswer::NotLeader { hint: None });
    }
    if let GroupId::Partition(id) = group.id()
        && id.is_cluster_wide()
        && !matches!(step.change, GroupChange::Transfer(_))
    {
        return step_answer(change_region_members(node, (id, &group), from, &step).await);
    }
    let done = match step.change.clone() {
        GroupChange::AddLearner(id) => group.add_learner(NodeId(id)).await,
        GroupChange::ChangeVoters(voters, retain) => {
            let voters = voters.into_iter().map(NodeId).collect();
            match group.id() {
                GroupId::Partition(id) => {
                    let update = |before: &_| step.check_voters(before).map(|()| voters);
                    change_partition_voters(node, (id, &group), update).await
                }
                GroupId::Region | GroupId::Global(_) => {
                    group
                        .change_voters_if(&|before| step.check_voters(before), &voters, retain)
                        .await
                }
            }
        }
        GroupChange::RemoveLearner(id) => group.remove_learner(NodeId(id)).await,
        GroupChange::Transfer(to) => {
            if group.leading().is_none() {
                return Ok(ControlAnswer::NotLeader { hint: group.leader().map(|n| n.0) });
            }
            return group.hand_over(NodeId(to)).await.map(|()| ControlAnswer::Done);
        }
    };
    step_answer(done)
}
