//! Filters and triggers that can match nothing are refused or reported.

use super::{call, create, receives, shows, update, write};
use crate::cluster_tests::harness::handler::Handlers;
use crate::cluster_tests::harness::testing::Cluster;
use crate::cluster_tests::tables::streams::turn_on;
use meridian_admin::backend::TriggerCall;
use meridian_admin::types::TriggerState;
use meridian_node::admin::inspect::status;
use serde_json::{Map, Value, json};

/// Adds a condition for each value of a record, under its dotted path.
fn add_conditions(pattern: &mut Map<String, Value>, prefix: &str, record: &Value) {
    for (name, value) in record.as_object().unwrap() {
        match value {
            Value::Object(_) => add_conditions(pattern, &format!("{prefix}{name}."), value),
            _ => drop(pattern.insert(format!("{prefix}{name}"), json!([value]))),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dotted_paths_reach_every_field_of_a_record() {
    let handlers = Handlers::default();
    let cluster = Cluster::start_with(1, |it| it.destinations = handlers.destinations()).await;
    let node = cluster.node(1);
    cluster.make_table().await;
    turn_on(node).await;
    write(node, "a b").await;
    let request = |name: &str, filter: Value| {
        let options = json!({"destination": name, "filters": [filter.to_string()]});
        json!({"name": name, "from_trim_horizon": true, "options": options})
    };
    let dotted = request("main", json!({"dynamodb.NewImage.v.S": ["b"]}));
    create(node, dotted).await.unwrap();
    receives(&handlers.main, "b").await;

    let mut pattern = Map::new();
    add_conditions(&mut pattern, "", &handlers.main.records()[0]);
    create(node, request("other", pattern.into())).await.unwrap();
    receives(&handlers.other, "b").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_could_not_be_refused_is_reported() {
    let handlers = Handlers::default();
    let cluster = Cluster::start_with(2, |it| it.destinations = handlers.destinations()).await;
    let node = cluster.node(1);
    let dead = r#"{"dynamodb.Keys.id.S":["k"]}"#;
    let live = r#"{"dynamodb.Keys.pk.S":["k"]}"#;
    let options = json!({"filters": [live, dead]});
    create(node, json!({"origin": true, "allow_missing_stream": true, "options": options}))
        .await
        .unwrap();
    shows(cluster.node(2), |it| it.state == TriggerState::NoTable).await;
    cluster.make_table().await;
    turn_on(node).await;
    assert!(status(cluster.node(2)).await.triggers.is_empty(), "another region has the table");

    let reason = "can match no record: `id` is not a key attribute of table t";
    let expected = format!("filter 2 {reason}");
    shows(node, |it| it.state == TriggerState::BadFilter && it.error.as_ref() == Some(&expected))
        .await;
    update(node, json!({"batch_size": 7})).await;
    write(node, "a").await;
    receives(&handlers.main, "a").await;

    let options = json!({"filters": [dead]});
    let change = serde_json::from_value(json!({"name": "main", "options": options})).unwrap();
    for refused in [
        call(node, TriggerCall::Update(change)).await,
        create(node, json!({"name": "new", "options": options})).await,
    ] {
        assert!(refused.unwrap_err().to_string().contains(reason));
    }
    update(node, json!({"filters": [live]})).await;
    shows(node, |it| it.state == TriggerState::Active).await;
    cluster.stop().await;
}
