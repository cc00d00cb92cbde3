//! The creation times and the rollover of shards, as a consumer sees them.

use super::{api, ask, streaming_region, values, write};
use crate::cluster_tests::list;
use crate::cluster_tests::sleep::idle::fall_asleep;
use crate::cluster_tests::splits::split_all;
use meridian_api::backend::Backend;
use meridian_node::Node;
use meridian_wire::arn::stream_arn;
use meridian_wire::{ApiError, Operation};
use serde_json::{Value, json};

const HOUR_MS: u64 = 3_600_000;

fn arn(node: &Node) -> String {
    stream_arn(&node.context.options.region, "t", &node.table("t").unwrap().stream_label().unwrap())
}

/// Lists them in pages of three.
async fn shards(node: &Node, filter: Value) -> Vec<Value> {
    let mut all = Vec::new();
    let mut request = json!({"StreamArn": arn(node), "Limit": 3, "ShardFilter": filter});
    loop {
        let mut page =
            ask(node, Operation::DescribeStream, request.clone()).await["StreamDescription"].take();
        all.extend_from_slice(list(&page, "Shards"));
        request["ExclusiveStartShardId"] = page["LastEvaluatedShardId"].take();
        if request["ExclusiveStartShardId"].is_null() {
            return all;
        }
    }
}

fn created_ms(shard: &Value) -> u64 {
    shard["ShardId"].as_str().unwrap()[8..28].parse().unwrap()
}

fn ending(shard: &Value) -> Option<&str> {
    shard["SequenceNumberRange"]["EndingSequenceNumber"].as_str()
}

fn from_start(node: &Node, shard: &Value) -> Value {
    json!({"StreamArn": arn(node), "ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"})
}

/// Reads the shards in their listed order, and checks their lineage, their ranges and that exactly the closed ones end.
pub(super) async fn read_all(node: &Node) -> String {
    let all = shards(node, Value::Null).await;
    let mut records = Vec::new();
    for (at, shard) in all.iter().enumerate() {
        let children = Vec::from_iter(
            all[at..].iter().filter(|it| it["ParentShardId"] == shard["ShardId"]).cloned(),
        );
        assert_eq!(
            shards(node, json!({"Type": "CHILD_SHARDS", "ShardId": shard["ShardId"]})).await,
            children
        );
        assert_eq!(children.is_empty(), ending(shard).is_none(), "{shard}");
        let iterator = ask(node, Operation::GetShardIterator, from_start(node, shard)).await;
        let page = ask(node, Operation::GetRecords, iterator).await;
        assert_eq!(page["NextShardIterator"].is_null(), ending(shard).is_some(), "{shard}");
        let range = shard["SequenceNumberRange"]["StartingSequenceNumber"].as_str().unwrap()
            ..=ending(shard).unwrap_or("9");
        for record in list(&page, "Records") {
            assert!(
                range.contains(&record["dynamodb"]["SequenceNumber"].as_str().unwrap()),
                "{record} {shard}"
            );
            records.push(record.clone());
        }
    }
    values(&records)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shards_roll_over_while_they_sleep_carry_their_creation_time_and_expire() {
    let region = streaming_region().await;
    let node = region.node(1);
    write(node, "a").await;
    let first = shards(node, Value::Null).await;
    fall_asleep(region.nodes.values()).await;
    region.pass(9 * HOUR_MS).await;
    let rolled = shards(node, Value::Null).await;
    let hours = rolled.iter().map(|it| (created_ms(it) - created_ms(&first[0])) / HOUR_MS);
    assert_eq!(Vec::from_iter(hours), [0, 0, 4, 4, 8, 8]);
    assert!(
        region.nodes.values().all(|it| it.context.hosting.partitions().is_empty()),
        "listing wakes nothing"
    );
    assert_eq!(read_all(node).await, "a");

    write(node, "b").await;
    let split_ms = node.now_ms() - 250;
    split_all(node, "t").await;
    write(node, "c").await;
    let children = shards(node, Value::Null).await.split_off(6);
    assert_eq!(children.iter().filter(|it| created_ms(it) >= split_ms).count(), 4);
    region.pass(20 * HOUR_MS).await;
    write(node, "d").await;
    assert_eq!(read_all(node).await, "b c d");
    let expired = api(node, Operation::GetShardIterator, &from_start(node, &first[0])).await;
    assert!(matches!(expired, Err(ApiError::ResourceNotFound(_))), "{expired:?}");
    region.stop().await;
}
