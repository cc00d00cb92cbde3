//! Confirms a partition's voters with a majority before the planner records them.
//!
//! A deposed leader, for example one that has just restarted, still reports the membership that it knew. Recording
//! that would make the current voters delete their replicas.
//!
//! Tested by `cluster_tests/membership/repair.rs`.

use crate::node::Node;
use bytes::Bytes;
use meridian_base::{GroupId, NodeId};
use meridian_control::region::Command;
use meridian_raft::rt;
use meridian_replica::messages::control::{ControlAnswer, ControlRequest, decode, encode};
use meridian_transport::{FEATURE_LEVELS, Kind};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(3);

/// Whether the planner may propose a command that it derived from the reports of these leaders.
pub async fn is_current(
    node: &Node,
    command: &Command,
    leaders: &BTreeMap<GroupId, NodeId>,
) -> bool {
    let Command::PartitionReplicas { partition, replicas, .. } = command else { return true };
    let group = GroupId::Partition(*partition);
    let Some(leader) = leaders.get(&group).copied() else { return false };
    let voters = replicas.voters.iter().map(|voter| voter.0).collect();
    if leader == node.id() {
        return rt::timeout(TIMEOUT, node.has_voters(group, &voters)).await.unwrap_or(false);
    }
    // A node of an earlier release cannot confirm it.
    if node.peers.protocol(leader).is_some_and(|protocol| protocol < FEATURE_LEVELS) {
        return true;
    }
    let request = ControlRequest::ConfirmVoters { group: group.to_u64(), voters };
    let answer =
        node.peers.call(leader, Kind::Control, Bytes::from(encode(&request)), TIMEOUT).await;
    matches!(answer.map(|bytes| decode(&bytes)), Ok(Ok(ControlAnswer::Done)))
}

impl Node {
    /// Whether a majority confirms that this node leads a group, and these are its committed voters.
    pub(crate) async fn has_voters(&self, group: GroupId, voters: &BTreeSet<u64>) -> bool {
        let Some(group) = self.hosting.wake_group(group).await else { return false };
        if group.read_barrier().await.is_err() {
            return false;
        }
        let status = group.status();
        let known: BTreeSet<u64> = status.voters.iter().map(|voter| voter.0).collect();
        status.members_settled && status.configs.len() == 1 && known == *voters
    }
}
