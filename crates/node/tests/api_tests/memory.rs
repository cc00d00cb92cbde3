//! Requests on a node whose memory other requests have taken.

use super::{Served, ask, make_table, told};
use meridian_api::memory::Reservation;
use meridian_api::{Backend, Consistency};
use meridian_base::limits::BATCH_BYTES_MAX;
use meridian_model::{AttributeValue, Key, LazyItem};
use meridian_partition::Get;
use meridian_replica::messages::items::{
    Destination, ItemRequest, decode_response, encode_request,
};
use meridian_wire::{ApiError, Operation};
use serde_json::{Value, json};

const LARGE_BYTES: usize = 300_000;
/// Holds the result for two large items, but not for three.
const FREE_BYTES: usize = 2 << 20;

fn key(number: usize) -> Value {
    json!({"a": {"S": number.to_string()}})
}

async fn fill(served: &Served, table: &str, items: usize, bytes: usize) {
    make_table(served, table).await;
    for number in 0..items {
        let mut item = key(number);
        item["v"] = json!({"S": "x".repeat(bytes)});
        let put = json!({"TableName": table, "Item": item});
        told(served, Operation::PutItem, &put.to_string()).await;
    }
}

/// Takes all the memory that large requests may use, except `free_bytes`.
fn take_memory(served: &Served, free_bytes: usize) -> Reservation {
    let memory = served.node().request_memory();
    let _free = memory.reserve_result(free_bytes).unwrap();
    let mut taken = memory.begin(None);
    while taken.grow(1 << 20).is_ok() {}
    taken
}

/// Returns the numbers of items and of unprocessed keys.
async fn batch_get(served: &Served, table: &str, keys: usize) -> (usize, usize) {
    let keys: Vec<Value> = (0..keys).map(key).collect();
    let request = json!({"RequestItems": {table: {"Keys": keys}}});
    let response = told(served, Operation::BatchGetItem, &request.to_string()).await;
    let count = |list: &Value| list.as_array().map_or(0, Vec::len);
    (count(&response["Responses"][table]), count(&response["UnprocessedKeys"][table]["Keys"]))
}

async fn is_throttled(served: &Served, operation: Operation, request: &Value) -> bool {
    matches!(ask(served, operation, &request.to_string()).await, Err(ApiError::Throttling(..)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batches_and_pages_shrink_to_the_free_memory() {
    let served = Served::start(1).await;
    fill(&served, "large", 60, LARGE_BYTES).await;
    let fitting = BATCH_BYTES_MAX / LARGE_BYTES;
    assert_eq!(batch_get(&served, "large", 60).await, (fitting, 60 - fitting));
    let _taken = take_memory(&served, FREE_BYTES);
    assert_eq!(batch_get(&served, "large", 60).await, (1, 59));
    let page = told(&served, Operation::Scan, r#"{"TableName":"large"}"#).await;
    assert!(page["Count"] == 1 && page["LastEvaluatedKey"].is_object());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_memory_only_large_reads_are_throttled() {
    let served = Served::start(1).await;
    fill(&served, "large", 2, LARGE_BYTES).await;
    fill(&served, "small", 20, 100).await;
    let get = |table: &str| json!({"TableName": table, "Key": key(0)});
    let requests = |table: &str| {
        let select = format!("SELECT * FROM \"{table}\" WHERE a = '0'");
        [
            (Operation::GetItem, get(table)),
            (Operation::BatchGetItem, json!({"RequestItems": {table: {"Keys": [key(0)]}}})),
            (Operation::TransactGetItems, json!({"TransactItems": [{"Get": get(table)}]})),
            (Operation::ExecuteStatement, json!({"Statement": select})),
            (Operation::Scan, json!({"TableName": table})),
        ]
    };
    let _taken = take_memory(&served, 0);
    for (operation, request) in requests("large") {
        assert!(is_throttled(&served, operation, &request).await, "{operation:?}");
    }
    for (operation, request) in requests("small") {
        told(&served, operation, &request.to_string()).await;
    }
    assert_eq!(batch_get(&served, "small", 20).await, (20, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_returns_a_large_item_is_throttled_before_it_is_applied() {
    let served = Served::start(1).await;
    fill(&served, "large", 1, LARGE_BYTES).await;
    let update = json!({
        "TableName": "large", "Key": key(0), "ReturnValues": "ALL_NEW",
        "UpdateExpression": "ADD n :one", "ExpressionAttributeValues": {":one": {"N": "1"}},
    });
    told(&served, Operation::UpdateItem, &update.to_string()).await;
    let taken = take_memory(&served, 0);
    assert!(is_throttled(&served, Operation::UpdateItem, &update).await);
    drop(taken);
    let response = told(&served, Operation::UpdateItem, &update.to_string()).await;
    assert_eq!(response["Attributes"]["n"]["N"], "2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_items_of_a_cancelled_transaction_stay_encoded_and_need_memory() {
    let served = Served::start(1).await;
    fill(&served, "large", 1, LARGE_BYTES).await;
    let request = json!({"TransactItems": [{"ConditionCheck": {
        "TableName": "large", "Key": key(0), "ConditionExpression": "attribute_not_exists(a)",
        "ReturnValuesOnConditionCheckFailure": "ALL_OLD",
    }}]});
    let response = ask(&served, Operation::TransactWriteItems, &request.to_string()).await;
    let Err(ApiError::TransactionCanceled(reasons)) = response else { panic!("not cancelled") };
    assert!(matches!(reasons[0].item, Some(LazyItem::Encoded(_))));
    let _taken = take_memory(&served, 0);
    assert!(is_throttled(&served, Operation::TransactWriteItems, &request).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_read_for_a_peer_needs_memory() {
    let served = Served::start(1).await;
    fill(&served, "large", 1, 400_000).await;
    let context = &served.node().context;
    let catalog = context.catalog();
    let key = Key { partition: AttributeValue::S("0".to_owned()), sort: None };
    let table = catalog.table("large").unwrap().id;
    let partition = catalog.partition_at(table, key.encode().as_bytes()).unwrap().id;
    let get = ItemRequest::Get(Get { key }, Consistency::Eventual);
    let message = encode_request(Destination::Partition(partition), &get);
    let _taken = take_memory(&served, 0);
    // Each response keeps its memory until it has been sent.
    let mut unsent = Vec::new();
    for _ in 0..1000 {
        let response = context.items.serve(&message).await.unwrap();
        if decode_response(&response).unwrap().response.is_err() {
            assert!(!unsent.is_empty());
            return;
        }
        unsent.push(response);
    }
    panic!("no read was refused");
}
