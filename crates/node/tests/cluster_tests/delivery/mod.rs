//! Stream shards, triggers and Kinesis destinations on whole nodes.

mod admin;
mod filters;
mod isolation;
mod kinesis;
mod shards;
mod swaps;
mod triggers;

use crate::cluster_tests::harness::handler::Handler;
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{answered, eventually, put};
use crate::cluster_tests::list;
use crate::cluster_tests::tables::streams::turn_on;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError, TriggerCall};
use meridian_admin::types::TriggerProgress;
use meridian_api::{RequestContext, handle};
use meridian_node::Node;
use meridian_node::admin::inspect::status;
use meridian_storage::EngineKind;
use meridian_wire::{ApiError, Operation};
use serde_json::{Value, json};

async fn streaming_region() -> Region {
    let region = Region::start(EngineKind::Lsm).await;
    turn_on(region.node(1)).await;
    assert!(region.node(1).context.control.region_state().has_shard_rollover());
    region
}

async fn api(node: &Node, operation: Operation, body: &Value) -> Result<Value, ApiError> {
    let context = RequestContext {
        region: node.context.options.region.clone(),
        endpoint: String::new(),
        require_s3_permissions: false,
    };
    let response =
        handle(node, &context, None, &operation.target(), body.to_string().as_bytes(), None)
            .await?;
    Ok(serde_json::from_slice(&response).unwrap())
}

async fn ask(node: &Node, operation: Operation, body: Value) -> Value {
    answered(async || api(node, operation, &body).await).await
}

/// Repeats the call while the cluster is unavailable.
async fn call(node: &Node, call: TriggerCall) -> Result<Value, AdminError> {
    answered(async || match node.call(AdminCall::ChangeTrigger(Box::new(call.clone()))).await {
        Err(AdminError::Unavailable(why)) => Err(why),
        result => Ok(result),
    })
    .await
}

/// By default, the trigger and its destination are named `main`, and the table is `t`.
pub(super) async fn create(node: &Node, changes: Value) -> Result<Value, AdminError> {
    let mut request = json!({"name": "main", "table": "t", "options": {}});
    request.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    request["options"].as_object_mut().unwrap().entry("destination").or_insert("main".into());
    call(node, TriggerCall::Create(serde_json::from_value(request).unwrap())).await
}

async fn update(node: &Node, options: Value) -> Value {
    let request = serde_json::from_value(json!({"name": "main", "options": options})).unwrap();
    call(node, TriggerCall::Update(request)).await.unwrap()
}

/// Gives the item `k` these values in turn.
async fn write(node: &Node, values: &str) {
    for value in values.split(' ') {
        put(node, "k", value).await;
    }
}

fn values(records: &[Value]) -> String {
    Vec::from_iter(records.iter().map(|it| it["dynamodb"]["NewImage"]["v"]["S"].as_str().unwrap()))
        .join(" ")
}

fn payload(failure: &Value) -> String {
    values(list(&serde_json::from_str(failure["payload"].as_str().unwrap()).unwrap(), "Records"))
}

pub(super) async fn receives(handler: &Handler, expected: &str) {
    eventually(expected, async || handler.records().len() >= expected.split(' ').count()).await;
    assert_eq!(values(&handler.records()), expected);
}

pub(super) async fn shows(node: &Node, holds: impl Fn(&TriggerProgress) -> bool) {
    answered(async || {
        let rows = status(node).await.triggers;
        if rows.iter().any(&holds) { Ok(()) } else { Err(rows) }
    })
    .await;
}
