//! Replicas that are taken away.

use crate::cluster_tests::harness::testing::{
    Cluster, answered, eventually, get, listen_again, put, write_with_retries,
};
use async_trait::async_trait;
use bytes::Bytes;
use meridian_api::backend::{Backend, ChangeError, ReplicaChange};
use meridian_base::NodeId;
use meridian_control::region::{Command, Refusal, TableSettings};
use meridian_control::table::{GlobalSnapshot, ReplicaStatus};
use meridian_model::{AttributeValue, Item};
use meridian_partition::Action;
use meridian_transport::{CallError, Delays, Handler, Kind, PeerConfig, Switch};
use std::sync::Arc;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_replica_acknowledged_outlives_it() {
    let far = Delays::to_others(Duration::from_millis(100));
    let cluster = Cluster::start_with(3, |options| options.options.delays = far.clone()).await;
    cluster.make_table().await;
    cluster.add_replica(2).await;
    cluster.add_replica(3).await;
    let text = |text: &str| AttributeValue::S(text.to_owned());
    for n in 0..100 {
        let key = format!("k{n}");
        let item = Item::from([("pk".to_owned(), text(&key)), ("v".to_owned(), text("kept"))]);
        write_with_retries(cluster.node(2), "t", &key, &Action::Put(item.into())).await;
    }
    // None of the last has arrived anywhere.
    cluster.node(2).delete_table("t").await.unwrap();
    for reader in [1, 3] {
        for n in 0..100 {
            cluster.shows(reader, &format!("k{n}"), "kept").await;
        }
    }
    eventually("the table is gone there", async || cluster.node(2).table("t").is_none()).await;
    eventually("the others know", async || {
        let global = cluster.node(1).table("t").and_then(|table| table.global.clone());
        global.is_some_and(|global| !global.replicas.contains_key("region-2"))
    })
    .await;
    cluster.add_replica(2).await;
    assert_eq!(get(cluster.node(2), "k7").await.as_deref(), Some("kept"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn protection_holds_against_another_region() {
    let cluster = Cluster::global_table(2).await;
    let protect = TableSettings { deletion_protection: Some(true), ..TableSettings::default() };
    cluster.node(2).update_table("t", protect).await.unwrap();
    let delete = vec![ReplicaChange::Delete("region-2".to_owned())];
    let refused = cluster.node(1).update_replicas("t", delete).await;
    assert!(matches!(refused, Err(ChangeError::ReplicaDeletionProtected(_))), "{refused:?}");
    assert!(cluster.node(2).delete_table("t").await.is_err());
    assert!(cluster.node(2).table("t").is_some_and(|table| table.serves()));
    cluster.stop().await;
}

/// Refuses every call, as a node does while it converts its data.
struct Starting;

#[async_trait]
impl Handler for Starting {
    async fn handle(&self, _: NodeId, _: Kind, _: Bytes) -> Result<Bytes, String> {
        Err("the node is starting".to_owned())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn protection_holds_while_its_region_is_starting() {
    let cluster = Cluster::global_table(3).await;
    let asking = cluster.node(1);
    let starting = cluster.node(3);
    let protect = TableSettings { deletion_protection: Some(true), ..TableSettings::default() };
    starting.update_table("t", protect).await.unwrap();
    starting.stop().await;
    let mut addresses = [(3, starting.context.options.addresses.peer.clone())].into();
    let config = PeerConfig {
        identity: starting.context.peers.identity().clone(),
        secret: None,
        delays: Delays::default(),
        switch: Switch::new(),
        timing: Default::default(),
        encryption: None,
        simulated: None,
    };
    let listener = listen_again(&mut addresses, 3).await.0;
    let server = meridian_transport::serve(listener, Arc::new(Starting), config).unwrap();
    eventually("it refuses calls", async || {
        let call = asking.context.peers.call(
            starting.context.id(),
            Kind::Control,
            Bytes::new(),
            Duration::from_secs(1),
        );
        matches!(call.await, Err(CallError::Refused(text)) if text.contains("starting"))
    })
    .await;
    answered(async || asking.replication.await_global_quorum().await).await;

    let delete = vec![ReplicaChange::Delete("region-3".to_owned())];
    assert!(asking.update_replicas("t", delete).await.is_err());
    let status =
        asking.context.control.global_state().tables().get("t").unwrap().status_in("region-3");
    assert_eq!(status, Some(ReplicaStatus::Active));
    server.stop(Duration::ZERO).await;
    tokio::join!(asking.stop(), cluster.node(2).stop());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_stays_while_a_leaving_replica_has_writes_for_it() {
    let far = Delays::to_others(Duration::from_millis(300));
    let cluster = Cluster::start_with(2, |options| options.options.delays = far.clone()).await;
    cluster.make_table().await;
    cluster.add_replica(2).await;
    put(cluster.node(2), "k", "kept").await;
    let delete = vec![ReplicaChange::Delete("region-2".to_owned())];
    cluster.node(1).update_replicas("t", delete).await.unwrap();
    eventually("it may go", async || {
        let refused = cluster.node(1).delete_table("t").await.err();
        let is_gone = cluster.node(2).table("t").is_none();
        assert!(matches!(refused, Some(ChangeError::Region(Refusal::InUse { .. }))) || is_gone);
        refused.is_none()
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_replica_leaves_while_another_region_is_silent() {
    let cluster = Cluster::global_table(3).await;
    cluster.node(3).context.options.switch.set(true);
    eventually("it is missed", async || !cluster.node(1).context.is_region_alive("region-3")).await;
    for region in ["region-2", "region-3"] {
        let delete = vec![ReplicaChange::Delete(region.to_owned())];
        let refused = cluster.node(1).update_replicas("t", delete).await;
        let is_silent = |why: &ChangeError| matches!(why, ChangeError::ReplicaUnreachable(region) if region == "region-3");
        assert!(refused.as_ref().is_err_and(is_silent), "{refused:?}");
    }
    assert!(cluster.node(2).table("t").is_some_and(|table| table.serves()));
    cluster.node(3).context.options.switch.set(false);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lags_in_the_global_group_does_not_delete_a_global_table_as_a_regional_one() {
    let cluster = Cluster::start(3).await;
    cluster.make_table().await;
    futures_util::future::join(cluster.node(2).stop(), cluster.node(3).stop()).await;
    // What another node of the region records once it has added a replica.
    let replicas = ["region-1", "region-2"].map(|name| (name.to_owned(), ReplicaStatus::Active));
    let global =
        Some(GlobalSnapshot { version: 3, replicas: replicas.into(), ..Default::default() });
    let node = cluster.node(1);
    let shown = Command::SetGlobal { table: node.table("t").unwrap().id, global };
    let shown = Command::AtRevision {
        revision: node.context.control.global_state().revision() + 10,
        command: Box::new(shown),
    };
    answered(async || node.context.control.region(&shown).await).await.unwrap();
    assert!(node.delete_table("t").await.is_err());
    cluster.put(1, "k", "kept").await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_is_not_deleted_while_the_addition_of_a_replica_is_undecided() {
    let cluster = Cluster::start(3).await;
    cluster.make_table().await;
    let node = cluster.node(1);
    // Without changes, only the first step of an addition runs.
    answered(async || node.replication.change_replicas("t", Vec::new()).await).await;
    futures_util::future::join(cluster.node(2).stop(), cluster.node(3).stop()).await;
    eventually("the quorum is lost", async || !node.replication.confirm_global().await).await;
    assert!(node.delete_table("t").await.is_err());
    cluster.put(1, "k", "kept").await;
    node.stop().await;
}
