//! Operations on regions whose command or executor stops.

use super::handover::deliver_deletion;
use super::housekeeping::{Deletion, encoded_key, receive_deletions, stranded_keys};
use super::region_members::{await_takeover, empty_node};
use crate::cluster_tests::harness::testing::{
    Cluster, answered, definition, eventually, get, pause_replication,
};
use meridian_admin::backend::AdminError;
use meridian_admin::types::{OperationState, RegionState};
use meridian_api::backend::Backend;
use meridian_base::{GroupId, PartitionId};
use meridian_control::global::RegionStatus;
use meridian_control::global::operations::{Failback, Kind, Selection, Work};
use meridian_node::Node;
use meridian_node::admin::inspect::status;
use meridian_node::admin::operations::cancel_operation;
use meridian_node::admin::operations::list_operations;
use meridian_replication::failover::stranded::FAILBACK_PROPAGATION_MS_MAX;
use std::sync::Arc;

const REGION: &str = "region-1";

/// Runs a command until its operation is recorded, and then drops it as a crash would.
async fn interrupt<T>(
    node: &Node,
    kind: Kind,
    command: impl AsyncFnMut() -> Result<T, AdminError>,
) {
    let mut states = node.context.control.watch_global();
    tokio::select! {
        biased;
        _ = states.wait_for(|state| state.running_operation(REGION, kind).is_some()) => {}
        _ = answered(command) => panic!("the operation was not recorded"),
    }
}

async fn await_state(node: &Node, id: &str, state: OperationState) {
    answered(async || {
        let listed = list_operations(node).await.operations;
        if listed.iter().any(|it| it.id == id && it.state == state) { Ok(()) } else { Err(listed) }
    })
    .await;
}

fn record(node: &Node) -> (RegionStatus, u64) {
    let known = node.context.control.global_state().regions()[REGION].clone();
    (known.status, known.epoch)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_evacuation_outlives_its_executor_and_is_reported_again() {
    let mut cluster = Cluster::start(3).await;
    cluster.make_table().await;
    cluster.add_replica(2).await;
    let executor = cluster.nodes.pop().unwrap();
    let node = cluster.node(2);
    interrupt(&executor, Kind::Evacuate, async || {
        executor.replication.evacuate(REGION, None, false, false).await
    })
    .await;
    executor.stop().await;
    await_state(node, "evacuate/region-1", OperationState::Completed).await;
    let again =
        answered(async || node.replication.evacuate(REGION, None, false, false).await).await;
    assert_eq!((again.state, again.epoch), (RegionState::Evacuated, 3));
    assert!(matches!(
        cancel_operation(node, "evacuate/region-1").await,
        Err(AdminError::Refused(_))
    ));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_failback_completes_and_keeps_its_stranded_writes() {
    let cluster = Cluster::global_table(2).await;
    let node = cluster.node(2);
    cluster.node(1).faults.set_network_faults(&[pause_replication(1)]);
    cluster.put(1, "k", "stranded").await;
    // Exceeds the tolerance for clocks, within which the next failback would list the write in any case.
    meridian_runtime::sleep(std::time::Duration::from_millis(1100)).await;
    answered(async || node.regions.region_fail(REGION, None, true).await).await;
    cluster.node(1).faults.set_network_faults(&[]);
    let failback = async || node.replication.fail_back(REGION, false).await;
    interrupt(node, Kind::Failback, failback).await;
    await_state(node, "failback/region-1", OperationState::Completed).await;

    let again = answered(failback).await;
    assert_eq!(
        (again.unchanged, again.stranded.len(), record(node)),
        (true, 1, (RegionStatus::Active, 4))
    );

    // Without a fence, a node that has not seen the end of the failback yet records a returned write as late.
    let restored_ms = || node.context.control.global_state().regions()[REGION].restored_ms.unwrap();
    let has_propagated = || node.now_ms() > restored_ms() + FAILBACK_PROPAGATION_MS_MAX;
    eventually("the clock has advanced", async || node.now_ms() > restored_ms()).await;
    deliver_deletion([cluster.node(1), node], "t", 0, true).await;
    let was_delayed = has_propagated();
    let repeated = answered(failback).await;
    assert!(was_delayed || repeated.unchanged && repeated.stranded == again.stranded);

    // A write that arrives late afterwards is stranded.
    eventually("every region knows of the failback", async || has_propagated()).await;
    deliver_deletion([cluster.node(1), node], "t", 0, true).await;
    let next = answered(failback).await;
    assert!(next.epoch > repeated.epoch && next.stranded.contains(&again.stranded[0]));

    // A router without `follow_routers` leaves the region.
    node.context.notices.add_abandoned([(REGION.into(), restored_ms())].into());
    assert_eq!(answered(failback).await.epoch, next.epoch + 1);
    assert!(answered(failback).await.unchanged);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_is_not_stranded_while_the_receiver_awaits_the_outcome_of_a_failback() {
    let cluster = Cluster::global_table(2).await;
    let node = cluster.node(2);
    answered(async || node.regions.region_fail(REGION, None, true).await).await;
    // This execution never completes the failback, which looks the same to a receiver as an outdated global state.
    let execution = node.replication.start_execution();
    let work = Failback { force: false, stranded_since_ms: 0, away_since_ms: None };
    let begin = node.replication.begin_command(&execution, REGION, Work::Failback(work));
    eventually("the failback is running", async || {
        let _ = node.context.control.global(&begin).await;
        node.context.control.global_state().running_operation(REGION, Kind::Failback).is_some()
    })
    .await;
    let is_stranded = async |key: &str| {
        let deletion = Deletion::recent(key, node.now_ms());
        receive_deletions(&cluster, PartitionId(9_000), &[deletion]).await;
        stranded_keys(node).contains(&encoded_key(key))
    };
    assert!(is_stranded("before the fence").await);

    // An attempt fails if the region cancels the handover before the write arrives.
    eventually("a write after the fence is not stranded", async || {
        let epoch = node.context.control.global_state().regions()[REGION].handover.epoch;
        let fence =
            meridian_control::region::Command::FenceHandover { region: REGION.into(), epoch };
        let key = format!("returned {}", node.now_ms());
        node.context.propose_to_region(&fence).await.is_ok() && !is_stranded(&key).await
    })
    .await;
    drop(execution);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_failback_leaves_the_region_recovering() {
    let cluster = Cluster::global_table(2).await;
    let node = cluster.node(2);
    answered(async || node.regions.region_fail(REGION, None, true).await).await;
    // The executor does not know of the pause, and waits.
    cluster.node(1).faults.set_network_faults(&[pause_replication(1)]);
    cluster.put(1, "k", "stranded").await;
    interrupt(node, Kind::Failback, async || node.replication.fail_back(REGION, false).await).await;
    answered(async || cancel_operation(node, "failback/region-1").await).await;
    await_state(node, "failback/region-1", OperationState::Cancelled).await;
    assert_eq!(record(node), (RegionStatus::Recovering, 4));
    cluster.node(1).faults.set_network_faults(&[]);
    assert_eq!(
        answered(async || node.replication.fail_back(REGION, false).await).await.stranded.len(),
        1
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_rebuild_restores_exactly_the_former_tables() {
    let mut cluster = Cluster::global_table(3).await;
    let node = Arc::clone(cluster.node(2));
    cluster.put(2, "k", "kept").await;
    let _ = node.create_table("regional", definition(), Vec::new()).await;
    cluster.nodes.remove(0).stop().await;
    answered(async || node.regions.region_fail(REGION, None, true).await).await;
    let new = empty_node(11, REGION, &node).await;
    let rebuild = async || node.regions.region_add_and_fill(REGION, true, Selection::Former).await;
    interrupt(&node, Kind::Add, rebuild).await;
    await_state(&node, "rebuild/region-1", OperationState::Completed).await;
    await_takeover(&new).await;
    assert_eq!(get(&new, "k").await.as_deref(), Some("kept"));
    assert_eq!(new.table_names(None, 9), ["t"]);
    assert!(node.context.control.global_state().has_completed_rebuild(REGION));
    assert_eq!(answered(rebuild).await.tables.unwrap(), ["t"]);

    let misspelled = || Selection::Named(vec!["none".into()]);
    answered(async || node.regions.region_add_and_fill(REGION, true, misspelled()).await).await;
    await_state(&node, "rebuild/region-1", OperationState::Failed).await;
    assert!(!node.context.control.global_state().has_completed_rebuild(REGION));
    assert_eq!(
        status(&node).await.incomplete_regions[0].progress,
        "no other region has a table none"
    );
    cluster.nodes.push(new);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_addition_during_a_rebuild_keeps_the_former_tables() {
    let mut cluster = Cluster::global_table(3).await;
    let node = Arc::clone(cluster.node(2));
    cluster.nodes.remove(0).stop().await;
    answered(async || node.regions.region_fail(REGION, None, true).await).await;
    let new = empty_node(11, REGION, &node).await;
    let rebuild = async || node.regions.region_add_and_fill(REGION, true, Selection::Former).await;
    interrupt(&node, Kind::Add, rebuild).await;
    answered(async || {
        node.regions.region_add_and_fill(REGION, false, Selection::Named(Vec::new())).await
    })
    .await;
    eventually("it has ended", async || {
        node.context.control.global_state().running_operation(REGION, Kind::Add).is_none()
    })
    .await;
    assert_eq!(new.table_names(None, 9), ["t"]);
    cluster.nodes.push(new);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_additions_of_a_region_choose_one_founder() {
    let mut cluster = Cluster::start(3).await;
    let new = [
        empty_node(11, "new", cluster.node(1)).await,
        empty_node(12, "new", cluster.node(2)).await,
    ];
    let has_caller =
        |region, id| cluster.node(region).membership.callers.lock().unwrap().contains_key(&id);
    eventually("both have called", async || has_caller(1, 11) && has_caller(2, 12)).await;
    let add = async |region| {
        answered(async || cluster.node(region).regions.region_add("new", false).await).await
    };
    tokio::join!(add(1), add(2));
    assert_eq!(
        new.iter()
            .filter(|it| it.context.identity_file.bootstrap_record().unwrap().founds_region)
            .count(),
        1
    );
    let voters = |node: &Arc<Node>| {
        node.context.hosting.group(GroupId::Region).map(|it| it.status().voters.len())
    };
    eventually("they form one group", async || new.iter().all(|it| voters(it) == Some(2))).await;
    cluster.nodes.extend(new);
    cluster.stop().await;
}
