//! Creating, changing and deleting triggers.

use super::{call, create, receives, shows, streaming_region, update, write};
use crate::cluster_tests::harness::handler::Handlers;
use crate::cluster_tests::harness::testing::{Cluster, eventually};
use crate::cluster_tests::tables::streams::turn_on;
use meridian_admin::backend::TriggerCall;
use meridian_admin::types::{DeleteTriggerRequest, TriggerState};
use serde_json::json;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mistakes_are_refused_and_store_nothing() {
    let handlers = Handlers::default();
    let cluster = Cluster::start_with(1, |it| it.destinations = handlers.destinations()).await;
    let node = cluster.node(1);
    let refuses = async |request, expected: &str| {
        let error = create(node, request).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    };
    refuses(json!({}), "no table t").await;
    cluster.make_table().await;
    refuses(json!({}), "no enabled stream").await;
    turn_on(node).await;
    refuses(json!({"name": "a b"}), "letters").await;
    for (options, expected) in [
        (json!({"destination": "http://127.0.0.1:1"}), "add [destinations."),
        (json!({"destination": "kinesis"}), "no `http` or `lambda`"),
        (json!({"on_failure": "main"}), "must differ"),
        (json!({"batch_size": 0}), "from 1 to 10000"),
        (json!({"max_retries": -2}), "from 0 to 10000"),
        (json!({"batch_window_s": 100, "max_record_age_s": 60}), "twice"),
        (json!({"filters": [r#"{"eventName":"INSERT"}"#]}), "filter 1 is not valid"),
    ] {
        refuses(json!({"options": options}), expected).await;
    }
    assert!(node.context.control.global_state().triggers().is_empty());
    assert_eq!(create(node, json!({})).await.unwrap(), create(node, json!({})).await.unwrap());
    refuses(json!({"origin": true}), "exists with other settings").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_trigger_keeps_its_position_and_a_deleted_one_leaves_nothing() {
    let region = streaming_region().await;
    let node = region.node(1);
    write(node, "earlier").await;
    create(node, json!({"options": {"paused": true, "batch_size": 7}})).await.unwrap();
    write(node, "a b").await;
    shows(node, |it| it.state == TriggerState::Paused && it.backlog >= 2 && it.lag_ms > 500).await;
    assert!(region.handlers.main.records().is_empty());
    assert_eq!(update(node, json!({"paused": false})).await["options"]["batch_size"], 7);
    receives(&region.handlers.main, "a b").await;
    call(node, TriggerCall::Delete(DeleteTriggerRequest { name: "main".into() })).await.unwrap();
    let is_clean = async || {
        node.context.hosting.partitions().iter().all(|it| it.replica.marks().checkpoints.is_empty())
    };
    eventually("the checkpoints are deleted", is_clean).await;
    region.stop().await;
}
