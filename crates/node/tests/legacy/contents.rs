//! Compares the items, indexes, stream, settings and access keys of running nodes with their fixture's manifest.
//!
//! Every comparison is repeated until it succeeds, because replication, indexes and expiry are asynchronous.

use super::fixture::{Fixture, list};
use crate::cluster_tests::harness::accounts::send_to;
use crate::cluster_tests::harness::testing::{TIMEOUT, eventually};
use meridian_node::Node;
use meridian_runtime as rt;
use meridian_wire::Operation;
use serde_json::{Value, json};
use std::time::Duration;

/// Longer than the harness's interval, because an attempt can read a whole table.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub async fn retry<T>(mut attempt: impl AsyncFnMut() -> Result<T, String>) -> T {
    let deadline = rt::now() + TIMEOUT;
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(reason) => assert!(rt::now() < deadline, "{reason}"),
        }
        rt::sleep(RETRY_INTERVAL).await;
    }
}

pub async fn request(node: &Node, operation: Operation, body: &Value) -> Result<Value, String> {
    let response = send_to(node, &(operation, body.clone())).await;
    response.map_err(|error| format!("{} {body}: {error:?}", operation.name()))
}

/// Waits until a Scan returns exactly these items, in any order.
async fn check_scan(node: &Node, scan: &Value, expected: &[Value]) {
    retry(async || {
        let mut scan = scan.clone();
        let mut found = Vec::new();
        loop {
            let page = request(node, Operation::Scan, &scan).await?;
            found.extend_from_slice(list(&page["Items"]));
            let Some(last) = page.get("LastEvaluatedKey") else { break };
            scan["ExclusiveStartKey"] = last.clone();
        }
        let place = format!("{scan} on node {}", node.context.id());
        if let Some(missing) = expected.iter().find(|item| !found.contains(item)) {
            return Err(format!("{place} lacks {missing}"));
        }
        if found.len() != expected.len() {
            return Err(format!("{place} has {} items, not {}", found.len(), expected.len()));
        }
        Ok(())
    })
    .await;
}

/// Checks a table. One whose items have a `rank` is `orders` or a restored copy, and also has indexes.
pub async fn check_table(node: &Node, table: &str, items: &[Value]) {
    check_scan(node, &json!({"TableName": table}), items).await;
    let indexed: Vec<Value> =
        items.iter().filter(|item| item.get("rank").is_some()).cloned().collect();
    if indexed.is_empty() {
        return;
    }
    for index in ["by-rank", "by-writer"] {
        check_scan(node, &json!({"TableName": table, "IndexName": index}), &indexed).await;
    }
}

/// The manifest omits the session that expired while the nodes were down.
pub async fn check_regional_tables(fixture: &Fixture) {
    for (table, items) in fixture.manifest["regional_tables"].as_object().unwrap() {
        check_table(fixture.home(), table, list(items)).await;
    }
}

/// The record of `orders` exists only if the global group's log was replayed under the rules of its feature level.
pub async fn check_global_record(fixture: &Fixture) {
    let regions = fixture.regions().len();
    if regions == 1 {
        return;
    }
    for node in fixture.nodes.values() {
        eventually("the global state has every replica of the table", async || {
            let state = node.context.control.global_state();
            state.tables().get("orders").is_some_and(|table| table.replicas.len() == regions)
        })
        .await;
    }
}

pub async fn check_orders(fixture: &Fixture) {
    for node in fixture.regions() {
        check_table(node, "orders", list(&fixture.manifest["orders"])).await;
    }
}

/// Whether `found` is `expected`, apart from fields that later releases have added.
fn includes(found: &Value, expected: &Value) -> bool {
    match expected {
        Value::Object(fields) => fields.iter().all(|(name, field)| includes(&found[name], field)),
        _ => found == expected,
    }
}

/// Replaces the text of a policy by its meaning. Release 0.1.0 returned the text as it was stored, and later releases
/// return a canonical form, which orders the members and names an account by its root user.
fn with_parsed_policy(mut response: Value) -> Value {
    if let Some(text) = response["Policy"].as_str() {
        let text = text.replace("arn:aws:iam::000000000000:root", "000000000000");
        response["Policy"] = serde_json::from_str(&text).unwrap();
    }
    response
}

/// Checks the recorded descriptions of tables, and the queries of indexes.
pub async fn check_responses(fixture: &Fixture) {
    for recorded in list(&fixture.manifest["responses"]) {
        let operation = Operation::from_name(recorded["operation"].as_str().unwrap()).unwrap();
        let expected = with_parsed_policy(recorded["response"].clone());
        retry(async || {
            let found = request(fixture.home(), operation, &recorded["request"]).await?;
            let found = with_parsed_policy(found);
            if includes(&found, &expected) {
                return Ok(());
            }
            Err(format!("{found} differs from {recorded}"))
        })
        .await;
    }
}

async fn read_stream(node: &Node, arn: &Value) -> Result<Vec<Value>, String> {
    let stream = request(node, Operation::DescribeStream, &json!({"StreamArn": arn})).await?;
    let mut records = Vec::new();
    for shard in list(&stream["StreamDescription"]["Shards"]) {
        let shard = &shard["ShardId"];
        let start =
            json!({"StreamArn": arn, "ShardId": shard, "ShardIteratorType": "TRIM_HORIZON"});
        let first = request(node, Operation::GetShardIterator, &start).await?;
        let mut iterator = first["ShardIterator"].clone();
        while !iterator.is_null() {
            let next = json!({"ShardIterator": iterator});
            let page = request(node, Operation::GetRecords, &next).await?;
            if list(&page["Records"]).is_empty() {
                break;
            }
            for record in list(&page["Records"]) {
                let mut change = record["dynamodb"].clone();
                change["ShardId"] = shard.clone();
                records.push(change);
            }
            iterator = page["NextShardIterator"].clone();
        }
    }
    Ok(records)
}

/// The recorded changes keep their positions, and the stream also has the writes that followed them.
pub async fn check_stream(fixture: &Fixture) {
    let stream = &fixture.manifest["stream"];
    let mut expected = list(&stream["records"]).to_vec();
    expected.extend(list(&fixture.manifest["orders"]).iter().map(|item| json!({"NewImage": item})));
    retry(async || {
        let found = read_stream(fixture.home(), &stream["arn"]).await?;
        for change in &expected {
            if !found.iter().any(|record| includes(record, change)) {
                return Err(format!("the stream lacks {change}"));
            }
        }
        Ok(())
    })
    .await;
}

pub async fn check_access_key(fixture: &Fixture) {
    let Some(expected) = fixture.manifest.get("access_key") else { return };
    let id = expected["id"].as_str().unwrap();
    for node in fixture.nodes.values() {
        let key = retry(async || {
            node.identities.access_key(id)?.ok_or_else(|| format!("the key {id} is unknown"))
        })
        .await;
        assert_eq!(expected["secret"], key.credential.secret());
        assert!(!key.admin.is_empty(), "the key's user has lost its admin permission");
    }
}

/// Writes an item in every region, and waits until all regions and indexes have them.
pub async fn check_new_writes(fixture: &Fixture) {
    let mut items = list(&fixture.manifest["orders"]).to_vec();
    for node in fixture.regions() {
        let region = json!({"S": node.context.options.region});
        let item = json!({"id": region, "number": {"N": "1"}, "writer": region, "rank": region});
        let put = json!({"TableName": "orders", "Item": item});
        retry(async || request(node, Operation::PutItem, &put).await).await;
        items.push(item);
    }
    for node in fixture.regions() {
        check_table(node, "orders", &items).await;
    }
}
