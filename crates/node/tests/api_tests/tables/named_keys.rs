//! Which `KMSMasterKeyId` nodes with named keys accept, and which key a table then requires.

use crate::api_tests::{REGIONS, Served, ask, ask_in, back_up, recover, told};
use crate::cluster_tests::harness::testing::Cluster;
use meridian_api::backend::Backend;
use meridian_wire::Operation;
use object_store::memory::InMemory;
use std::sync::Arc;

const SSE: &str = r#"{"Enabled":true,"SSEType":"KMS","KMSMasterKeyId":"KEY"}"#;

fn table(name: &str) -> String {
    format!(
        r#"{{"TableName":"{name}","BillingMode":"PAY_PER_REQUEST","SSESpecification":{SSE},
            "KeySchema":[{{"AttributeName":"a","KeyType":"HASH"}}],
            "AttributeDefinitions":[{{"AttributeName":"a","AttributeType":"S"}}]}}"#
    )
}

/// A request is refused with an unknown key, and accepted with this one.
async fn only_with(
    served: &Served,
    key: &str,
    operation: Operation,
    body: &str,
) -> serde_json::Value {
    let refused = ask(served, operation, &body.replace("KEY", "alias/nobody")).await.unwrap_err();
    let text = refused.message().unwrap();
    assert_eq!(refused.row().name, "ValidationException");
    assert!(text.contains("Key 'alias/nobody' does not exist"), "{text}");
    told(served, operation, &body.replace("KEY", key)).await
}

async fn stored(served: &Served, region: usize, name: &str) -> String {
    served.settled().await;
    let table = served.cluster.node(region + 1).table(name).unwrap();
    table.definition.key_in(REGIONS[region]).unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_tables_choose_among_the_named_keys() {
    let served = Served::start_with_keys(1, Some(Arc::new(InMemory::new())), &["a", "b"]).await;
    let made = only_with(&served, "alias/a", Operation::CreateTable, &table("source")).await;
    let shown = made["TableDescription"]["SSEDescription"]["KMSMasterKeyArn"].as_str().unwrap();
    only_with(&served, shown, Operation::CreateTable, &table("same")).await;
    assert_eq!(stored(&served, 0, "same").await, "named-key:alias/a");
    only_with(&served, "alias/aws/dynamodb", Operation::CreateTable, &table("managed")).await;
    assert_eq!(stored(&served, 0, "managed").await, "alias/aws/dynamodb");

    recover(&served, 0, "source").await;
    let backup = format!(r#""BackupArn":"{}""#, back_up(&served, 0, "source").await);
    let latest = r#""SourceTableName":"source","UseLatestRestorableTime":true"#;
    for (operation, from, name) in [
        (Operation::RestoreTableFromBackup, backup.as_str(), "backup"),
        (Operation::RestoreTableToPointInTime, latest, "latest"),
    ] {
        told(&served, operation, &format!(r#"{{{from},"TargetTableName":"{name}"}}"#)).await;
        assert_eq!(stored(&served, 0, name).await, "named-key:alias/a");
        let body =
            format!(r#"{{{from},"TargetTableName":"{name}-b","SSESpecificationOverride":{SSE}}}"#);
        let made = only_with(&served, "b", operation, &body).await.to_string();
        assert!(made.contains(r#":key/b""#), "{made}");
        assert_eq!(stored(&served, 0, &format!("{name}-b")).await, "named-key:b");
    }
    let body = format!(
        r#"{{"S3BucketSource":{{"S3Bucket":"bucket"}},"InputFormat":"CSV","TableCreationParameters":{}}}"#,
        table("imported")
    );
    only_with(&served, "b", Operation::ImportTable, &body).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_and_its_replica_change_their_keys() {
    let served = Served::start_with_keys(2, None, &["a", "b", "c"]).await;
    only_with(&served, "a", Operation::CreateTable, &table("global")).await;
    let update = format!(r#"{{"TableName":"global","SSESpecification":{SSE}}}"#);
    only_with(&served, "b", Operation::UpdateTable, &update).await;
    let create = r#"{"TableName":"global","ReplicaUpdates":[{"Create":{"RegionName":"us-test-1","KMSMasterKeyId":"KEY"}}]}"#;
    only_with(&served, "c", Operation::UpdateTable, create).await;
    assert_eq!(stored(&served, 1, "global").await, "named-key:c");
    ask_in(&served, 1, Operation::UpdateTable, &update.replace("KEY", "a")).await.unwrap();
    assert_eq!(stored(&served, 1, "global").await, "named-key:a");
    assert_eq!(stored(&served, 0, "global").await, "named-key:b");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_without_named_keys_accepts_only_the_managed_key() {
    let cluster = Cluster::start_with(1, |options| {
        options.options.region = REGIONS[0].to_owned();
        options.require_named_keys = true;
    });
    let served = Served { cluster: cluster.await };
    let made =
        only_with(&served, "alias/aws/dynamodb", Operation::CreateTable, &table("managed")).await;
    let shown = made["TableDescription"]["SSEDescription"]["KMSMasterKeyArn"].as_str().unwrap();
    only_with(&served, shown, Operation::CreateTable, &table("same")).await;
    assert_eq!(stored(&served, 0, "same").await, "alias/aws/dynamodb");
    let update = format!(r#"{{"TableName":"managed","SSESpecification":{SSE}}}"#);
    let refused = ask(&served, Operation::UpdateTable, &update).await.unwrap_err();
    assert!(refused.message().unwrap().contains("Key 'KEY' does not exist"));
}
