//! Shards that were closed, by turning the stream off or by a split.

use meridian_wire::Operation;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

use crate::api_tests::{Served, ask, make_table};
use crate::cluster_tests::splits::split_all;

async fn told(served: &Served, operation: Operation, body: Value) -> Value {
    let answer = ask(served, operation, &body.to_string()).await.expect("it is answered");
    serde_json::from_str(&answer).unwrap_or(Value::Null)
}

async fn put(served: &Served, key: &str) {
    let item = json!({"TableName": "table", "Item": {"a": {"S": key}}});
    told(served, Operation::PutItem, item).await;
}

async fn turn(served: &Served, specification: Value) -> Value {
    let body = json!({"TableName": "table", "StreamSpecification": specification});
    told(served, Operation::UpdateTable, body).await["TableDescription"]["LatestStreamArn"].clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_shard_ends_with_its_last_record() {
    let served = Served::start(1).await;
    make_table(&served, "table").await;
    let on = json!({"StreamEnabled": true, "StreamViewType": "KEYS_ONLY"});
    let arn = turn(&served, on).await;
    for key in 0..20 {
        put(&served, &format!("before {key}")).await;
    }
    turn(&served, json!({"StreamEnabled": false})).await;
    for key in 0..20 {
        put(&served, &format!("after {key}")).await;
    }
    let described = told(&served, Operation::DescribeStream, json!({"StreamArn": arn})).await;
    let shards = described["StreamDescription"]["Shards"].as_array().unwrap().clone();
    let mut keys = BTreeSet::new();
    for shard in shards {
        let from = json!({"StreamArn": arn, "ShardId": shard["ShardId"],
            "ShardIteratorType": "TRIM_HORIZON"});
        let iterator = told(&served, Operation::GetShardIterator, from).await;
        let iterator = json!({"ShardIterator": iterator["ShardIterator"]});
        let read = told(&served, Operation::GetRecords, iterator).await;
        let read = read["Records"].as_array().unwrap();
        let key = |record: &Value| record["dynamodb"]["Keys"]["a"]["S"].as_str().map(str::to_owned);
        keys.extend(read.iter().filter_map(key));
        let range = &shard["SequenceNumberRange"];
        let last = read.last().map(|last| &last["dynamodb"]["SequenceNumber"]);
        assert_eq!(
            last.unwrap_or(&range["StartingSequenceNumber"]),
            &range["EndingSequenceNumber"]
        );
    }
    let is_told = |key: u32| keys.contains(&format!("before {key}"));
    assert!((0..20).all(is_told), "{keys:?}");
}

/// The keys of all records of a shard, and whether the shard has ended.
async fn read_shard(served: &Served, arn: &Value, shard: &Value) -> (Vec<(String, String)>, bool) {
    let from = json!({"StreamArn": arn, "ShardId": shard["ShardId"], "ShardIteratorType": "AT_SEQUENCE_NUMBER",
        "SequenceNumber": shard["SequenceNumberRange"]["StartingSequenceNumber"]});
    let iterator = told(served, Operation::GetShardIterator, from).await;
    let read =
        told(served, Operation::GetRecords, json!({"ShardIterator": iterator["ShardIterator"]}))
            .await;
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let record = |one: &Value| {
        (text(&one["dynamodb"]["Keys"]["a"]["S"]), text(&one["dynamodb"]["SequenceNumber"]))
    };
    (
        read["Records"].as_array().unwrap().iter().map(record).collect(),
        read["NextShardIterator"].is_null(),
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shards_and_a_scan_in_progress_continue_across_splits() {
    let served = Served::start(1).await;
    make_table(&served, "table").await;
    let arn = turn(&served, json!({"StreamEnabled": true, "StreamViewType": "KEYS_ONLY"})).await;
    let mut scan = json!({"TableName": "table", "Limit": 7});
    let mut scanned = Vec::new();
    for round in 0..3 {
        for key in 0..20 {
            let item = json!({"a": {"S": key.to_string()}, "round": {"N": round.to_string()}});
            told(&served, Operation::PutItem, json!({"TableName": "table", "Item": item})).await;
        }
        let page = told(&served, Operation::Scan, scan.clone()).await;
        scanned.extend(page["Items"].as_array().unwrap().iter().map(|item| item["a"].to_string()));
        scan["ExclusiveStartKey"] = page["LastEvaluatedKey"].clone();
        if round < 2 {
            split_all(&served.cluster.nodes[0], "table").await;
        }
    }
    assert_eq!((scanned.len(), BTreeSet::from_iter(&scanned).len()), (20, 20));

    let described = told(&served, Operation::DescribeStream, json!({"StreamArn": arn})).await;
    let shards = described["StreamDescription"]["Shards"].as_array().unwrap();
    let mut numbers: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (at, shard) in shards.iter().enumerate() {
        let filter = json!({"StreamArn": arn, "ShardFilter": {"Type": "CHILD_SHARDS", "ShardId": shard["ShardId"]}});
        let children = told(&served, Operation::DescribeStream, filter).await["StreamDescription"]
            ["Shards"]
            .clone();
        let listed = Vec::from_iter(
            shards[at..].iter().filter(|one| one["ParentShardId"] == shard["ShardId"]),
        );
        assert_eq!(children, json!(listed));
        let (records, has_ended) = read_shard(&served, &arn, shard).await;
        let is_closed = shard["SequenceNumberRange"]["EndingSequenceNumber"].is_string();
        assert_eq!(
            (has_ended, listed.len()),
            (is_closed, if is_closed { 2 } else { 0 }),
            "{shard}"
        );
        for (key, number) in records {
            numbers.entry(key).or_default().push(number);
        }
    }
    assert_eq!(numbers.len(), 20);
    assert!(numbers.values().all(|all| all.len() == 3 && all.is_sorted()), "{numbers:?}");
}
