//! Consumers of a table whose name goes to another.

use super::{create, receives, shows, streaming_region, write};
use crate::cluster_tests::harness::handler::STREAMS;
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::stalled_replica::StalledReplica;
use crate::cluster_tests::harness::testing::{
    answered, change, definition, eventually, write_with_retries,
};
use crate::cluster_tests::list;
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_api::backend::Backend;
use meridian_control::region::{KinesisChange, KinesisStatus};
use meridian_control::table::{StreamView, TableDefinition};
use meridian_model::{AttributeValue, Item};
use meridian_node::Node;
use meridian_partition::Action;
use meridian_storage::EngineKind;
use serde_json::json;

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
    let (node, handlers) = (region.node(1), &region.handlers);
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
        table.live_kinesis().is_some_and(|it| it.status == KinesisStatus::Active)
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
    assert!(node.table("restored").unwrap().live_kinesis().is_none());
    eventually("no backlog is left", async || node.control.region_state().backlogs().is_empty())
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
    write_with_retries(node, "restored", "loaded", &Action::Put(item)).await;
    region.pass(2_000).await;
    swap(node).await;
    write(node, "a").await;
    receives(&region.handlers.main, "a").await;
    region.stop().await;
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
    let (node, before) = (&replica.node, region.node(1).table("t").unwrap().id);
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
