//! Records a partition's floor before a learner is recorded, so that the new replica knows the floor when it is opened.
//! The module `floor` of `meridian_raft` defines the floor and explains why the replica needs it.
//!
//! Tested by `cluster_tests/membership/repair.rs` of `meridian-node`.

use bytes::Bytes;
use meridian_base::{GroupId, NodeId};
use meridian_control::region::Command;
use meridian_replica::context::NodeContext;
use meridian_replica::messages::control::{ControlRequest, ControlResponse, decode, encode};
use meridian_transport::Kind;
use std::collections::BTreeMap;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(3);

/// Whether the command may be proposed now. A majority must have just confirmed the partition's leader.
pub async fn record_floor_before(
    node: &NodeContext,
    command: &Command,
    leaders: &BTreeMap<GroupId, NodeId>,
) -> bool {
    let Command::PartitionReplicas { partition, replicas, .. } = command else { return true };
    if replicas.learners.is_empty() {
        return true;
    }
    let group = GroupId::Partition(*partition);
    let Some(leader) = leaders.get(&group) else { return false };
    let Some(floor) = ask(node, *leader, group).await else { return false };
    let command = Command::PartitionFloor { partition: *partition, floor };
    matches!(node.control.region(&command).await, Ok(Ok(_)))
}

async fn ask(node: &NodeContext, leader: NodeId, group: GroupId) -> Option<(u64, u64)> {
    if leader == node.id() {
        return last_applied(node, group);
    }
    let request = Bytes::from(encode(&ControlRequest::LastApplied { group: group.to_u64() }));
    let response = node.peers.call(leader, Kind::Control, request, TIMEOUT).await.ok()?;
    let Ok(ControlResponse::LastApplied(entry)) = decode(&response) else { return None };
    entry
}

/// The term and index of the last applied entry. `None` unless this node leads the group in that term, because its
/// engine may be behind after a restart.
pub fn last_applied(node: &NodeContext, group: GroupId) -> Option<(u64, u64)> {
    let group = node.hosting.group(group)?;
    group.last_applied().filter(|(term, _)| group.status().leader_term == Some(*term))
}
