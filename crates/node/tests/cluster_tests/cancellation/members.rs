//! The phases of operations on nodes, on regions and on the replicas of a global table.

use super::stage::Stage;
use super::{assert_no_return, await_state, cancel, listed, running};
use crate::cluster_tests::harness::testing::{
    Cluster, answered, change, eventually, pause_replication,
};
use crate::cluster_tests::regions::region_members::empty_node;
use meridian_admin::types::OperationState;
use meridian_api::backend::{Backend, ReplicaChange};
use meridian_base::NodeId;
use meridian_control::NodeAddresses;
use meridian_control::global::operations::Selection;
use meridian_control::global::{self, RegionStatus};
use meridian_control::node::Intent;
use meridian_control::region::Command;
use meridian_node::Node;
use meridian_node::admin::operations::{Kind, cancel_operation};
use meridian_partition::Consumer;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The region on which the operations act. The first one stays out of them, and receives the cancellations.
const SUBJECT: &str = "region-2";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodePhase {
    Joining,
    Draining,
    Removing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegionPhase {
    Evacuating,
    Recovering,
    Filling,
    Removed,
    ReplicaRequested,
    ReplicaBackfilling,
    ReplicaDraining,
}

pub async fn check_node(stage: &Stage, kind: Kind, phase: NodePhase) {
    let node = stage.node();
    stage.suspend("planner").await;
    stage.suspend("node lifecycles").await;
    let id = NodeId(if phase == NodePhase::Joining { 4 } else { 3 });
    let lifecycle = || node.context.control.region_state().nodes()[&id].lifecycle();
    // The address of a node that never responds.
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    if phase == NodePhase::Joining {
        let peer = silent.local_addr().unwrap().to_string();
        let addresses = NodeAddresses { peer, client: String::new(), admin: String::new() };
        let add =
            Command::AddNode { node: id, zone: "z".to_owned(), addresses, at_ms: node.now_ms() };
        answered(async || node.context.control.region(&add).await).await.unwrap();
    } else {
        let intent = if phase == NodePhase::Draining { Intent::Draining } else { Intent::Removing };
        answered(async || node.membership.set_intent(id, lifecycle(), intent).await).await;
    }
    let operation = stage.cancel(kind).await;
    await_state(node, &operation, OperationState::Cancelled).await;
    let expected = if phase == NodePhase::Joining { Intent::Removed } else { Intent::Active };
    assert_eq!(lifecycle().intent, expected);
}

/// Adds a replica of table `t` without waiting for it.
pub async fn request_replica(node: &Node, region: &str) {
    let create = vec![ReplicaChange::Create(region.to_owned())];
    let is_added = || {
        node.context
            .control
            .global_state()
            .tables()
            .get("t")
            .is_some_and(|it| it.status_in(region).is_some())
    };
    change(async || node.update_replicas("t", create.clone()).await, is_added).await;
}

/// Waits until the subject has no replica, and the first region keeps no changes for one.
pub async fn assert_no_replica(cluster: &Cluster) {
    eventually("the table is regional", async || {
        let is_regional = cluster.node(1).table("t").unwrap().global.is_none();
        let hosted = cluster.node(1).context.hosting.partitions();
        let retains = hosted.iter().any(|it| {
            it.replica
                .marks()
                .cursors
                .keys()
                .any(|it| matches!(it, Consumer::Region(_) | Consumer::Copy(_)))
        });
        is_regional && !retains && cluster.node(2).table("t").is_none()
    })
    .await;
}

pub async fn check_region(kind: Kind, phase: RegionPhase) {
    use RegionPhase::*;
    let mut cluster = Cluster::start(3).await;
    cluster.make_table().await;
    cluster.put(1, "k", "kept").await;
    match phase {
        Evacuating | Recovering => status_change(&cluster, kind).await,
        Filling => filling(&mut cluster, kind).await,
        Removed => removed(&mut cluster).await,
        ReplicaRequested | ReplicaBackfilling => new_replica(&cluster, phase).await,
        ReplicaDraining => leaving_replica(&cluster).await,
    }
    cluster.shows(1, "k", "kept").await;
    cluster.stop().await;
}

async fn status_change(cluster: &Cluster, kind: Kind) {
    let node = cluster.node(1);
    let subject = cluster.node(2);
    cluster.add_replica(2).await;
    if kind == Kind::Failback {
        answered(async || node.regions.region_fail(SUBJECT, None, true).await).await;
    }
    // The executor does not know of the pause, and waits for this write.
    subject.faults.set_network_faults(&[pause_replication(2)]);
    cluster.put(2, "late", "x").await;
    let command = async || match kind {
        Kind::Failback => node.replication.fail_back(SUBJECT, false).await.map(drop),
        _ => node
            .replication
            .evacuate(SUBJECT, Some("region-1".to_owned()), false, false)
            .await
            .map(drop),
    };
    let has_begun = AtomicBool::new(false);
    let executor = async {
        eventually("it has begun", async || {
            has_begun.load(Ordering::Relaxed) || command().await.is_ok()
        })
        .await;
        std::future::pending().await
    };
    let operator = async {
        running(node, kind).await;
        has_begun.store(true, Ordering::Relaxed);
        cancel(&cluster.nodes, super::GLOBAL, kind).await
    };
    let id: String = tokio::select! {
        biased;
        id = operator => id,
        never = executor => never,
    };
    await_state(node, &id, OperationState::Cancelled).await;
    subject.faults.set_network_faults(&[]);
    let expected =
        if kind == Kind::Failback { RegionStatus::Recovering } else { RegionStatus::Active };
    assert_eq!(node.context.control.global_state().regions()[SUBJECT].status, expected);
    cluster.shows(1, "late", "x").await;
}

async fn filling(cluster: &mut Cluster, kind: Kind) {
    let node = Arc::clone(cluster.node(1));
    let is_rebuild = kind == Kind::RebuildRegion;
    let region = if is_rebuild { SUBJECT } else { "region-4" };
    if is_rebuild {
        cluster.nodes.remove(1).stop().await;
        answered(async || node.regions.region_fail(region, None, true).await).await;
    }
    cluster.nodes.push(empty_node(11, region, &node).await);
    node.faults.set_network_faults(&[pause_replication(1)]);
    answered(async || node.regions.region_add_and_fill(region, is_rebuild, Selection::All).await)
        .await;
    listed(&node, |it| it.id.starts_with(kind.verb()) && it.cancellable).await;
    let id = cancel(&cluster.nodes, super::GLOBAL, kind).await;
    await_state(&node, &id, OperationState::Cancelled).await;
    node.faults.set_network_faults(&[]);
}

/// A removal is one log entry, so it has no phase in which it runs.
async fn removed(cluster: &mut Cluster) {
    let node = Arc::clone(cluster.node(1));
    cluster.nodes.remove(1).stop().await;
    answered(async || node.regions.region_fail(SUBJECT, None, true).await).await;
    answered(async || node.regions.region_remove(SUBJECT, true).await).await;
    let id = format!("{}/{SUBJECT}", Kind::RemoveRegion.verb());
    assert!(!await_state(&node, &id, OperationState::Completed).await.cancellable);
    let refusal = cancel_operation(&node, &id).await.unwrap_err().to_string();
    assert!(refusal.contains("cannot be cancelled"), "{refusal}");
}

async fn new_replica(cluster: &Cluster, phase: RegionPhase) {
    let node = cluster.node(1);
    let subject = cluster.node(2);
    let is_early = phase == RegionPhase::ReplicaRequested;
    subject.context.tasks.set_suspended("global tables", is_early);
    subject.faults.set_network_faults(&[pause_replication(2)]);
    request_replica(node, SUBJECT).await;
    if !is_early {
        eventually("it exists", async || {
            subject.context.catalog().table("t").is_some_and(|it| it.serves())
        })
        .await;
    }
    let id = cancel(&cluster.nodes, super::GLOBAL, Kind::AddReplica).await;
    subject.context.tasks.set_suspended("global tables", false);
    subject.faults.set_network_faults(&[]);
    await_state(node, &id, OperationState::Cancelled).await;
    assert_no_replica(cluster).await;
}

async fn leaving_replica(cluster: &Cluster) {
    let node = cluster.node(1);
    let subject = cluster.node(2);
    cluster.add_replica(2).await;
    subject.context.tasks.set_suspended("global tables", true);
    let remove = global::Command::RemoveReplica {
        name: "t".to_owned(),
        region: SUBJECT.to_owned(),
        at_ms: node.now_ms(),
    };
    answered(async || {
        node.context
            .change_globally(
                &node.context.control.global_state().if_table_unchanged("t", remove.clone()),
            )
            .await
    })
    .await;
    assert_no_return(&cluster.nodes, super::GLOBAL, Kind::RemoveReplica).await;
    subject.context.tasks.set_suspended("global tables", false);
    assert_no_replica(cluster).await;
}
