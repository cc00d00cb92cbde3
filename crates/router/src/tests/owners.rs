//! Streams and regional tables, which only one region can serve.

use super::unavailable_tables::world;
use super::*;
use meridian_wire::Operation;

const STREAM: &str = "arn:aws:dynamodb:a:000000000000:table/global/stream/2026-01-01T00:00:00.000";

/// Region `a` has all tables and is in `state`. The traffic has moved to `b`, which reports every table as missing.
async fn left_as(state: &str) -> World {
    let world = world(tolerate_pauses).await;
    for node in &world.nodes {
        node.script.has_tables.store(node.script.name.starts_with('a'), Ordering::SeqCst);
        node.script.records.lock().unwrap()["regions"] =
            json!([{"name": "a", "state": state, "epoch": 2}]);
    }
    world.until(|status| status["region"] == "b").await;
    world
}

/// The status, and the region that responded unless the router did.
pub(super) async fn call(world: &World, operation: Operation, body: Value) -> String {
    let response = respond_to(world.router.local(), &operation.target(), &body.to_string()).await;
    let region = response.headers().get(REGION_HEADER).map_or("router", |it| it.to_str().unwrap());
    format!("{} {region}", response.status().as_u16())
}

#[tokio::test]
async fn a_stream_is_read_in_its_region_and_is_unavailable_until_that_is_removed() {
    let mut world = left_as("Evacuated").await;
    let describe = json!({ "StreamArn": STREAM });
    let position = json!({"StreamArn": STREAM, "ShardId": "s"});
    let read = json!({"ShardIterator": format!("{STREAM}|1|00")});
    assert_eq!(call(&world, Operation::DescribeStream, describe).await, "200 a");
    assert_eq!(call(&world, Operation::GetShardIterator, position).await, "200 a");
    assert_eq!(call(&world, Operation::GetRecords, read.clone()).await, "200 a");
    for other in [json!(STREAM.replace(":a:", ":mars:")), json!("nonsense"), json!(7)] {
        let body = json!({ "StreamArn": other });
        assert_eq!(call(&world, Operation::DescribeStream, body).await, "400 b");
    }

    world.nodes.drain(..2);
    assert_eq!(call(&world, Operation::GetRecords, read.clone()).await, "503 router");
    for node in &world.nodes {
        *node.script.records.lock().unwrap() =
            json!({"applied": 9, "regions": [{"name": "a", "endpoints": []}]});
    }
    world.until(|_| !world.router.shared.removed().is_empty()).await;
    assert_eq!(call(&world, Operation::GetRecords, read).await, "400 b");
}

#[tokio::test]
async fn a_regional_table_is_served_at_home_unless_a_global_table_is_involved() {
    let world = left_as("Evacuated").await;
    let key = json!({"k": {"S": "x"}});
    let item = |table: &str| json!({"TableName": table, "Item": key});
    let transaction =
        |other| json!({"TransactItems": [{"Put": item("local")}, {"Put": item(other)}]});
    let batch = |is_strong: bool| {
        let keys = json!({"Keys": [key], "ConsistentRead": is_strong});
        json!({"RequestItems": {"local": keys, "global": keys}})
    };
    let statements = |other: &str| {
        let one = |table| json!({"Statement": format!("DELETE FROM \"{table}\" WHERE k = 'x'")});
        json!({"Statements": [one("local"), one(other)]})
    };
    for (operation, body, expected) in [
        (Operation::PutItem, item("local"), "200 a"),
        (Operation::PutItem, item("global"), "400 b"),
        (Operation::TransactWriteItems, transaction("local"), "200 a"),
        (Operation::TransactWriteItems, transaction("global"), "503 router"),
        (Operation::BatchGetItem, batch(false), "200 a"),
        (Operation::BatchGetItem, batch(true), "503 router"),
        (Operation::BatchExecuteStatement, statements("local"), "200 a"),
        (Operation::BatchExecuteStatement, statements("global"), "200 b"),
    ] {
        assert_eq!(call(&world, operation, body.clone()).await, expected, "{body}");
    }
}

#[tokio::test]
async fn a_lost_region_serves_no_table() {
    let put = json!({"TableName": "local", "Item": {"k": {"S": "x"}}});
    assert_eq!(call(&left_as("Lost").await, Operation::PutItem, put).await, "503 router");
}

#[tokio::test]
async fn item_requests_follow_their_table_to_an_available_region() {
    let world = world(tolerate_pauses).await;
    for node in &world.nodes {
        let is_home = node.script.name.starts_with('b');
        node.script.has_tables.store(is_home, Ordering::SeqCst);
        let mut tables = vec![
            json!({"name": "removed", "id": 1}),
            json!({"name": "namesake", "id": 2 + u8::from(is_home)}),
        ];
        tables.extend(is_home.then(|| json!({"name": "remote", "id": 4})));
        *node.script.tables.lock().unwrap() = json!({ "tables": tables });
        *node.script.records.lock().unwrap() = json!({"tables_digest": "2"});
    }
    let lists = |region| world.router.shared.tables().names(region).contains("removed");
    world.until(|_| lists(0) && lists(1)).await;
    let item = |table: &str| json!({"TableName": table, "Item": {"k": {"S": "x"}}});
    for (operation, body, expected) in [
        (Operation::PutItem, item("remote"), "200 b"),
        (Operation::PutItem, item("removed"), "200 b"),
        (Operation::PutItem, item("namesake"), "400 a"),
        (Operation::PutItem, item("nowhere"), "400 a"),
        (Operation::DescribeTable, json!({"TableName": "removed"}), "200 b"),
        (Operation::UpdateTable, json!({"TableName": "removed"}), "400 a"),
    ] {
        assert_eq!(call(&world, operation, body.clone()).await, expected, "{body}");
    }
}
