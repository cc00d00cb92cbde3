//! Resumption, cancellation, and the tables that a bulk put writes to.

use super::{
    Bucket, TABLE, call, cluster, create_table, describe, item_count, outcome, request, row,
    row_with, start, start_slow,
};
use crate::cluster_tests::harness::accounts::add_replica;
use crate::cluster_tests::harness::faulty_store::Fault;
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{Cluster, answered, change, eventually};
use meridian_admin::fault::{self, FaultKind, Target, Traffic};
use meridian_api::Backend;
use meridian_node::admin::operations::cancel_operation;
use meridian_node::admin::operations::list_operations;
use meridian_storage::EngineKind;
use meridian_wire::{ApiError, Operation};
use object_store::ObjectStoreExt;
use serde_json::{Value, json};

async fn region_with_bucket() -> (Region, Bucket) {
    let mut region = Region::start(EngineKind::Lsm).await;
    let bucket = Bucket::new();
    region.stop_nodes().await;
    region.buckets = bucket.configuration();
    for id in 1..=3 {
        region.start_node(id).await;
    }
    region.is_ready().await;
    (region, bucket)
}

/// Stops the leader when it has written the second of two batches, but cannot upload its report. Of 5,000 rows, every
/// hundredth is invalid, and the next one has a false condition. The condition of the others holds only once.
async fn interrupt(meanwhile: impl AsyncFnOnce(&Bucket)) -> (Region, u64, Bucket, Value) {
    let (mut region, bucket) = region_with_bucket().await;
    let rows = (0..5000).map(|key| match key % 100 {
        0 => row(key, "x").replace("pk", "other"),
        1 => row_with(key, "x", r#","ConditionExpression":"attribute_exists(pk)""#),
        _ => row_with(key, "x", r#","ConditionExpression":"attribute_not_exists(pk)""#),
    });
    bucket.put("a", rows.collect()).await;
    bucket.0.set(Fault::Rejects("condition-check-failures/output-00001"));
    let node = region.node(1);
    create_table(node).await;
    let operation = start(node, None, &request()).await;
    eventually("the second batch is written", async || {
        bucket.0.names("/errors/").await.len() == 2
            && describe(node, &operation).await["ProcessedItemCount"] == 4096
    })
    .await;
    meanwhile(&bucket).await;
    let leader = region.region_leader().await;
    region.stop_node(leader).await;
    bucket.0.set(Fault::None);
    (region, leader % 3 + 1, bucket, operation)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_counts_and_reports_every_row_once() {
    let (region, survivor, bucket, operation) = interrupt(async |_| ()).await;
    let node = region.node(survivor);
    assert_eq!(outcome(node, &operation).await, json!(["COMPLETED_WITH_ERRORS", null, 5000, 50]));
    assert_eq!(item_count(node).await, 4900);
    assert_eq!(
        describe(node, &operation).await["BulkOperationUsage"][0]["BulkPutBytes"],
        4900 * 1024
    );
    for (report, first) in [("/errors/", 0), ("/condition-check-failures/", 1)] {
        assert_eq!(bucket.reported_rows(report).await, Vec::from_iter((first..5000).step_by(100)));
    }
    assert_eq!(bucket.manifest().await, json!([["FULLY_PROCESSED", [[0, 4999]]]]));
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_does_not_resume_in_changed_input() {
    let (region, survivor, _, operation) =
        interrupt(async |bucket| bucket.put("0", row(0, "x")).await).await;
    assert_eq!(
        outcome(region.node(survivor), &operation).await,
        json!(["FAILED", "InputChanged", 4096, 41])
    );
    let message = describe(region.node(survivor), &operation).await["FailureMessage"].to_string();
    assert!(message.contains("Up to 4096 rows after those in ProcessedItemCount"), "{message}");
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_that_is_deleted_after_the_listing_fails_the_operation() {
    let (cluster, bucket) = cluster(1).await;
    let node = cluster.node(1);
    bucket.put("a", row(1, "x") + "{}").await;
    bucket.put("b", row(2, "x")).await;
    bucket.0.set(Fault::Rejects("/errors/"));
    let operation = start(node, None, &request()).await;
    eventually("the first object is loaded", async || item_count(node).await == 1).await;
    bucket.0.delete(&"in/b".into()).await.unwrap();
    bucket.0.set(Fault::None);
    assert_eq!(outcome(node, &operation).await, json!(["FAILED", "InputNotFullyProcessed", 2, 1]));
    assert_eq!(bucket.manifest().await[1], json!(["NOT_AVAILABLE", []]));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operation_keeps_its_rate_and_blocks_its_table_until_it_is_cancelled() {
    let (cluster, bucket) = cluster(2).await;
    let node = cluster.node(1);
    bucket.put("unread", row(0, "x")).await;
    let operation = start_slow(node, None, &bucket).await;
    let replica =
        json!({"TableName": TABLE, "ReplicaUpdates": [{"Create": {"RegionName": "region-2"}}]});
    for (excluded, body) in
        [(Operation::StartBulkPutItems, request()), (Operation::UpdateTable, replica)]
    {
        let error = call(node, None, excluded, &body).await.unwrap_err();
        assert!(
            matches!(&error, ApiError::ResourceInUse(text) if text.contains("bulk operation")),
            "{error:?}"
        );
    }
    eventually("several chunks are written", async || item_count(node).await > 1000).await;
    let cancel =
        async || call(node, None, Operation::CancelBulkOperation, &operation).await.unwrap();
    assert_eq!(cancel().await["BulkOperationStatus"], "CANCELLING");
    let ended = outcome(node, &operation).await;
    let written = item_count(node).await;
    assert_eq!(ended, json!(["CANCELLED", "Cancelled", written, 0]));
    assert_eq!(
        bucket.manifest().await,
        json!([["PARTIALLY_PROCESSED", [[0, written - 1]]], ["NOT_PROCESSED", []]])
    );
    assert_eq!(cancel().await["BulkOperationStatus"], "CANCELLED");
    let described = describe(node, &operation).await;
    let seconds = described["EndTime"].as_f64().unwrap() - described["StartTime"].as_f64().unwrap();
    assert!(!described["FailureMessage"].to_string().contains("Up to"), "{described}");
    assert!(written as f64 <= 1024.0 * seconds + 256.0, "{described}");
    add_replica(&cluster, TABLE, 2).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_cancels_an_operation_whose_bucket_hangs() {
    let (cluster, bucket) = cluster(1).await;
    let node = cluster.node(1);
    bucket.0.set(Fault::Hangs);
    let operation = start(node, None, &request()).await;
    let listed = list_operations(node).await.operations;
    let id = &listed.iter().find(|it| it.id.starts_with("bulk-put/")).unwrap().id;
    answered(async || cancel_operation(node, id).await).await;
    assert_eq!(outcome(node, &operation).await, json!(["CANCELLED", "Cancelled", 0, 0]));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleting_the_table_fails_the_operation_and_spares_a_table_of_the_same_name() {
    let (cluster, bucket) = cluster(1).await;
    let node = cluster.node(1);
    let operation = start_slow(node, None, &bucket).await;
    change(async || node.delete_table(TABLE).await, || node.table(TABLE).is_none()).await;
    eventually("the table is deleted", async || node.table(TABLE).is_none()).await;
    create_table(node).await;
    assert_eq!(outcome(node, &operation).await[1], "TableNotFound");
    assert_eq!(item_count(node).await, 0);
    cluster.stop().await;
}

async fn load_and_read_everywhere(cluster: Cluster, bucket: Bucket) {
    bucket.put("a", row(1, "x") + &row(2, "x")).await;
    let node = cluster.node(1);
    let request = request();
    // It is refused until all replicas are active.
    answered(async || call(node, None, Operation::StartBulkPutItems, &request).await).await;
    assert_eq!(
        outcome(node, &start(node, None, &request).await).await,
        json!(["COMPLETED", null, 2, 0])
    );
    for node in &cluster.nodes {
        eventually("the region has the items", async || {
            let page = call(node, None, Operation::Scan, &json!({"TableName": TABLE})).await;
            page.is_ok_and(|page| page["Count"] == 2)
        })
        .await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_go_to_the_write_region_and_are_replicated() {
    let (cluster, bucket) = cluster(2).await;
    add_replica(&cluster, TABLE, 2).await;
    let replication = &cluster.node(1).replication;
    answered(async || replication.move_tables(vec![TABLE.into()], Some("region-2".into())).await)
        .await;
    load_and_read_everywhere(cluster, bucket).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_strong_table_is_loaded() {
    let (cluster, bucket) = cluster(3).await;
    let node = cluster.node(1);
    let convert =
        async || node.make_strong(TABLE, vec!["region-2".into(), "region-3".into()], None).await;
    change(convert, || node.table(TABLE).unwrap().strong().is_some()).await;
    load_and_read_everywhere(cluster, bucket).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_a_quorum_writes_no_further_chunk() {
    let (region, bucket) = region_with_bucket().await;
    create_table(region.node(1)).await;
    start_slow(region.node(1), None, &bucket).await;
    // No node can succeed the leader, so every later write is its own.
    let kind = FaultKind::Isolate { traffic: Traffic::Control };
    let faults = [1, 2, 3].map(|node| fault::Fault {
        id: format!("f{node}"),
        kind: kind.clone(),
        target: Target::Node { node },
    });
    (1..=3).for_each(|id| region.node(id).faults.set_network_faults(&faults));
    let before = item_count(region.node(1)).await;
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    let after = item_count(region.node(1)).await;
    assert!(after <= before + 256, "{before} items became {after}");
    (1..=3).for_each(|id| region.node(id).faults.set_network_faults(&[]));
    eventually("it continues", async || item_count(region.node(1)).await > after + 256).await;
    region.stop().await;
}
