//! The states of a Kinesis destination, and rejected records.

use super::{shards, shows, write};
use crate::cluster_tests::harness::handler::STREAMS;
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{change, definition, eventually, put, within};
use crate::cluster_tests::list;
use crate::cluster_tests::tables::streams::turn_on;
use meridian_api::backend::Backend;
use meridian_archive::MasterKey;
use meridian_backup::archive::ArchiveOptions;
use meridian_base::NodeId;
use meridian_control::region::{Command, KinesisChange, KinesisStatus, PartitionPlacement};
use meridian_delivery::destination::CallError;
use meridian_model::KeyRange;
use meridian_node::Node;
use meridian_node::admin::inspect::status;
use meridian_runtime as rt;
use meridian_storage::EngineKind;
use object_store::memory::InMemory;
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

fn has_status(node: &Node, status: &KinesisStatus) -> bool {
    node.table("t").unwrap().own.kinesis.iter().any(|it| it.status == *status)
}

/// Requests a change until the destination has a status.
async fn becomes(node: &Node, change: KinesisChange, status: KinesisStatus) {
    eventually("the status has changed", async || {
        let _ = node.change_kinesis(&node.table("t").unwrap(), change.clone()).await;
        has_status(node, &status)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_records_are_repeated_oversized_ones_are_counted_and_disabling_drains() {
    let region = Region::start(EngineKind::Lsm).await;
    let node = region.node(1);
    let kinesis = &region.handlers.kinesis;
    let mut puts = 0;
    kinesis.respond(move |request| {
        let records = list(request, "Records").len();
        puts += records;
        let result = if puts == 1 {
            json!({"ErrorCode": "Throttled"})
        } else {
            json!({"SequenceNumber": "1"})
        };
        let stream = json!({"StreamStatus": "ACTIVE", "StreamARN": format!("{STREAMS}s")});
        Ok(json!({"StreamDescription": stream, "Records": vec![result; records]}))
    });
    let table = || node.table("t").unwrap();
    write(node, "earlier").await;
    let stream_arn = format!("{STREAMS}s");
    let at_ms = node.now_ms();
    becomes(
        node,
        KinesisChange::Enable { stream_arn, precision: None, at_ms },
        KinesisStatus::Active,
    )
    .await;
    write(node, "a").await;
    eventually("it is repeated", async || {
        kinesis.requests().iter().filter(|it| it["Records"].is_array()).count() >= 2
    })
    .await;
    put(node, "large", &"\u{1}".repeat(200_000)).await;
    shows(node, |it| it.trigger == "kinesis" && it.discarded == 1).await;

    turn_on(node).await;
    write(node, "b").await;
    assert_eq!(shards::read_all(node).await, "b", "what Kinesis retained is not in the stream");
    let id = table().enabled_kinesis_destination().unwrap().id;
    becomes(
        node,
        KinesisChange::SetStatus { id, status: KinesisStatus::Disabling },
        KinesisStatus::Disabled,
    )
    .await;
    assert_eq!(kinesis.records().len(), 2);
    assert!(status(node).await.triggers.is_empty());
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disabling_gives_up_a_backlog_only_when_the_stream_is_deleted() {
    let region = Region::start(EngineKind::Lsm).await;
    let node = region.node(1);
    let kinesis = &region.handlers.kinesis;
    let stream = json!({"StreamStatus": "ACTIVE", "StreamARN": format!("{STREAMS}s")});
    kinesis.respond(move |_| Ok(json!({"StreamDescription": stream})));
    let table = || node.table("t").unwrap();
    let stream_arn = format!("{STREAMS}s");
    let at_ms = node.now_ms();
    becomes(
        node,
        KinesisChange::Enable { stream_arn, precision: None, at_ms },
        KinesisStatus::Active,
    )
    .await;
    let checks = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&checks);
    kinesis.respond(move |request| {
        counted.fetch_add(usize::from(request["Records"].is_null()), Ordering::Relaxed);
        Err(CallError::Failed("status 400 (AccessDeniedException)".into()))
    });
    write(node, "a").await;
    shows(node, |it| it.backlog == 1).await;
    let id = table().enabled_kinesis_destination().unwrap().id;
    let status = KinesisStatus::Disabling;
    becomes(node, KinesisChange::SetStatus { id, status: status.clone() }, status.clone()).await;
    eventually("the stream is checked", async || checks.load(Ordering::Relaxed) >= 2).await;
    assert!(has_status(node, &status));
    kinesis.respond(|_| Err(CallError::StreamNotFound("status 400".into())));
    within(Duration::from_secs(20), "it is disabled", async || {
        has_status(node, &KinesisStatus::Disabled)
    })
    .await;
    region.stop().await;
}

/// A region whose table has its only replica on node 3. The planner is suspended, so that it adds no other.
async fn region_with_one_replica() -> Region {
    let archive = ArchiveOptions::new(Arc::new(InMemory::new()), MasterKey::new([7; 32]));
    let region = Region::found(EngineKind::Lsm, 7, archive).await;
    region.nodes.values().for_each(|node| node.context.tasks.set_suspended("planner", true));
    let node = region.node(1);
    let voters = vec![NodeId(3)];
    let placement = PartitionPlacement { range: KeyRange::full(), voters, first_leader: NodeId(3) };
    let create = Command::CreateTable {
        name: "t".to_owned(),
        definition: Box::new(definition()),
        partitions: vec![placement],
        forced: None,
        own: Vec::new(),
        global: None,
        restore: None,
        created_ms: node.now_ms(),
    };
    change(async || node.context.control.region(&create).await, || node.table("t").is_some()).await;
    eventually("the table serves", async || {
        let Some(table) = node.table("t") else { return false };
        let _ = node.context.control.region(&Command::TableActive { table: table.id }).await;
        table.serves()
    })
    .await;
    region
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disabling_waits_for_a_partition_that_does_not_report() {
    let mut region = region_with_one_replica().await;
    let node = &Arc::clone(region.node(1));
    let stream = json!({"StreamStatus": "ACTIVE", "StreamARN": format!("{STREAMS}s")});
    let accepts = Arc::new(AtomicBool::new(false));
    let accepted = Arc::new(AtomicUsize::new(0));
    let is_accepting = Arc::clone(&accepts);
    let counted = Arc::clone(&accepted);
    region.handlers.kinesis.respond(move |request| {
        let records = list(request, "Records").len();
        let results = if is_accepting.load(Ordering::Relaxed) { records } else { 0 };
        counted.fetch_add(results, Ordering::Relaxed);
        let results = vec![json!({"SequenceNumber": "1"}); results];
        Ok(json!({"StreamDescription": stream, "Records": results}))
    });
    let stream_arn = format!("{STREAMS}s");
    let enable = KinesisChange::Enable { stream_arn, precision: None, at_ms: node.now_ms() };
    becomes(node, enable, KinesisStatus::Active).await;
    write(node, "a").await;

    region.stop_node(3).await;
    let id = node.table("t").unwrap().enabled_kinesis_destination().unwrap().id;
    let disable = KinesisChange::SetStatus { id, status: KinesisStatus::Disabling };
    becomes(node, disable, KinesisStatus::Disabling).await;
    rt::sleep(Duration::from_secs(5)).await;
    assert!(has_status(node, &KinesisStatus::Disabling), "it is disabled without the change");

    accepts.store(true, Ordering::Relaxed);
    region.start_node(3).await;
    eventually("it is disabled", async || has_status(node, &KinesisStatus::Disabled)).await;
    assert!(accepted.load(Ordering::Relaxed) > 0);
    region.stop().await;
}
