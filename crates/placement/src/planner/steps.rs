//! Changes the members or the leader of a group that this node leads, at the request of a planner.

use crate::errors::MemberError;
use crate::planner::promotion::change_partition_voters;
use crate::splits::procedure::is_in_split;
use crate::strong::members::change_region_members;
use meridian_base::{GroupId, NodeId, boxed};
use meridian_raft::ProposeError;
use meridian_replica::context::NodeContext;
use meridian_replica::messages::control::{ControlResponse, GroupChange, GroupStep};
use meridian_runtime as rt;

pub fn step_response(done: Result<(), ProposeError>) -> Result<ControlResponse, String> {
    match done {
        Ok(()) => Ok(ControlResponse::Done),
        Err(ProposeError::NotLeader { hint }) => {
            Ok(ControlResponse::NotLeader { hint: hint.map(|n| n.0) })
        }
        Err(ProposeError::Unknown) => Ok(ControlResponse::Unknown),
        Err(ProposeError::Members(reason)) => Err(reason),
    }
}

/// Changes the members or the leader of a group that this node leads.
#[boxed]
pub async fn step_here(
    node: &NodeContext,
    from: NodeId,
    step: GroupStep,
) -> Result<ControlResponse, String> {
    rt::intercept(rt::Point::Step(&step)).await;
    let group = node.hosting.wake_group(GroupId::from_u64(step.group)).await;
    let group = group.ok_or("no such group on this node")?;
    // A leader that has removed itself continues to lead briefly, and openraft must receive no further change
    // meanwhile.
    let status = group.status();
    let is_member = status.voters.contains(&node.id()) || status.learners.contains(&node.id());
    if !is_member && !matches!(step.change, GroupChange::Transfer(_)) {
        return Ok(ControlResponse::NotLeader { hint: None });
    }
    if let GroupId::Partition(id) = group.id()
        && id.is_cluster_wide()
        && !matches!(step.change, GroupChange::Transfer(_))
    {
        if is_in_split(node, id) {
            return Err(MemberError::InSplit.to_string());
        }
        return step_response(change_region_members(node, id, &group, from, &step).await);
    }
    let done = match step.change.clone() {
        GroupChange::AddLearner(id) => group.add_learner(NodeId(id)).await,
        GroupChange::ChangeVoters(voters, retain) => {
            let voters = voters.into_iter().map(NodeId).collect();
            match group.id() {
                GroupId::Partition(id) => {
                    let update = |before: &_| {
                        step.check_voters(before)
                            .map_err(|error| MemberError::StaleStep(error.to_string()))?;
                        Ok(voters)
                    };
                    change_partition_voters(node, id, &group, update).await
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
            if group.leader_term().is_none() {
                return Ok(ControlResponse::NotLeader { hint: group.leader().map(|n| n.0) });
            }
            return group
                .hand_over(NodeId(to))
                .await
                .map(|()| ControlResponse::Done)
                .map_err(|e| e.to_string());
        }
    };
    step_response(done)
}
