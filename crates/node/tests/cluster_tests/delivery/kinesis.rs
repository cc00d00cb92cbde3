//! The states of a Kinesis destination, and rejected records.

use super::{shards, shows, write};
use crate::cluster_tests::harness::handler::STREAMS;
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{eventually, put, within};
use crate::cluster_tests::list;
use crate::cluster_tests::tables::streams::turn_on;
use meridian_api::backend::Backend;
use meridian_control::region::{KinesisChange, KinesisStatus};
use meridian_delivery::destination::CallError;
use meridian_node::admin::inspect::status;
use meridian_storage::EngineKind;
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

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
    let becomes = async |change: KinesisChange, status| {
        eventually("the transition has ended", async || {
            let _ = node.change_kinesis(&table(), change.clone()).await;
            table().own.kinesis.as_ref().is_some_and(|it| it.status == status)
        })
        .await;
    };
    write(node, "earlier").await;
    let stream_arn = format!("{STREAMS}s");
    let at_ms = node.now_ms();
    becomes(KinesisChange::Enable { stream_arn, precision: None, at_ms }, KinesisStatus::Active)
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
    let is = |status: &KinesisStatus| table().own.kinesis.iter().any(|it| it.status == *status);
    let becomes = async |change: KinesisChange, status: KinesisStatus| {
        eventually("the status has changed", async || {
            let _ = node.change_kinesis(&table(), change.clone()).await;
            is(&status)
        })
        .await;
    };
    let stream_arn = format!("{STREAMS}s");
    let at_ms = node.now_ms();
    becomes(KinesisChange::Enable { stream_arn, precision: None, at_ms }, KinesisStatus::Active)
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
    becomes(KinesisChange::SetStatus { id, status: status.clone() }, status.clone()).await;
    eventually("the stream is checked", async || checks.load(Ordering::Relaxed) >= 2).await;
    assert!(is(&status));
    kinesis.respond(|_| Err(CallError::StreamNotFound("status 400".into())));
    within(Duration::from_secs(20), "it is disabled", async || is(&KinesisStatus::Disabled)).await;
    region.stop().await;
}
