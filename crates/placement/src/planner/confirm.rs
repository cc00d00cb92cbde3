//! Confirms a partition's voters with a majority before the planner records them.
//!
//! A deposed leader, for example one that has just restarted, still reports the membership that it knew. Recording
//! that would make the current voters delete their replicas.
//!
//! Tested by `cluster_tests/membership/repair.rs` of `meridian-node`.

use crate::strong::members::voters_in_region_of;
use bytes::Bytes;
use meridian_base::{GroupId, NodeId, PartitionId};
use meridian_control::region::{Command, Replicas};
use meridian_replica::context::NodeContext;
use meridian_replica::messages::control::{ControlRequest, ControlResponse, decode, encode};
use meridian_runtime as rt;
use meridian_transport::Kind;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(3);
const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Whether the planner may propose a command that it derived from the reports of these leaders.
pub async fn is_current(
    node: &NodeContext,
    command: &Command,
    leaders: &BTreeMap<GroupId, NodeId>,
) -> bool {
    let Command::PartitionReplicas { partition, replicas, .. } = command else { return true };
    let Some(leader) = leaders.get(&GroupId::Partition(*partition)) else { return false };
    confirms_voters(node, *leader, *partition, replicas).await
}

/// Whether `leader` has a quorum now, and the partition has these voters in this region.
pub async fn confirms_voters(
    node: &NodeContext,
    leader: NodeId,
    partition: PartitionId,
    replicas: &Replicas,
) -> bool {
    let group = GroupId::Partition(partition);
    let voters = replicas.voters.iter().map(|voter| voter.0).collect();
    if leader == node.id() {
        return rt::timeout(TIMEOUT, has_voters(node, leader, group, &voters))
            .await
            .unwrap_or(false);
    }

    let request = ControlRequest::ConfirmVoters { group: group.to_u64(), voters };
    let response =
        node.peers.call(leader, Kind::Control, Bytes::from(encode(&request)), TIMEOUT).await;
    matches!(response.map(|bytes| decode(&bytes)), Ok(Ok(ControlResponse::Done)))
}

/// Whether a majority confirms that this node leads a group, and these are its committed voters. For a strong
/// partition, they are the voters in the region of `requester`.
pub async fn has_voters(
    node: &NodeContext,
    requester: NodeId,
    group: GroupId,
    voters: &BTreeSet<u64>,
) -> bool {
    let GroupId::Partition(id) = group else { return false };
    // A replica that slept must be elected again first.
    let deadline = rt::now()
        + node.hosting.sleeping_partition(id).map_or(Duration::ZERO, |_| ELECTION_TIMEOUT);
    let Some(hosted) = node.hosting.wake(id).await else { return false };
    let group = &hosted.group;
    while group.read_barrier().await.is_err() {
        if rt::now() >= deadline {
            return false;
        }
        rt::sleep(POLL_INTERVAL).await;
    }
    let status = group.status();
    let all = BTreeSet::from_iter(status.voters.iter().copied());
    let known =
        if group.spans_regions() { voters_in_region_of(node, requester, &all) } else { Some(all) };
    let Some(known) = known else { return false };
    let known: BTreeSet<u64> = known.iter().map(|voter| voter.0).collect();
    status.is_membership_applied && status.configs.len() == 1 && known == *voters
}
