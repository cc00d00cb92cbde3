//! Monitors whether this node's replicas keep up, and whether its region still lists it as a
//! member.
//!
//! Tested by `cluster_tests/recovery/readiness.rs` and `cluster_tests/membership/commands.rs`.

use super::eviction;
use super::readiness::ReadinessMonitor;
use futures_util::future::{join, join_all};
use meridian_base::{GroupId, NodeId, PartitionId, RegionId};
use meridian_control::global::RegionStatus;
use meridian_control::region::RegionState;
use meridian_partition::Consumer;
use meridian_replica::context::NodeContext;
use meridian_replica::health::disk_space::DiskFault;
use meridian_replica::health::failing_tasks;
use meridian_replica::health::observe::{self, Scope};
use meridian_replica::messages::control::{ControlResponse, Observation};
use meridian_replica::messages::regions::{RegionsRequest, RegionsResponse};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_runtime as rt;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Polling interval.
const INTERVAL: Duration = Duration::from_secs(2);
/// Polling interval until the node has caught up after its start.
const STARTUP_INTERVAL: Duration = Duration::from_millis(100);

/// Runs until the node stops.
pub async fn watch(node: Arc<NodeContext>) {
    // The loops are separate, so that an unreachable region does not delay this node's readiness.
    join(watch_region(&node), watch_remote_disks(&node)).await;
}

/// Polls the remote voters of strong partitions for low disk space. Every replica retains the streams of all regions,
/// so all replicas must trim to free one disk.
async fn watch_remote_disks(node: &NodeContext) {
    loop {
        rt::sleep(INTERVAL).await;
        let state = node.control.region_state();
        let remote: BTreeSet<NodeId> = node
            .hosting
            .partitions()
            .into_iter()
            .filter(|partition| {
                partition.strong.is_some() && partition.cursor(Consumer::Stream).is_some()
            })
            .flat_map(|partition| partition.group.status().voters)
            .filter(|id| !state.nodes().contains_key(id))
            .collect();
        let short = join_all(remote.into_iter().map(|id| async move {
            is_short_of_disk(&observe::request_report(node, id, &Scope::Some(Vec::new())).await?)
                .then_some(id)
        }));
        node.disk_space.note_short_remote_nodes(short.await.into_iter().flatten().collect());
    }
}

/// A node whose data directory is lost does not count, because trimming streams early would not help it.
fn is_short_of_disk(response: &ControlResponse) -> bool {
    let ControlResponse::Observed { short_of_room, wrong_clock, disk_fault, .. } = response else {
        return false;
    };
    *short_of_room && !*wrong_clock && *disk_fault != Some(DiskFault::Lost)
}

async fn watch_region(node: &NodeContext) {
    let mut readiness = ReadinessMonitor::default();
    loop {
        if node.hosting.group(GroupId::Region).is_some() {
            check_health(node).await;
            readiness.update(node).await;
        }
        let interval =
            if node.replica_health.has_caught_up() { INTERVAL } else { STARTUP_INTERVAL };
        rt::sleep(interval).await;
    }
}

/// Updates the gauges of this node's replicas and tasks, its region's tables and the lost regions.
fn update_gauges(node: &NodeContext, state: &RegionState) {
    let hosted = node.hosting.partitions();
    let count = |predicate: fn(&HostedPartition) -> bool| {
        hosted.iter().filter(|partition| predicate(partition)).count() as f64
    };
    let sleeping = node.hosting.sleeping_partitions();
    let led_asleep =
        sleeping.iter().filter(|partition| partition.status.leader_term.is_some()).count() as f64;
    metrics::gauge!("meridian_partitions").set((hosted.len() + sleeping.len()) as f64);
    metrics::gauge!("meridian_partitions_asleep").set(sleeping.len() as f64);
    metrics::gauge!("meridian_partitions_led")
        .set(led_asleep + count(|partition| partition.group.leader_term().is_some()));
    // A replica reports its last leader until a new one is elected, so the leader must also be reachable.
    let has_leader =
        |partition: &HostedPartition| partition.group.leader().is_some_and(|id| node.is_alive(id));
    let cannot_wake =
        sleeping.iter().filter(|partition| !node.is_majority_alive(&partition.status.voters));
    let is_loading = |partition: &HostedPartition| {
        let known = state
            .table_by_id(partition.spec.table)
            .zip(state.partitions().get(&partition.spec.partition));
        known.is_some_and(|(table, record)| table.is_loading(record))
    };
    let without_leader =
        (hosted.iter().filter(|partition| !has_leader(partition) && !is_loading(partition)).count()
            + cannot_wake.count()) as f64;
    metrics::gauge!("meridian_partitions_without_leader").set(without_leader);
    metrics::gauge!("meridian_replicas_behind")
        .set(node.replica_health.lagging_replica_count() as f64);
    let open =
        hosted.iter().filter_map(|partition| node.hosting.contents(partition.spec.partition));
    let bytes = open
        .map(|partition| partition.bytes())
        .chain(sleeping.iter().map(|partition| partition.contents.bytes()));
    metrics::gauge!("meridian_replica_bytes").set(bytes.sum::<u64>() as f64);
    let learners = state.partitions().values().flat_map(|record| &record.replicas.learners);
    let incoming = learners.filter(|learner| learner.node == node.id());
    metrics::gauge!("meridian_replicas_incoming").set(incoming.count() as f64);
    let tasks = failing_tasks::find(node);
    metrics::gauge!("meridian_tasks_failing").set(tasks.failures.len() as f64);
    metrics::gauge!("meridian_partitions_unarchived").set(f64::from(tasks.unarchived_partitions));
    let tables = state.tables().values().filter(|table| table.is_visible());
    metrics::gauge!("meridian_tables").set(tables.count() as f64);
    for (name, region) in node.control.global_state().regions() {
        let is_lost = region.status == RegionStatus::Lost;
        metrics::gauge!("meridian_region_lost", "region" => name.clone())
            .set(f64::from(u8::from(is_lost)));
    }
}

/// Whether a node of another region has reported that this node was removed. If the whole region was removed, none of
/// its own nodes can report that.
///
/// A report is stored, and stands until this node has a newer global state. A global group that replaces another can
/// discard a removal, and its revisions are higher.
async fn is_removal_reported_remotely(node: &NodeContext) -> bool {
    let is_current = |revision: &u64| *revision >= node.control.global_state().revision();
    let mut removal = node.identity_file.removal_revision().filter(is_current);
    if removal.is_none() {
        match ask_other_region(node).await {
            Some(RegionsResponse::RemovedAt { revision }) => {
                removal = Some(revision).filter(is_current);
            }
            // This response does not tell how current its state is, so it is not stored.
            Some(RegionsResponse::Removed(true)) => return true,
            Some(_) | None => {}
        }
    }
    node.identity_file.set_removal_revision(removal);
    removal.is_some()
}

/// Asks a connected node of another region whether this node was removed.
async fn ask_other_region(node: &NodeContext) -> Option<RegionsResponse> {
    let global = node.control.global_state();
    let (other, _) = global.nodes().iter().find(|(id, known)| {
        known.region != node.options.region && node.peers.link(**id).connected
    })?;
    let region = node.control.region_state().region().map(RegionId::to_u32);
    let request = RegionsRequest::WasRemoved { node: node.id().0, region, wants_revision: true };
    node.call_regions(*other, &request).await.ok()
}

async fn check_health(node: &NodeContext) {
    let state = node.control.region_state();
    // Sleeping groups need no check, because all of their members are up to date.
    let responses = observe::request_region_reports(node, &Scope::SharedWith(node.id())).await;
    let short = responses.iter().filter(|(_, response)| is_short_of_disk(response));
    node.disk_space.note_short_nodes(short.map(|(id, _)| *id).collect());
    let observations = responses.into_iter().filter_map(|(_, response)| match response {
        ControlResponse::Observed { groups, .. } => Some(groups),
        _ => None,
    });
    // A problem between regions must not make a node unready.
    let is_regional = |it: &Observation| !state.is_strong(PartitionId(it.group));
    // A replica that is still loading its items serves no requests, so it must not make the node unready either.
    let is_loading = |it: &Observation| {
        let id = PartitionId(it.group);
        let record = state.partitions().get(&id).filter(|_| !node.log.has_group(it.group));
        record.is_some_and(|record| {
            state.table_by_id(record.table).is_some_and(|table| table.has_loading_voters(record))
        })
    };
    let observations =
        Vec::from_iter(observations.flatten().filter(|it| is_regional(it) && !is_loading(it)));
    node.replica_health.record_leader_reports(
        |group| node.hosting.applied(group),
        node.id().0,
        &observations,
        rt::now(),
    );
    update_gauges(node, &state);
    let global = node.control.global_state();
    let regional_record = state.nodes().get(&node.id());
    let global_record = global.nodes().get(&node.id());
    let is_unlisted = node.replica_health.is_unlisted();
    let is_removal_recorded = regional_record.is_some_and(|known| known.state.is_removed())
        || global_record.is_some_and(|known| known.state.is_removed());
    if is_removal_recorded {
        eviction::resign_after_removal(node);
    }
    let removed = is_removal_recorded
        || (regional_record.is_some() && is_unlisted)
        || is_removal_reported_remotely(node).await;
    if node.replica_health.note_removed(removed) {
        tracing::warn!(removed, "this node's membership of its region changed");
    }
}
