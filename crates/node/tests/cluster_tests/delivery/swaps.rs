//! Consumers of a table whose name goes to another.

use super::{create, receives, shows, streaming_region, write};
use crate::cluster_tests::harness::handler::{Handlers, STREAMS};
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::stalled_replica::StalledReplica;
use crate::cluster_tests::harness::testing::{
    Cluster, answered, change, definition, eventually, write_with_retries,
};
use crate::cluster_tests::list;
use crate::cluster_tests::tables::streams::turn_on_everywhere;
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_api::backend::{Backend, ReplicaChange};
use meridian_base::{CLOCK_SKEW_MS_MAX, PartitionId};
use meridian_control::region::{KinesisChange, KinesisStatus};
use meridian_control::table::{ReplicaStatus, StreamView, TableDefinition};
use meridian_model::{AttributeValue, Item};
use meridian_node::Node;
use meridian_partition::Action;
use meridian_runtime as rt;
use meridian_storage::EngineKind;
use serde_json::json;
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

async fn create_successor(node: &Node, stream: Option<StreamView>) {
    let definition = TableDefinition { stream, ..definition() };
    let create = async || node.create_table("restored", definition.clone(), Vec::new()).await;
    change(create, || node.table("restored").is_some()).await;
    eventually("it serves", async || node.table("restored").is_some_and(|it| it.serves())).await;
}

fn swap_call() -> AdminCall {
    AdminCall::TableSwap { first: "t".into(), second: "restored".into() }
}

async fn swap(node: &Node) {
    let before = node.table("t").unwrap().id;
    change(async || node.call(swap_call()).await, || node.table("t").unwrap().id != before).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumers_finish_the_old_table_and_follow_the_name_there_and_back() {
    let region = streaming_region().await;
    let node = region.node(1);
    let handlers = &region.handlers;
    handlers.kinesis.respond(|request| {
        let stream = json!({"StreamStatus": "ACTIVE", "StreamARN": format!("{STREAMS}s")});
        let results = vec![json!({"SequenceNumber": "1"}); list(request, "Records").len()];
        Ok(json!({"StreamDescription": stream, "Records": results}))
    });
    let enable = KinesisChange::Enable {
        stream_arn: format!("{STREAMS}s"),
        precision: None,
        at_ms: node.now_ms(),
    };
    eventually("the destination is active", async || {
        let table = node.table("t").unwrap();
        let _ = node.change_kinesis(&table, enable.clone()).await;
        table.enabled_kinesis_destination().is_some_and(|it| it.status == KinesisStatus::Active)
    })
    .await;
    create(node, json!({})).await.unwrap();
    create_successor(node, None).await;

    write(node, "a").await;
    receives(&handlers.main, "a").await;
    handlers.main.set_down(true);
    write(node, "b c").await;
    swap(node).await;
    write(node, "d e").await;
    shows(node, |it| it.trigger == "main" && it.backlog == 4).await;
    handlers.main.set_down(false);
    receives(&handlers.main, "a b c d e").await;
    swap(node).await;
    write(node, "f").await;
    receives(&handlers.main, "a b c d e f").await;

    let number = |record: &serde_json::Value| {
        let text = record["dynamodb"]["SequenceNumber"].as_str().unwrap().to_owned();
        (text.len(), text)
    };
    let numbers = Vec::from_iter(handlers.main.records().iter().map(number));
    assert!(numbers.is_sorted_by(|one, next| one < next), "{numbers:?}");
    eventually("Kinesis has every write", async || handlers.kinesis.records().len() >= 6).await;
    assert!(node.table("restored").unwrap().enabled_kinesis_destination().is_none());
    eventually("no backlog is left", async || {
        node.context.control.region_state().backlogs().is_empty()
    })
    .await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trigger_without_a_stream_follows_a_swap_and_skips_the_earlier_writes() {
    let region = Region::start(EngineKind::Lsm).await;
    let node = region.node(1);
    create(node, json!({"allow_missing_stream": true})).await.unwrap();
    create_successor(node, Some(StreamView::NewImage)).await;
    let item =
        Item::from(["pk", "v"].map(|name| (name.to_owned(), AttributeValue::S("loaded".into()))));
    write_with_retries(node, "restored", "loaded", &Action::Put(item.into())).await;
    region.pass(2_000).await;
    swap(node).await;
    write(node, "a").await;
    receives(&region.handlers.main, "a").await;
    region.stop().await;
}

/// Adds a replica of the table `t` of `home` in region 2, whose node is `replica`.
async fn replicate(home: &Node, replica: &Node) {
    let id = home.table("t").unwrap().id;
    let is_active = |node: &Node| {
        let global = node.table("t").filter(|it| it.id == id).and_then(|it| it.global.clone());
        global.is_some_and(|it| it.replicas.values().all(|status| *status == ReplicaStatus::Active))
    };
    let addition = vec![ReplicaChange::Create("region-2".to_owned())];
    eventually("the replica is added", async || {
        home.update_replicas("t", addition.clone()).await.is_ok()
            || replica.table("t").is_some_and(|it| it.id == id)
    })
    .await;
    eventually("it is active", async || is_active(home) && is_active(replica)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trigger_receives_the_old_items_of_an_unrelated_table_of_the_same_name() {
    let handlers = Handlers::default();
    let cluster =
        Cluster::start_with(3, |options| options.destinations = handlers.destinations()).await;
    let home = cluster.node(1);
    let replica = cluster.node(2);
    let other = cluster.node(3);
    let streamed = TableDefinition { stream: Some(StreamView::NewAndOldImages), ..definition() };
    for node in [home, other] {
        let create_table = async || node.create_table("t", streamed.clone(), Vec::new()).await;
        change(create_table, || node.table("t").is_some()).await;
        eventually("it serves", async || node.table("t").is_some_and(|it| it.serves())).await;
    }
    write(other, "unrelated").await;
    // The versions of a new leader can be ahead of the clock.
    let written_ms = other.now_ms() + CLOCK_SKEW_MS_MAX;
    replicate(home, replica).await;
    create(replica, json!({})).await.unwrap();
    eventually("that time has passed", async || home.now_ms() > written_ms).await;
    write(home, "first").await;
    receives(&handlers.main, "first").await;
    eventually("the progress is recorded", async || {
        let global = home.context.control.global_state();
        global.deliveries().any(|(_, it)| it.version_ms >= Some(written_ms))
    })
    .await;

    let removal = vec![ReplicaChange::Delete("region-2".to_owned())];
    let is_removed = || replica.table("t").is_none();
    change(async || home.update_replicas("t", removal.clone()).await, is_removed).await;
    eventually("the table is regional", async || {
        is_removed() && home.table("t").is_some_and(|it| it.global.is_none())
    })
    .await;
    replicate(other, replica).await;
    receives(&handlers.main, "first unrelated").await;
    cluster.stop().await;
}

/// Swaps the tables, and returns whether the new one kept its tombstones when the swap was proposed. The test must run on
/// a single thread.
async fn swap_and_observe_tombstones(node: &Arc<Node>) -> bool {
    let partitions = node.table("restored").unwrap().partitions.clone();
    let hosting = Arc::clone(&node.context.hosting);
    let were_kept = Rc::new(Cell::new(false));
    let observed = Rc::clone(&were_kept);
    rt::set_interceptor(Box::new(move |point| {
        if let rt::Point::Proposal(bytes) = point
            && String::from_utf8_lossy(bytes).contains("Swap")
        {
            let keeps = |id: &PartitionId| hosting.marks(*id).is_some_and(|it| it.keeps_tombstones);
            observed.set(partitions.iter().all(keeps));
        }
        None
    }));
    swap(node).await;
    rt::set_interceptor(Box::new(|_| None));
    were_kept.get()
}

#[tokio::test]
async fn a_trigger_of_another_region_receives_only_the_writes_that_followed_a_swap() {
    let handlers = Handlers::default();
    let cluster =
        Cluster::start_with(2, |options| options.destinations = handlers.destinations()).await;
    let home = cluster.node(1);
    let replica = cluster.node(2);
    cluster.make_table().await;
    cluster.add_replica(2).await;
    turn_on_everywhere(&cluster).await;
    create(replica, json!({})).await.unwrap();
    create_successor(home, home.table("t").unwrap().definition.stream).await;
    let put = async |table: &str, value: &str| {
        let item = ["pk", "v"].map(|name| (name.to_owned(), AttributeValue::S(value.into())));
        write_with_retries(home, table, value, &Action::Put(Item::from(item).into())).await;
    };
    put("restored", "restored").await;
    // The versions of a new leader can be ahead of the clock, and the swap allows for skew too.
    let written_ms = home.now_ms() + 2 * CLOCK_SKEW_MS_MAX;
    eventually("that time has passed", async || home.now_ms() > written_ms).await;
    write(home, "old").await;
    receives(&handlers.main, "old").await;
    eventually("the progress is recorded", async || {
        let global = home.context.control.global_state();
        global.deliveries().any(|(_, it)| it.version_ms >= Some(written_ms))
    })
    .await;

    let removal = vec![ReplicaChange::Delete("region-2".to_owned())];
    let is_removed = || replica.table("t").is_none();
    change(async || home.update_replicas("t", removal.clone()).await, is_removed).await;
    eventually("the table is regional", async || {
        is_removed() && home.context.control.region_state().check_swap("t", "restored").is_ok()
    })
    .await;
    assert!(swap_and_observe_tombstones(home).await, "the trigger could miss a delete");
    for id in &home.table("t").unwrap().partitions {
        assert!(home.context.hosting.marks(*id).is_none_or(|it| it.keeps_tombstones));
    }
    put("t", "swapped").await;
    replicate(home, replica).await;
    receives(&handlers.main, "old swapped").await;
    // It has the key of the restored item, and therefore follows any event for that.
    let item = [("pk", "restored"), ("v", "new")]
        .map(|(name, value)| (name.to_owned(), AttributeValue::S(value.into())));
    write_with_retries(home, "t", "restored", &Action::Put(Item::from(item).into())).await;
    receives(&handlers.main, "old swapped new").await;
    cluster.stop().await;
}

#[tokio::test]
async fn a_node_that_has_not_applied_its_swap_reports_the_new_names() {
    let mut region = Region::start(EngineKind::Lsm).await;
    create_successor(region.node(1), None).await;
    let replica = StalledReplica::install(&mut region).await;
    let ids = || ["t", "restored"].map(|name| replica.node.table(name).unwrap().id.0);
    let (before, report) = answered(async || {
        replica.stall_at("Swap").await;
        let before = ids();
        replica.node.call(swap_call()).await.map(|report| (before, report))
    })
    .await;
    assert_eq!(ids(), before, "the replica has not stalled");
    let expected = json!([{"table": "t", "id": before[1]}, {"table": "restored", "id": before[0]}]);
    assert_eq!(report["tables"], expected);
    replica.resume().await;
    region.stop().await;
}

#[tokio::test]
async fn a_node_that_cannot_see_the_stream_of_the_successor_swaps_nothing() {
    let mut region = streaming_region().await;
    create(region.node(1), json!({})).await.unwrap();
    create_successor(region.node(1), None).await;
    let replica = StalledReplica::install(&mut region).await;
    let node = &replica.node;
    let before = region.node(1).table("t").unwrap().id;
    eventually("it knows the trigger", async || {
        node.call(AdminCall::Triggers).await.unwrap().to_string().contains("main")
    })
    .await;
    replica.stall_at("UpdateTable").await;
    let result = answered(async || match node.call(swap_call()).await {
        Err(error) if !replica.is_stalled() => Err(error),
        result => Ok(result),
    })
    .await;
    assert!(result.is_err(), "{result:?}");
    replica.resume().await;
    assert_eq!(node.table("t").unwrap().id, before);
    region.stop().await;
}

#[tokio::test]
async fn a_swap_waits_for_a_trigger_that_its_node_has_not_applied() {
    let mut region = streaming_region().await;
    create_successor(region.node(1), None).await;
    let group = region.node(1).context.identity_file.global_group().id();
    let replica = StalledReplica::install_in(&mut region, group).await;
    replica.stall_at("Trigger").await;
    create(region.node(1), json!({})).await.unwrap();
    assert!(replica.node.context.control.global_state().triggers().is_empty());

    let resume = async {
        rt::sleep(Duration::from_millis(500)).await;
        replica.resume().await;
    };
    tokio::join!(swap(&replica.node), resume);
    write(region.node(1), "a").await;
    receives(&region.handlers.main, "a").await;
    region.stop().await;
}
