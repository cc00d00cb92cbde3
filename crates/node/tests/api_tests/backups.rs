//! Backups and recovery: without an archive, of another region, and of tables that went together.

use crate::api_tests::{Served, ask, back_up, make_table, recover, told};
use crate::cluster_tests::harness::testing::eventually;
use meridian_api::backend::Backend;
use meridian_control::region::{Command, LastBackup, RestoreSource};
use meridian_wire::{ApiError, Operation};
use serde_json::Value;

async fn turn(served: &Served, on: bool) -> Result<String, ApiError> {
    let body = format!(
        r#"{{"TableName":"source","PointInTimeRecoverySpecification":{{"PointInTimeRecoveryEnabled":{on}}}}}"#
    );
    ask(served, Operation::UpdateContinuousBackups, &body).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_an_archive_recovery_can_only_be_turned_off() {
    let served = Served::start_with(1, None).await;
    make_table(&served, "source").await;
    let refused = turn(&served, true).await.expect_err("there is no archive");
    assert_eq!(refused.row().name, "ContinuousBackupsUnavailableException");
    assert!(refused.message().is_some_and(|text| text.contains("archive_dir")));
    assert!(turn(&served, false).await.is_ok());
}

async fn restore_from(served: &Served, region: &str) -> Result<RestoreSource, ApiError> {
    let body = format!(
        r#"{{"SourceTableArn":"arn:aws:dynamodb:{region}:000000000000:table/source","TargetTableName":"copy","UseLatestRestorableTime":true}}"#
    );
    ask(served, Operation::RestoreTableToPointInTime, &body).await?;
    let table = served.node().table("copy");
    Ok(table.and_then(|table| table.restore.clone()).expect("it says from what").source)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_arn_of_a_replica_without_an_archive_restores_the_local_replica() {
    let served = Served::start(2).await;
    make_table(&served, "source").await;
    let add = r#"{"TableName":"source","ReplicaUpdates":[{"Create":{"RegionName":"us-test-1"}}]}"#;
    ask(&served, Operation::UpdateTable, add).await.expect("the replica is added");
    served.settled().await;
    recover(&served, 0, "source").await;
    let source = restore_from(&served, "us-test-1").await.expect("it is restored");
    assert_eq!((source.owner, source.table), (None, served.node().table("source").unwrap().id));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_of_another_region_is_restored_from_that_regions_archive() {
    let served = Served::start(2).await;
    make_table(&served, "source").await;
    recover(&served, 0, "source").await;
    for region in ["us-test-1", "unknown-1"] {
        let refused = restore_from(&served, region).await.expect_err("only the name is the same");
        assert_eq!(refused.row().name, "TableNotFoundException");
        assert!(refused.message().is_some_and(|text| text.contains("use SourceTableName")));
    }

    let body = r#"{"TableName":"source","BillingMode":"PAY_PER_REQUEST",
        "KeySchema":[{"AttributeName":"b","KeyType":"HASH"}],
        "AttributeDefinitions":[{"AttributeName":"b","AttributeType":"S"}]}"#;
    super::ask_in(&served, 1, Operation::CreateTable, body).await.expect("it is made there");
    recover(&served, 1, "source").await;
    let there = served.cluster.node(2).table("source").expect("it was made").id;
    let source = restore_from(&served, "us-test-1").await.expect("it is restored");
    let region = source.owner.map(|owner| owner.region);
    assert_eq!((region.as_deref(), source.table), (Some("us-test-1"), there));
    assert_eq!(source.table_arn, "arn:aws:dynamodb:us-test-1:000000000000:table/source");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tables_deleted_in_one_millisecond_leave_backups_that_are_told_apart() {
    let served = Served::start(1).await;
    for name in ["first", "second"] {
        make_table(&served, name).await;
        recover(&served, 0, name).await;
    }
    let backup = Some(LastBackup { at_ms: served.node().now_ms(), items: 1, bytes: 7 });
    for name in ["first", "second"] {
        let delete = Command::DeleteTable { name: name.to_owned(), force: false, backup };
        let delete = delete.only_for(&served.node().context.record(name).unwrap());
        served
            .node()
            .context
            .control
            .region(&delete)
            .await
            .expect("an answer")
            .expect("it is deleted");
    }
    eventually("both are gone", async || served.node().table_names(None, 1).is_empty()).await;
    let mut seen = Vec::new();
    let mut after = String::new();
    for _ in 0..2 {
        let body = format!(r#"{{"BackupType":"SYSTEM","Limit":1{after}}}"#);
        let page = told(&served, Operation::ListBackups, &body).await;
        let shown = &page["BackupSummaries"][0];
        let last = &page["LastEvaluatedBackupArn"];
        after = format!(r#","ExclusiveStartBackupArn":{last}"#);
        let body = format!(r#"{{"BackupArn":{}}}"#, shown["BackupArn"]);
        let described: Value = told(&served, Operation::DescribeBackup, &body).await;
        let source = &described["BackupDescription"]["SourceTableDetails"];
        assert_eq!(source["TableName"], shown["TableName"]);
        assert_eq!((&source["ItemCount"], &source["TableSizeBytes"]), (&1.into(), &7.into()));
        seen.push(shown["TableName"].as_str().unwrap().to_owned());
    }
    seen.sort_unstable();
    assert_eq!(seen, ["first", "second"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_reports_the_maximum_of_an_index() {
    let served = Served::start(1).await;
    let body = r#"{"TableName":"source","BillingMode":"PAY_PER_REQUEST",
        "KeySchema":[{"AttributeName":"a","KeyType":"HASH"}],
        "AttributeDefinitions":[{"AttributeName":"a","AttributeType":"S"},
            {"AttributeName":"b","AttributeType":"S"}],
        "GlobalSecondaryIndexes":[{"IndexName":"by-b","Projection":{"ProjectionType":"ALL"},
            "KeySchema":[{"AttributeName":"b","KeyType":"HASH"}],
            "OnDemandThroughput":{"MaxReadRequestUnits":7}}]}"#;
    ask(&served, Operation::CreateTable, body).await.expect("the table is made");
    let body = format!(r#"{{"BackupArn":"{}"}}"#, back_up(&served, 0, "source").await);
    let shown = ask(&served, Operation::DescribeBackup, &body).await.expect("it is there");
    assert!(shown.contains(r#""OnDemandThroughput":{"MaxReadRequestUnits":7}"#), "{shown}");
}
