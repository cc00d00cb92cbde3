//! Proves that a Kinesis destination has received the changes that precede the request to disable it.
//!
//! The lag in the status is no proof, because it omits the partitions whose replicas do not respond, and a replica that
//! is behind does not know the newest changes.
//!
//! # Invariants
//!
//! - Every partition that may have undelivered changes must report, from a replica that has all committed changes.
//!
//! Tested by `cluster_tests/delivery/kinesis.rs` of `meridian-node`, and by the simulation's property `kinesis`.

use super::progress::{request_progress, subscription_progress};
use super::subscription::Subscription;
use futures_util::future::join_all;
use meridian_base::{NodeId, PartitionId, TableId, boxed};
use meridian_control::region::TableRecord;
use meridian_partition::{Consumer, Subscriber};
use meridian_replica::context::NodeContext;
use meridian_replica::messages::control::{ControlRequest, DeliveryProgress};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_runtime as rt;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a replica may take to confirm that it is current.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
const CALL_TIMEOUT: Duration = Duration::from_secs(6);

/// Whether every partition confirms that its oldest undelivered change is younger than `age_max`.
pub(super) async fn is_drained(
    node: &NodeContext,
    table: TableId,
    destination: u64,
    age_max: Duration,
) -> bool {
    let state = node.control.region_state();
    let members = state.nodes().iter().filter(|(_, it)| !it.state.is_removed());
    let rows = join_all(members.map(|(id, _)| fetch(node, *id, table, destination))).await.concat();
    let drained = rows.iter().filter(|row| Duration::from_millis(row.lag_ms) < age_max);
    let drained = BTreeSet::from_iter(drained.map(|row| PartitionId(row.partition)));
    // A split may have finished meanwhile, and its children must report too.
    let state = node.control.region_state();
    let Some(table) = state.table_by_id(table) else { return false };
    // The backlog of a swapped table ends with a proof of its own, and disabling would discard it.
    let mut owed = state.backlogs().values().filter_map(|it| it.kinesis.as_ref());
    source_partitions(table).all(|id| drained.contains(&id)) && owed.all(|it| it.id != destination)
}

/// The partitions whose changes this region may still have to deliver.
fn source_partitions(table: &TableRecord) -> impl Iterator<Item = PartitionId> {
    let retired = table.retired_partitions().filter(|id| table.splits[id].drained.is_none());
    table.partitions.iter().copied().chain(retired)
}

async fn fetch(
    node: &NodeContext,
    other: NodeId,
    table: TableId,
    destination: u64,
) -> Vec<DeliveryProgress> {
    if other == node.id() {
        return current_progress(node, table, destination).await;
    }
    let request = ControlRequest::KinesisProgress { table: table.0, destination };
    request_progress(node, other, &request, CALL_TIMEOUT).await
}

/// The progress of a destination according to those replicas of this node that have all committed changes. It wakes
/// the table's replicas, because a sleeping one may have missed that its group has woken.
#[boxed]
pub async fn current_progress(
    node: &NodeContext,
    table: TableId,
    destination: u64,
) -> Vec<DeliveryProgress> {
    let global = node.control.global_state();
    let state = node.control.region_state();
    let Some(table) = state.table_by_id(table) else { return Vec::new() };
    let subscriptions = Subscription::of_table(&global, &state, table);
    let subscriber = Subscriber::Kinesis(destination);
    let Some(subscription) = subscriptions.iter().find(|it| it.key.subscriber == subscriber) else {
        return Vec::new();
    };
    let is_asleep = |id: &PartitionId| node.hosting.sleeping_partition(*id).is_some();
    for id in source_partitions(table).filter(is_asleep) {
        node.hosting.request_wake(id, true);
    }
    let mut replicas = Vec::new();
    for id in source_partitions(table) {
        let Some(hosted) = node.hosting.wake(id).await else { continue };
        // All partitions must report in one round, so the first must stay awake until the last has a leader.
        hosted.record_request();
        replicas.push(hosted);
    }
    let rows = replicas.iter().map(|hosted| replica_progress(node, hosted, table, subscription));
    join_all(rows).await.into_iter().flatten().collect()
}

/// `None` unless the replica has all committed changes.
async fn replica_progress(
    node: &NodeContext,
    hosted: &HostedPartition,
    table: &TableRecord,
    subscription: &Subscription,
) -> Option<DeliveryProgress> {
    let partition = hosted.spec.partition;
    let is_retired = !table.partitions.contains(&partition);
    if !is_retired {
        rt::timeout(CONFIRM_TIMEOUT, hosted.barrier.pass()).await.ok()?.ok()?;
    }
    let (header, marks) = hosted.replica.state();
    // The change log of a retired partition ends with its seal. Any other sealed partition has children that this
    // node's catalog does not list yet.
    if marks.seal.is_some() != is_retired {
        return None;
    }
    if !marks.cursors.contains_key(&Consumer::Stream) {
        return Some(DeliveryProgress { partition: partition.0, ..DeliveryProgress::default() });
    }
    subscription_progress(node, hosted, subscription, &marks, header.position)
}
