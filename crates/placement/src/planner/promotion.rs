//! Promotes the learners of a partition, unless a planner withdraws them.
//!
//! A node deletes a replica that has left the partition's record, so a withdrawn learner must never become a voter. The
//! record and the membership are in different Raft groups, and the steps of a planner can arrive arbitrarily late.
//! Each side therefore invalidates the other's compare-and-set before it attempts its own:
//!
//! - A promotion reads the membership, advances the record's epoch, and changes the voters if the membership is unchanged.
//! - A withdrawal reads the epoch, removes the learner from the group, and changes the record if the epoch is unchanged.
//!
//! Tested by `cluster_tests/membership/repair.rs` of `meridian-node`.

use crate::errors::MemberError;
use bytes::Bytes;
use meridian_base::{NodeId, PartitionId};
use meridian_control::region::Command;
use meridian_raft::{Group, ProposeError, VoterChange};
use meridian_replica::context::NodeContext;
use meridian_replica::messages::control::{ControlRequest, ControlResponse, decode, encode};
use meridian_transport::Kind;
use std::collections::BTreeSet;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(3);

/// Changes the voters of a partition that this node leads to those that `update` derives from the current ones.
pub(crate) async fn change_partition_voters(
    node: &NodeContext,
    id: PartitionId,
    group: &Group,
    update: impl FnOnce(&BTreeSet<NodeId>) -> Result<BTreeSet<NodeId>, MemberError>,
) -> Result<(), ProposeError> {
    // `maintain_members` completes the joint changes of a strong partition.
    if !group.spans_regions() && group.status().configs.len() > 1 {
        return group.leave_joint_change().await;
    }
    let change =
        group.prepare_voters(|before| update(before).map_err(|error| error.to_string()))?;
    confirm_learners(node, id, &change).await.map_err(refusal)?;
    group.commit_voters(change).await
}

pub(crate) fn refusal(error: MemberError) -> ProposeError {
    ProposeError::Members(error.to_string())
}

async fn confirm_learners(
    node: &NodeContext,
    id: PartitionId,
    change: &VoterChange,
) -> Result<(), MemberError> {
    for learner in change.promoted() {
        if !id.is_cluster_wide() || node.control.region_state().nodes().contains_key(&learner) {
            confirm_learner(node, id, learner).await?;
            continue;
        }
        let request = Bytes::from(encode(&ControlRequest::ConfirmLearner { partition: id.0 }));
        let response = node.peers.call(learner, Kind::Control, request, TIMEOUT).await?;
        if !matches!(decode(&response), Ok(ControlResponse::Done)) {
            return Err(MemberError::UnconfirmedLearner(learner));
        }
    }
    Ok(())
}

/// Advances the epoch of this region's record of a partition, provided that the record lists the learner.
pub async fn confirm_learner(
    node: &NodeContext,
    partition: PartitionId,
    learner: NodeId,
) -> Result<(), MemberError> {
    let state = node.control.region_state();
    let record = state.partitions().get(&partition);
    let record = record
        .filter(|record| record.replicas.learners.iter().any(|it| it.node == learner))
        .ok_or(MemberError::UnrecordedLearner(learner))?;
    let expected_epoch = record.epoch;
    let replicas = record.replicas.clone();
    let command = Command::PartitionReplicas { partition, expected_epoch, replicas };
    let result = node
        .control
        .region(&command)
        .await
        .map_err(|error| MemberError::AdvanceEpoch(error.to_string()))?;
    result.map(drop).map_err(|refusal| MemberError::AdvanceEpoch(refusal.to_string()))
}
