//! What a handler receives: across splits, sleep and restarts, and when it fails.

use super::{create, payload, receives, shows, streaming_region, update, values, write};
use crate::cluster_tests::harness::handler::Handlers;
use crate::cluster_tests::harness::testing::{Cluster, eventually};
use crate::cluster_tests::list;
use crate::cluster_tests::sleep::idle::fall_asleep;
use crate::cluster_tests::splits::split_all;
use crate::cluster_tests::tables::streams::turn_on_everywhere;
use meridian_admin::types::TriggerState;
use meridian_api::backend::Backend;
use meridian_control::region::STREAM_KEPT_MS;
use meridian_delivery::destination::CallError;
use serde_json::{Value, json};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_trigger_reads_sleeping_ancestors_first_and_continues_after_a_restart() {
    let mut region = streaming_region().await;
    write(region.node(1), "a").await;
    // The generation in between has no change.
    split_all(region.node(1), "t").await;
    split_all(region.node(1), "t").await;
    write(region.node(1), "b").await;
    fall_asleep(region.nodes.values()).await;
    region.handlers.main.respond(|event| match values(list(event, "Records")).as_str() {
        "a" => Err(CallError::Failed("not yet".into())),
        _ => Ok(Value::Null),
    });
    create(region.node(1), json!({"from_trim_horizon": true})).await.unwrap();
    shows(region.node(1), |it| it.state == TriggerState::Failing).await;
    region.stop_nodes().await;
    region.handlers.main.set_down(false);
    for id in 1..=3 {
        region.start_node(id).await;
    }
    region.is_ready().await;
    receives(&region.handlers.main, "a b").await;
    fall_asleep(region.nodes.values()).await;
    let before = region.handlers.main.requests().len();
    write(region.node(2), "c").await;
    receives(&region.handlers.main, "a b c").await;
    assert_eq!(values(list(&region.handlers.main.requests()[before], "Records")), "c");
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_poison_record_is_discarded_alone_and_only_once_the_failure_destination_has_it() {
    let region = streaming_region().await;
    let node = region.node(1);
    let Handlers { main, other, .. } = &region.handlers;
    main.set_down(true);
    other.set_down(true);
    create(node, json!({"options": {"bisect": true, "max_retries": 0, "on_failure": "other"}}))
        .await
        .unwrap();
    write(node, "a b poison c d").await;
    shows(node, |it| it.error.as_deref() == Some("down")).await;
    main.respond(|event| {
        match event.to_string().contains(r#""NewImage":{"pk":{"S":"k"},"v":{"S":"poison"}}"#) {
            true => Err(CallError::Failed("crash".into())),
            false => Ok(Value::Null),
        }
    });
    shows(node, |it| {
        it.error.as_deref() == Some("failure destination other: down") && it.discarded == 0
    })
    .await;
    receives(main, "a b").await;
    other.set_down(false);
    receives(main, "a b c d").await;
    let failure = &other.requests()[0];
    assert_eq!(payload(failure), "poison");
    assert_eq!(failure["requestContext"]["condition"], "RetryAttemptsExhausted");
    shows(node, |it| (&it.state, it.discarded, it.backlog) == (&TriggerState::Active, 1, 0)).await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_window_collects_matching_records_until_the_batch_is_full_or_the_time_has_passed() {
    let region = streaming_region().await;
    let node = region.node(1);
    let main = &region.handlers.main;
    let filter = json!({"dynamodb": {"NewImage": {"v": {"S": [{"prefix": "m"}]}}}}).to_string();
    create(node, json!({"options": {"batch_size": 3, "batch_window_s": 300, "filters": [filter]}}))
        .await
        .unwrap();
    write(node, "x m1 y m2 m2 z m3 m4").await;
    receives(main, "m1 m2 m3").await;
    assert_eq!(list(&main.requests()[0], "Records").len(), 3);
    update(node, json!({"batch_window_s": 2})).await;
    receives(main, "m1 m2 m3 m4").await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_destination_retains_nothing_beyond_the_stream_and_its_losses_are_counted() {
    let region = streaming_region().await;
    let node = region.node(1);
    let Handlers { main, other, .. } = &region.handlers;
    main.set_down(true);
    create(node, json!({"options": {"max_record_age_s": 600, "on_failure": "other"}}))
        .await
        .unwrap();
    write(node, "aged").await;
    region.pass(601_000).await;
    shows(node, |it| it.discarded == 1).await;
    assert_eq!(payload(&other.requests()[0]), "aged");
    other.set_down(true);
    write(node, "a b").await;
    split_all(node, "t").await;
    region.pass(STREAM_KEPT_MS / 2).await;
    write(node, "c").await;
    region.pass(STREAM_KEPT_MS + 1000).await;
    shows(node, |it| it.discarded >= 4 && it.backlog == 0).await;
    region.pass(3_601_000).await;
    eventually("the parents are removed", async || node.table("t").unwrap().splits.is_empty())
        .await;
    shows(node, |it| it.discarded >= 4).await;

    main.set_down(false);
    write(node, "d").await;
    receives(main, "d").await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_origin_mode_each_write_comes_from_its_own_region() {
    let handlers = Handlers::default();
    let cluster = Cluster::start_with(2, |it| it.destinations = handlers.destinations()).await;
    cluster.make_table().await;
    create(cluster.node(1), json!({"origin": true, "allow_missing_stream": true})).await.unwrap();
    cluster.add_replica(2).await;
    turn_on_everywhere(&cluster).await;
    create(cluster.node(2), json!({"name": "whole", "options": {"destination": "other"}}))
        .await
        .unwrap();
    for (region, expected) in [(1, "a"), (2, "a b"), (1, "a b c"), (2, "a b c d")] {
        let value = &expected[expected.len() - 1..];
        cluster.put(region, "k", value).await;
        cluster.shows(3 - region, "k", value).await;
        receives(&handlers.main, expected).await;
        assert_eq!(
            handlers.main.records().last().unwrap()["awsRegion"],
            format!("region-{region}")
        );
    }
    receives(&handlers.other, "a b c d").await;
    cluster.stop().await;
}
