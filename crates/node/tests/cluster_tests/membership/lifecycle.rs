//! Additions, drains and removals of nodes that are interrupted, cancelled or delayed.

use crate::cluster_tests::harness::fleet::Fleet;
use crate::cluster_tests::harness::testing::{
    answered, change, eventually, make_table, put, strong_get,
};
use meridian_admin::backend::AdminError;
use meridian_base::{GroupId, NodeId};
use meridian_control::NodeState;
use meridian_control::node::Intent;
use meridian_membership::bootstrap::record;
use meridian_node::admin::operations::cancel_operation;
use meridian_placement::planner::passes::global_voters;
use meridian_placement::planner::steps::step_here;
use meridian_replica::messages::control::{ControlResponse, GroupChange, GroupStep};
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// Waits until both control groups show a node in a state.
async fn await_state(fleet: &Fleet, id: u64, state: NodeState) {
    let control = &fleet.node(1).context.control;
    answered(async || {
        let in_region = control.region_state().nodes().get(&NodeId(id)).map(|it| it.state);
        let both = [in_region, control.global_state().nodes().get(&NodeId(id)).map(|it| it.state)];
        if both == [Some(state); 2] { Ok(()) } else { Err(both) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_without_a_spare_node_keeps_the_third_replica_until_it_is_removed() {
    let fleet = Fleet::bootstrap(&[1, 2, 3]).await;
    let node = fleet.node(1);
    let drained = NodeId(3);
    make_table(node).await;
    fleet.has_three_voters().await;
    assert!(
        answered(async || node.membership.node_drain(3).await).await.warnings[0]
            .contains("it keeps them")
    );
    await_state(&fleet, 3, NodeState::Draining).await;
    rt::sleep(Duration::from_secs(3)).await;
    fleet.has_three_voters().await;
    assert!(global_voters(&node.context).0.contains(&drained));

    let lifecycle = || node.context.control.region_state().nodes()[&drained].lifecycle();
    let stale = lifecycle();
    change(async || cancel_operation(node, "drain/3").await, || lifecycle() != stale).await;
    await_state(&fleet, 3, NodeState::Active).await;
    assert!(node.membership.set_intent(drained, stale, Intent::Removed).await.is_err());

    // All that a removal does before it is interrupted.
    answered(async || node.membership.set_intent(drained, lifecycle(), Intent::Removing).await)
        .await;
    await_state(&fleet, 3, NodeState::Removed { replaced_by: None }).await;
    answered(async || node.membership.node_remove(3, false).await).await;
    assert_eq!(node.membership.remaining_replicas_or_vote(drained), None);
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_registered_but_not_invited_gets_no_replica_and_joins_later() {
    let mut fleet = Fleet::bootstrap(&[1, 2]).await;
    fleet.start(3, &[1]).await;
    let register = record::upsert_command(NodeId(3), &fleet.node(3).context.bootstrap_node());
    fleet.stop_node(3).await;
    answered(async || fleet.node(1).context.control.global(&register).await).await.unwrap();
    eventually("the region knows it", async || {
        fleet.node(1).context.control.region_state().nodes().len() == 3
    })
    .await;
    make_table(fleet.node(1)).await;
    assert_eq!(fleet.node(1).membership.remaining_replicas_or_vote(NodeId(3)), None);
    fleet.start(3, &[1]).await;
    await_state(&fleet, 3, NodeState::Active).await;
    fleet.has_three_voters().await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delayed_change_of_voters_does_not_drop_a_newer_voter() {
    let fleet = Fleet::bootstrap(&[1, 2, 3]).await;
    make_table(fleet.node(1)).await;
    fleet.has_three_voters().await;
    let partition = GroupId::Partition(fleet.node(1).context.record("t").unwrap().partitions[0]);
    for group in [GroupId::Region, partition] {
        // Planned when the group grew from one voter to two.
        let change = GroupChange::ChangeVoters(vec![1, 2], false);
        let step = GroupStep { group: group.to_u64(), change, before: Some([1].into()) };
        for node in fleet.nodes.values() {
            let response = step_here(&node.context, NodeId(1), step.clone()).await;
            assert!(!matches!(response, Ok(ControlResponse::Done)), "{group}");
        }
    }
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_removes_itself_waits_until_it_has_no_vote() {
    let fleet = Fleet::bootstrap(&[1, 2, 3]).await;
    let removed = fleet.node(3);
    let id = NodeId(3);
    eventually("all vote", async || {
        global_voters(&removed.context) == ([1, 2, 3].map(NodeId).into(), true)
    })
    .await;
    let suspend = |is_suspended| {
        let nodes = fleet.nodes.values();
        nodes.for_each(|node| node.context.tasks.set_suspended("global planner", is_suspended));
    };
    suspend(true);
    let removal = async {
        answered(async || removed.membership.node_remove(3, true).await).await;
        assert!(fleet.nodes.values().any(|node| !global_voters(&node.context).0.contains(&id)));
    };
    let resumption = async {
        await_state(&fleet, 3, NodeState::Removed { replaced_by: None }).await;
        rt::sleep(Duration::from_secs(1)).await;
        suspend(false);
    };
    tokio::join!(removal, resumption);
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_node_is_not_removed_while_a_partition_needs_its_vote() {
    let mut fleet = Fleet::bootstrap(&[1, 2, 3]).await;
    let node = Arc::clone(fleet.node(1));
    eventually("all vote", async || {
        global_voters(&node.context) == ([1, 2, 3].map(NodeId).into(), true)
    })
    .await;
    fleet.has_three_voters().await;
    // Node 3 keeps its votes in the control groups, but gets no replica of the table.
    answered(async || node.membership.node_drain(3).await).await;
    await_state(&fleet, 3, NodeState::Draining).await;
    make_table(&node).await;
    put(&node, "k", "kept").await;
    fleet.stop_node(2).await;
    eventually("node 2 is silent", async || !node.context.is_alive(NodeId(2))).await;
    answered(async || match node.membership.node_remove(2, false).await {
        Err(AdminError::Refused(reason)) if reason.contains("table t has no majority") => Ok(()),
        other => Err(other),
    })
    .await;
    await_state(&fleet, 2, NodeState::Active).await;

    fleet.start(2, &[]).await;
    answered(async || node.membership.cancel_drain(NodeId(3)).await).await;
    fleet.has_three_voters().await;
    fleet.stop_node(2).await;
    eventually("node 2 is silent again", async || !node.context.is_alive(NodeId(2))).await;
    answered(async || node.membership.node_remove(2, false).await).await;
    assert_eq!(strong_get(&node, "t", "k").await.as_deref(), Some("kept"));
    fleet.stop().await;
}
