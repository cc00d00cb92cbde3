//! The feature level of new and of upgraded clusters.

use crate::cluster_tests::harness::testing::{Cluster, eventually};
use bytes::Bytes;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_base::{GroupId, NodeId};
use meridian_control::feature_level::FeatureLevel;
use meridian_membership::upgrade::store_feature_level;
use meridian_node::Node;
use meridian_replica::messages::control::{ControlRequest, encode};
use meridian_transport::{CallError, Kind};
use std::sync::Arc;
use std::time::Duration;

fn has_level(node: &Arc<Node>, level: FeatureLevel) -> bool {
    node.context.control.global_state().feature_level() == level
        && node.context.identity_file.feature_level() == level
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_serves_at_the_highest_level() {
    let cluster = Cluster::start(2).await;
    for node in &cluster.nodes {
        assert!(has_level(node, FeatureLevel::LATEST));
        assert!(!node.context.control.global_state().keeps_old_backups());
    }
    let result = cluster.node(1).call(AdminCall::FinalizeUpgrade).await.unwrap();
    assert_eq!(result["raised"], false);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finalizing_requires_every_node_and_otherwise_changes_nothing() {
    let cluster = Cluster::start_unfinalized(3).await;
    let node = cluster.node(1);
    cluster.node(3).context.options.switch.set(true);
    eventually("node 3 is cut off", async || !node.context.is_alive(NodeId(3))).await;
    let refusal = node.call(AdminCall::FinalizeUpgrade).await;
    assert!(
        matches!(&refusal, Err(AdminError::Refused(text)) if text.contains("node 3 does not respond")),
        "{refusal:?}"
    );
    assert!(cluster.nodes.iter().all(|node| has_level(node, FeatureLevel::FLOOR)));
    let status = node.call(AdminCall::Status).await.unwrap();
    assert_eq!(status["feature_level"], 5);
    assert_eq!(status["nodes"][0]["version"], env!("CARGO_PKG_VERSION"));
    assert!(status["nodes"][2]["version"].is_null(), "{status}");

    cluster.node(3).context.options.switch.set(false);
    eventually("it is finalized", async || node.call(AdminCall::FinalizeUpgrade).await.is_ok())
        .await;
    for node in &cluster.nodes {
        assert_eq!(node.context.identity_file.feature_level(), FeatureLevel::LATEST);
        eventually("the level is known", async || has_level(node, FeatureLevel::LATEST)).await;
        assert!(!node.context.control.global_state().keeps_old_backups());
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_finalization_completes_unaided() {
    let cluster = Cluster::start_unfinalized(3).await;
    store_feature_level(&cluster.node(2).context, FeatureLevel::LATEST).unwrap();
    for node in &cluster.nodes {
        eventually("it is finalized", async || has_level(node, FeatureLevel::LATEST)).await;
    }
    assert_eq!(cluster.node(1).call(AdminCall::FinalizeUpgrade).await.unwrap()["raised"], false);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_refuses_to_propose_a_command_that_it_cannot_decode() {
    let cluster = Cluster::start(2).await;
    let command = b"\x01{\"FromTheFuture\":{}}".to_vec();
    let request = ControlRequest::Propose { group: GroupId::Region.to_u64(), command };
    let request = Bytes::from(encode(&request));
    eventually("it is refused", async || {
        let peers = &cluster.node(2).context.peers;
        let sent = peers.call(NodeId(1), Kind::Control, request.clone(), Duration::from_secs(5));
        matches!(sent.await, Err(CallError::Refused(why)) if why.contains("control value"))
    })
    .await;
    cluster.make_table().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_fails_the_handshake_is_not_registered() {
    let cluster = Cluster::start(1).await;
    let node = cluster.node(1);
    // Its address leads to a listener that never completes a handshake.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut caller = node.context.bootstrap_node();
    caller.addresses.peer = listener.local_addr().unwrap().to_string();
    node.membership.callers.lock().unwrap().insert(2, caller);
    assert!(node.call(AdminCall::NodeAdd { node: 2 }).await.is_err());
    assert!(!node.context.control.global_state().nodes().contains_key(&NodeId(2)));
    cluster.stop().await;
}
