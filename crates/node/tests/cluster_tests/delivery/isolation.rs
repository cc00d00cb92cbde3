//! Calls that last long delay neither other destinations nor the upkeep of their own trigger.

use super::{create, payload, receives, shows, streaming_region, update, values, write};
use crate::cluster_tests::harness::handler::{Handlers, STREAMS};
use crate::cluster_tests::harness::testing::{definition, eventually};
use crate::cluster_tests::list;
use meridian_api::backend::Backend;
use meridian_control::region::{KinesisChange, STREAM_KEPT_MS};
use meridian_delivery::destination::CallError;
use meridian_node::Node;
use serde_json::{Value, json};

/// Creates as many triggers as a destination has permits.
async fn create_four(node: &Node, options: Value) {
    for name in ["w", "x", "y", "z"] {
        create(node, json!({"name": name, "from_trim_horizon": true, "options": options}))
            .await
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hung_failure_destination_leaves_the_handler_to_other_triggers() {
    let region = streaming_region().await;
    let node = region.node(1);
    let Handlers { main, other, .. } = &region.handlers;
    main.respond(|event| match values(list(event, "Records")).contains("poison") {
        true => Err(CallError::Failed("crash".into())),
        false => Ok(Value::Null),
    });
    other.hang_on("poison");
    create_four(node, json!({"max_retries": 0, "on_failure": "other"})).await;
    write(node, "poison").await;
    eventually("the failure destination hangs", async || other.hung_calls() >= 4).await;
    create(node, json!({})).await.unwrap();
    write(node, "a").await;
    receives(main, "a").await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn during_a_long_call_the_checkpoint_is_stored_and_the_destination_can_be_replaced() {
    let region = streaming_region().await;
    let node = region.node(1);
    let Handlers { main, other, .. } = &region.handlers;
    main.hang_on("slow");
    write(node, "a b slow").await;
    create(node, json!({"from_trim_horizon": true, "options": {"batch_size": 1}})).await.unwrap();
    eventually("the call hangs", async || main.hung_calls() >= 1).await;
    shows(node, |it| it.backlog == 1).await;
    update(node, json!({"destination": "other"})).await;
    receives(other, "slow").await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_records_reach_the_failure_destination_while_the_handler_hangs() {
    let region = streaming_region().await;
    let node = region.node(1);
    let Handlers { main, other, .. } = &region.handlers;
    main.hang_on("aged");
    create_four(node, json!({"on_failure": "other"})).await;
    write(node, "aged").await;
    eventually("the handler has no permit left", async || main.hung_calls() >= 4).await;
    let options = json!({"max_record_age_s": 600, "on_failure": "other"});
    create(node, json!({"from_trim_horizon": true, "options": options})).await.unwrap();
    region.pass(601_000).await;
    shows(node, |it| it.trigger == "main" && it.discarded == 1).await;
    // Five minutes remain until the stream trims the record.
    region.pass(STREAM_KEPT_MS - 901_000).await;
    eventually("the calls are cancelled", async || other.requests().len() >= 5).await;
    assert!(other.requests().iter().all(|it| payload(it) == "aged"));
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_check_of_one_kinesis_stream_does_not_wait_for_that_of_another() {
    let region = streaming_region().await;
    let node = region.node(1);
    let kinesis = &region.handlers.kinesis;
    kinesis.hang_on("StreamName");
    eventually("both checks are in progress", async || {
        let _ = node.create_table("u", definition(), Vec::new()).await;
        for table in ["t", "u"].into_iter().filter_map(|name| node.table(name)) {
            let stream_arn = format!("{STREAMS}s");
            let at_ms = node.now_ms();
            let enable = KinesisChange::Enable { stream_arn, precision: None, at_ms };
            let _ = node.change_kinesis(&table, enable).await;
        }
        kinesis.hung_calls() >= 2
    })
    .await;
    region.stop().await;
}
