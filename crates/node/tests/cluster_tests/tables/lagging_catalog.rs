//! A table that one node reports as ACTIVE can be used through every other node at once, and is described there as it is.

use crate::cluster_tests::harness::accounts::{key, send_to};
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::stale_routing::routing_by;
use crate::cluster_tests::harness::stalled_replica::StalledReplica;
use crate::cluster_tests::harness::testing::{Cluster, answered, change, definition, eventually};
use meridian_admin::fault::{Fault, FaultKind, Target};
use meridian_api::backend::{Backend, BackendError, ChangeError};
use meridian_base::{GroupId, PartitionId, TableId};
use meridian_control::region::{LocalChange, TableSettings};
use meridian_node::backend::CATALOG_TIMEOUT;
use meridian_partition::transact::{Transact, TransactId};
use meridian_replica::messages::items::ItemRequest;
use meridian_replica::refused::ItemError;
use meridian_storage::EngineKind;
use meridian_wire::{ApiError, Operation};
use serde_json::json;
use std::time::Instant;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_catalog_lags_does_not_deny_a_new_table() {
    let region = Region::start(EngineKind::Memory).await;
    let group = region.node(1).context.hosting.group(GroupId::Region).unwrap();
    let leader = answered(async || group.leader().ok_or("no leader")).await.0;
    let lagging = region.node(leader % 3 + 1);
    let leader = region.node(leader);
    let kind = FaultKind::Delay { delay_ms: 200 };
    let target = Target::Node { node: lagging.context.id().0 };
    lagging.faults.set_network_faults(&[Fault { id: "f1".into(), kind, target }]);
    for name in ["first", "second", "third"] {
        let create = async || leader.create_table(name, definition(), Vec::new()).await;
        change(create, || leader.table(name).is_some()).await;
        eventually("it serves", async || leader.table(name).is_some_and(|it| it.serves())).await;
        let began = Instant::now();
        let result = send_to(lagging, &(Operation::GetItem, key(name, "a"))).await;
        let is_denied = matches!(result, Err(ApiError::ResourceNotFound(_)));
        assert!(!is_denied || began.elapsed() >= CATALOG_TIMEOUT, "{name} was not waited for");

        let tag = LocalChange::Tag([("state".to_owned(), "changed".to_owned())].into());
        answered(async || leader.change_local_settings(name, tag.clone()).await).await;
        let arn =
            format!("arn:aws:dynamodb:{}:000000000000:table/{name}", leader.context.options.region);
        let began = Instant::now();
        let tags =
            send_to(lagging, &(Operation::ListTagsOfResource, json!({"ResourceArn": arn}))).await;
        let is_current = tags.is_ok_and(|tags| tags["Tags"][0]["Value"] == "changed");
        assert!(
            is_current || began.elapsed() >= CATALOG_TIMEOUT,
            "a description of {name} went back"
        );
    }
    let result = send_to(lagging, &(Operation::GetItem, key("absent", "a"))).await;
    assert!(matches!(result, Err(ApiError::ResourceNotFound(_))), "{result:?}");
    drop(group);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_does_not_take_a_new_table_for_a_deleted_one() {
    let cluster = Cluster::start(1).await;
    let node = cluster.node(1);
    let lagging = routing_by(node, node.context.catalog());
    cluster.make_table().await;
    let table = node.table("t").unwrap();
    let resolve = ItemRequest::Transact(Box::new(Transact::Resolve(TransactId(1), None)));
    let answer = lagging.send_to_partition_confirmed(table.id, table.partitions[0], &resolve).await;
    assert!(matches!(answer, Err(ItemError::Unavailable)), "{answer:?}");
    eventually("a confirmed catalog denies a table", async || {
        let answer = node
            .context
            .items
            .send_to_partition_confirmed(TableId(9), PartitionId(9), &resolve)
            .await;
        matches!(answer, Err(ItemError::NoTable))
    })
    .await;
    drop(lagging);
    cluster.stop().await;
}

#[tokio::test]
async fn a_change_that_its_node_has_not_applied_is_neither_denied_nor_described_as_before() {
    let mut region = Region::start(EngineKind::Lsm).await;
    let replica = StalledReplica::install(&mut region).await;
    let node = &replica.node;
    let table = replica.node.table("t").unwrap();
    let protection = TableSettings { deletion_protection: Some(true), ..TableSettings::default() };
    let tags = LocalChange::Tag([("team".to_owned(), "shop".to_owned())].into());
    replica.stall_at("").await;
    let results = tokio::join!(
        node.create_table("new", definition(), Vec::new()),
        node.update_table("t", protection),
        node.change_local_settings("t", tags),
        node.create_backup(&table, "backup"),
    );
    for error in [results.0.err(), results.1.err(), results.2.err(), results.3.err()] {
        let is_unavailable =
            matches!(error, Some(ChangeError::Backend(BackendError::Unavailable { .. })));
        assert!(is_unavailable, "{error:?}");
    }
    replica.resume().await;
    region.stop().await;
}
