//! A successful retry replaces the outcome of an operation that was ended early.

use super::members::{assert_no_replica, request_replica};
use super::stage::Stage;
use super::tables::{self, TablePhase, request_index};
use super::{await_state, running};
use crate::cluster_tests::harness::testing::{Cluster, answered, eventually, pause_replication};
use meridian_admin::types::OperationState;
use meridian_node::Node;
use meridian_node::admin::operations::{Kind, cancel_operation, list_operations};
use std::time::Duration;

async fn await_unlisted(node: &Node, kind: Kind) {
    eventually("the earlier outcome is not listed", async || {
        list_operations(node).await.operations.iter().all(|it| !it.id.starts_with(kind.verb()))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_index_that_is_added_again_is_not_listed_as_cancelled() {
    let stage = Stage::start(Duration::from_secs(3600)).await;
    tables::check(&stage, Kind::AddIndex, TablePhase::IndexAllocating).await;
    request_index(stage.node()).await;
    await_unlisted(stage.node(), Kind::AddIndex).await;
    stage.fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_is_added_again_is_not_listed_as_cancelled() {
    let cluster = Cluster::start_with(3, |_| ()).await;
    let source = cluster.node(1);
    let other = cluster.node(2);
    cluster.make_table().await;
    cluster.put(1, "k", "x").await;
    for node in [source, other] {
        node.faults.set_network_faults(&[pause_replication(1)]);
    }
    request_replica(source, "region-2").await;
    let id = running(source, Kind::AddReplica).await.id;
    answered(async || cancel_operation(source, &id).await).await;
    await_state(source, &id, OperationState::Cancelled).await;
    for node in [source, other] {
        node.faults.set_network_faults(&[]);
    }
    assert_no_replica(&cluster).await;
    request_replica(source, "region-2").await;
    await_unlisted(source, Kind::AddReplica).await;
    cluster.stop().await;
}
