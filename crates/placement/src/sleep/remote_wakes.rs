//! Wakes the replicas on other nodes of a group that no request or Raft message would wake.

use bytes::Bytes;
use futures_util::future::join_all;
use meridian_base::{GroupId, NodeId};
use meridian_control::region::PartitionRecord;
use meridian_replica::context::NodeContext;
use meridian_replica::messages::control::{ControlRequest, encode};
use meridian_runtime as rt;
use meridian_transport::Kind;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Interval between scans for empty voters.
const INTERVAL: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Wakes every sleeping replica of these partitions.
pub(crate) async fn wake_everywhere(node: &NodeContext, partitions: &[&PartitionRecord]) {
    let mut asked: BTreeMap<NodeId, Vec<u64>> = BTreeMap::new();
    for partition in partitions {
        for holder in partition.replicas.nodes() {
            asked.entry(holder).or_default().push(GroupId::Partition(partition.id).to_u64());
        }
    }
    let asked = asked.into_iter().map(|(holder, groups)| async move {
        if holder == node.id() {
            groups.into_iter().for_each(|group| node.request_wake(group));
            return;
        }
        let message = Bytes::from(encode(&ControlRequest::Wake { groups }));
        // A node that is unreachable has nothing to wake.
        let _ = node.peers.call(holder, Kind::Control, message, REQUEST_TIMEOUT).await;
    });
    join_all(asked).await;
}

/// Wakes the groups in which this node is a voter with an empty replica. Such a replica cannot campaign, and the other
/// members sleep after a restart if they had purged their logs.
pub(super) async fn wake_groups_of_empty_voters(node: &NodeContext) -> ! {
    loop {
        rt::sleep(INTERVAL).await;
        let catalog = node.catalog();
        let empty = node.hosting.partitions().into_iter().filter(|one| !one.group.has_entries());
        let records =
            empty.filter_map(|one| catalog.partition(one.spec.partition).map(Arc::as_ref));
        let voting: Vec<_> = records.filter(|it| it.replicas.voters.contains(&node.id())).collect();
        wake_everywhere(node, &voting).await;
    }
}
