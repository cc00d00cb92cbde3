//! Monitors whether this node's replicas keep up, and whether its region still lists it as a
//! member.
//!
//! Tested by `cluster_tests/recovery/readiness.rs` and `cluster_tests/membership/commands.rs`.

use super::eviction;
use super::readiness::ReadinessMonitor;
use futures_util::future::{join, join_all};
use meridian_base::{GroupId, NodeId, PartitionId};
use meridian_control::global::RegionStatus;
use meridian_control::region::RegionState;
use meridian_partition::Consumer;
use meridian_replica::context::NodeContext;
use meridian_replica::health::observe::{self, Scope};
use meridian_replica::messages::control::{ControlAnswer, Observation};
use meridian_replica::messages::regions::{RegionsAnswer, RegionsRequest};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_runtime as rt;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Polling interval.
const INTERVAL: Duration = Duration::from_secs(2);
/// The same until the node has caught up after its start.
const BUSY_INTERVAL: Duration = Duration::from_millis(100);

/// Runs until the node stops.
pub async fn watch(node: Arc<NodeContext>) {
    // Separate loops, so that a silent region does not delay this node's readiness.
    join(watch_region(&node), watch_remote_disks(&node)).await;
}

/// Every replica of a strong partition retains the streams of all regions, so all of them must trim to free a disk.
async fn watch_remote_disks(node: &NodeContext) {
    loop {
        rt::sleep(INTERVAL).await;
        let state = node.control.region_state();
        let remote: BTreeSet<NodeId> = node
            .hosting
            .partitions()
            .into_iter()
            .filter(|one| one.strong.is_some() && one.cursor(Consumer::Stream).is_some())
            .flat_map(|one| one.group.status().voters)
            .filter(|id| !state.nodes().contains_key(id))
            .collect();
        let short = join_all(remote.into_iter().map(|id| async move {
            is_short_of_disk(&observe::ask(node, id, &Scope::Some(Vec::new())).await?).then_some(id)
        }));
        node.disk_space.note_short_remote_nodes(short.await.into_iter().flatten().collect());
    }
}

fn is_short_of_disk(answer: &ControlAnswer) -> bool {
    matches!(answer, ControlAnswer::Observed { short_of_room: true, wrong_clock: false, .. })
}

async fn watch_region(node: &NodeContext) {
    let mut readiness = ReadinessMonitor::default();
    loop {
        if node.hosting.group(GroupId::Region).is_some() {
            check_health(node).await;
            readiness.update(node).await;
        }
        let interval = if node.replica_health.has_caught_up() { INTERVAL } else { BUSY_INTERVAL };
        rt::sleep(interval).await;
    }
}

/// What this node holds, and what of it needs somebody.
fn show(node: &NodeContext, state: &RegionState) {
    let hosted = node.hosting.partitions();
    let count =
        |is: fn(&HostedPartition) -> bool| hosted.iter().filter(|one| is(one)).count() as f64;
    let sleeping = node.hosting.sleeping_partitions();
    let led_asleep = sleeping.iter().filter(|one| one.status.leading.is_some()).count() as f64;
    metrics::gauge!("meridian_partitions").set((hosted.len() + sleeping.len()) as f64);
    metrics::gauge!("meridian_partitions_asleep").set(sleeping.len() as f64);
    metrics::gauge!("meridian_partitions_led")
        .set(led_asleep + count(|one| one.group.leading().is_some()));
    // A replica names its last leader until there is another.
    let is_led = |one: &HostedPartition| one.group.leader().is_some_and(|id| node.answers(id));
    let cannot_wake = sleeping.iter().filter(|one| !node.majority_answers(&one.status.voters));
    let is_loading = |one: &HostedPartition| {
        let known =
            state.table_by_id(one.spec.table).zip(state.partitions().get(&one.spec.partition));
        known.is_some_and(|(table, record)| table.is_loading(record))
    };
    let without_leader = (hosted.iter().filter(|one| !is_led(one) && !is_loading(one)).count()
        + cannot_wake.count()) as f64;
    metrics::gauge!("meridian_partitions_without_leader").set(without_leader);
    metrics::gauge!("meridian_replicas_behind").set(node.replica_health.late() as f64);
    let open = hosted.iter().filter_map(|one| node.hosting.contents(one.spec.partition));
    let bytes = open.map(|one| one.bytes()).chain(sleeping.iter().map(|one| one.contents.bytes()));
    metrics::gauge!("meridian_replica_bytes").set(bytes.sum::<u64>() as f64);
    let learners = state.partitions().values().flat_map(|record| &record.replicas.learners);
    let incoming = learners.filter(|learner| learner.node == node.id());
    metrics::gauge!("meridian_replicas_incoming").set(incoming.count() as f64);
    let tables = state.tables().values().filter(|table| table.is_visible());
    metrics::gauge!("meridian_tables").set(tables.count() as f64);
    for (name, region) in node.control.global_state().regions() {
        let is_lost = region.status == RegionStatus::Lost;
        metrics::gauge!("meridian_region_lost", "region" => name.clone())
            .set(f64::from(u8::from(is_lost)));
    }
}

/// Whether a node of another region says that this one was removed: where the whole region was, none of its own does.
async fn is_removed_elsewhere(node: &NodeContext) -> bool {
    let global = node.control.global_state();
    let mut others = global.nodes().iter().filter(|(id, known)| {
        known.region != node.options.region && node.peers.link(**id).connected
    });
    let Some((other, _)) = others.next() else { return false };
    let asked = node.call_regions(*other, &RegionsRequest::WasRemoved { node: node.id().0 }).await;
    matches!(asked, Ok(RegionsAnswer::Removed(true)))
}

async fn check_health(node: &NodeContext) {
    let state = node.control.region_state();
    // A group that sleeps has nothing that a member lacks.
    let answers = observe::ask_region(node, &Scope::SharedWith(node.id())).await;
    let short = answers.iter().filter(|(_, answer)| is_short_of_disk(answer));
    node.disk_space.note_short_nodes(short.map(|(id, _)| *id).collect());
    let said = answers.into_iter().filter_map(|(_, answer)| match answer {
        ControlAnswer::Observed { groups, .. } => Some(groups),
        _ => None,
    });
    // Trouble between regions must not take a node out of service.
    let is_regional = |it: &Observation| !state.is_strong(PartitionId(it.group));
    // Neither must a replica that is still loading its items, which serves nothing.
    let is_loading = |it: &Observation| {
        let id = PartitionId(it.group);
        let record = state.partitions().get(&id).filter(|_| !node.log.knows(it.group));
        record.is_some_and(|record| {
            state.table_by_id(record.table).is_some_and(|table| table.has_loading_voters(record))
        })
    };
    let said = Vec::from_iter(said.flatten().filter(|it| is_regional(it) && !is_loading(it)));
    node.replica_health.note(|group| node.hosting.applied(group), node.id().0, &said, rt::now());
    show(node, &state);
    let global = node.control.global_state();
    let (here, there) = (state.nodes().get(&node.id()), global.nodes().get(&node.id()));
    let is_left_out = node.replica_health.is_left_out();
    let is_recorded = here.is_some_and(|known| known.state.is_removed())
        || there.is_some_and(|known| known.state.is_removed());
    if is_recorded {
        eviction::resign_after_removal(node);
    }
    let removed =
        is_recorded || (here.is_some() && is_left_out) || is_removed_elsewhere(node).await;
    if node.replica_health.note_removed(removed) {
        tracing::warn!(removed, "this node's membership of its region changed");
    }
}
