//! Global tables, as each of their regions shows them.

use crate::cluster_tests::harness::testing::suspend_planner;
use meridian_wire::{ApiError, Operation};

use crate::api_tests::{Served, ask, ask_in, back_up, make_table, recover, told};
use crate::cluster_tests::harness::testing::eventually;

async fn update(served: &Served, changes: &str) -> Result<serde_json::Value, ApiError> {
    let body = format!(r#"{{"TableName":"replicas","ReplicaUpdates":[{changes}]}}"#);
    let answer = ask(served, Operation::UpdateTable, &body).await?;
    Ok(serde_json::from_str(&answer).expect("answers are JSON"))
}

fn regions(table: &serde_json::Value) -> Vec<(String, String)> {
    let replicas = table["Replicas"].as_array().expect("a global table");
    let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
    replicas.iter().map(|r| (text(&r["RegionName"]), text(&r["ReplicaStatus"]))).collect()
}

fn pairs(want: &[(&str, &str)]) -> Vec<(String, String)> {
    want.iter().map(|(region, status)| ((*region).to_owned(), (*status).to_owned())).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_that_is_taken_there_changes_nothing_here() {
    let served = Served::start(3).await;
    make_table(&served, "replicas").await;
    let other = r#"{"TableName":"replicas","BillingMode":"PAY_PER_REQUEST",
        "KeySchema":[{"AttributeName":"a","KeyType":"HASH"}],
        "AttributeDefinitions":[{"AttributeName":"a","AttributeType":"S"}]}"#;
    remote_response(&served, Operation::CreateTable, other).await;
    let create = r#"{"Create":{"RegionName":"us-test-1"}}"#;
    let text = "Failed to create a the new replica of table with name: ‘replicas’ because one or more \
                replicas already existed as tables.";
    assert_eq!(update(&served, create).await, Err(ApiError::Validation(text.to_owned())));
    let shown = told(&served, Operation::DescribeTable, r#"{"TableName":"replicas"}"#).await;
    assert!(shown["Table"]["StreamSpecification"].is_null(), "{shown}");
    assert!(shown["Table"]["Replicas"].is_null(), "{shown}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_is_active_and_can_be_deleted_when_its_replicas_are_filled() {
    let served = Served::start(3).await;
    make_table(&served, "replicas").await;
    served.hold().await;
    suspend_planner(served.node(), false);
    update(&served, r#"{"Create":{"RegionName":"us-test-1"}}"#).await.unwrap();
    let named = r#"{"TableName":"replicas"}"#;
    let text = "Attempt to change a resource which is still in use: Table: replicas is being used.";
    let refused = Err(ApiError::ResourceInUse(text.to_owned()));
    eventually("only the other region is not ready", async || {
        ask(&served, Operation::DeleteTable, named).await == refused
    })
    .await;
    let is = |shown: &serde_json::Value, status: &str, other: &[(&str, &str)]| {
        assert_eq!(shown["Table"]["TableStatus"], status, "{shown}");
        assert_eq!(regions(&shown["Table"]), pairs(other));
    };
    let shown = told(&served, Operation::DescribeTable, named).await;
    is(&shown, "UPDATING", &[("us-test-1", "CREATING")]);
    served.go_on();
    let shown = told(&served, Operation::DescribeTable, named).await;
    is(&shown, "ACTIVE", &[("us-test-1", "ACTIVE")]);
    let shown = remote_response(&served, Operation::DescribeTable, named).await;
    is(&shown, "ACTIVE", &[("eu-test-1", "ACTIVE")]);

    let protect = r#"{"TableName":"replicas","DeletionProtectionEnabled":true}"#;
    remote_response(&served, Operation::UpdateTable, protect).await;
    let text = "Cannot delete table replicas in region us-test-1 because it has deletion protection \
                enabled. Disable deletion protection first.";
    let deleted = update(&served, r#"{"Delete":{"RegionName":"us-test-1"}}"#).await;
    assert_eq!(deleted, Err(ApiError::Validation(text.to_owned())));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_s_key_changes_in_its_region() {
    let served = Served::start(3).await;
    make_table(&served, "replicas").await;
    let encrypt = |key: &str| {
        format!(
            r#"{{"TableName":"replicas","SSESpecification":
                {{"Enabled":true,"SSEType":"KMS","KMSMasterKeyId":"{key}"}}}}"#
        )
    };
    told(&served, Operation::UpdateTable, &encrypt("here")).await;
    let create = r#"{"Create":{"RegionName":"us-test-1","KMSMasterKeyId":"there"}}"#;
    update(&served, create).await.unwrap();
    remote_response(&served, Operation::UpdateTable, &encrypt("other")).await;
    let named = r#"{"TableName":"replicas"}"#;
    let keys = |answer: serde_json::Value| {
        let table = &answer["Table"];
        [&table["SSEDescription"]["KMSMasterKeyArn"], &table["Replicas"][0]["KMSMasterKeyId"]]
            .map(|key| key.as_str().unwrap().rsplit('/').next().unwrap().to_owned())
    };
    let here = told(&served, Operation::DescribeTable, named).await;
    assert_eq!(keys(here), ["here", "other"]);
    let there = remote_response(&served, Operation::DescribeTable, named).await;
    assert_eq!(keys(there), ["other", "here"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_arn_of_any_region_of_the_cluster_names_the_table_here() {
    let served = Served::start(3).await;
    make_table(&served, "replicas").await;
    let ask = async |region: &str| {
        let body = format!(r#"{{"TableName":"arn:aws:dynamodb:{region}:0:table/replicas"}}"#);
        ask(&served, Operation::DescribeTable, &body).await
    };
    for region in ["eu-test-1", "us-test-1"] {
        let answer = ask(region).await.expect("the cluster has it");
        assert!(answer.contains(":eu-test-1:000000000000:table/replicas"), "{answer}");
    }
    assert!(ask("mars-north-1").await.is_err());
}

/// The answer of the region `us-test-1`.
async fn remote_response(served: &Served, operation: Operation, body: &str) -> serde_json::Value {
    let answer = ask_in(served, 1, operation, body).await;
    serde_json::from_str(&answer.expect("it is answered")).expect("answers are JSON")
}

fn group(description: &serde_json::Value) -> Vec<String> {
    let group = description["ReplicationGroup"].as_array().expect("a group");
    group.iter().map(|one| one["RegionName"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_operations_of_2017_are_about_the_same_tables() {
    let served = Served::start(3).await;
    make_table(&served, "replicas").await;
    make_table(&served, "plain").await;
    let create = r#"{"GlobalTableName":"replicas",
        "ReplicationGroup":[{"RegionName":"us-test-1"},{"RegionName":"eu-test-1"}]}"#;
    let made = told(&served, Operation::CreateGlobalTable, create).await;
    let made = &made["GlobalTableDescription"];
    assert_eq!(group(made), ["eu-test-1", "us-test-1"]);
    assert_eq!(made["GlobalTableStatus"], "UPDATING");
    assert_eq!(made["GlobalTableArn"], "arn:aws:dynamodb::000000000000:global-table/replicas");
    let again = ask(&served, Operation::CreateGlobalTable, create).await;
    assert!(matches!(again, Err(ApiError::GlobalTableAlreadyExists(_))), "{again:?}");
    let other = create.replace("replicas", "absent");
    let absent = ask(&served, Operation::CreateGlobalTable, &other).await;
    assert!(matches!(absent, Err(ApiError::TableNotFound(_))), "{absent:?}");

    let named = r#"{"GlobalTableName":"replicas"}"#;
    let shown = told(&served, Operation::DescribeGlobalTable, named).await;
    assert_eq!(group(&shown["GlobalTableDescription"]), ["eu-test-1", "us-test-1"]);
    let list = told(&served, Operation::ListGlobalTables, "{}").await;
    assert_eq!(list["GlobalTables"].as_array().unwrap().len(), 1, "{list}");
    assert_eq!(group(&list["GlobalTables"][0]), ["eu-test-1", "us-test-1"]);
    let scaling = r#"{"TableName":"replicas"}"#;
    let scaling = told(&served, Operation::DescribeTableReplicaAutoScaling, scaling).await;
    let replicas = scaling["TableAutoScalingDescription"]["Replicas"].as_array().unwrap();
    assert_eq!(replicas.len(), 2);

    let update =
        |changes: &str| format!(r#"{{"GlobalTableName":"replicas","ReplicaUpdates":[{changes}]}}"#);
    let add = update(r#"{"Create":{"RegionName":"ap-test-1"}}"#);
    let added = told(&served, Operation::UpdateGlobalTable, &add).await;
    let added = group(&added["GlobalTableDescription"]);
    assert_eq!(added, ["ap-test-1", "eu-test-1", "us-test-1"]);
    let twice = ask(&served, Operation::UpdateGlobalTable, &add).await;
    assert!(matches!(twice, Err(ApiError::ReplicaAlreadyExists(_))), "{twice:?}");
    let drop = update(r#"{"Delete":{"RegionName":"nowhere-1"}}"#);
    let unknown = ask(&served, Operation::UpdateGlobalTable, &drop).await;
    assert!(matches!(unknown, Err(ApiError::ReplicaNotFound(_))), "{unknown:?}");

    let settings = r#"{"GlobalTableName":"replicas","GlobalTableBillingMode":"PROVISIONED",
        "GlobalTableProvisionedWriteCapacityUnits":7}"#;
    told(&served, Operation::UpdateGlobalTableSettings, settings).await;
    let shown = told(&served, Operation::DescribeGlobalTableSettings, named).await;
    for replica in shown["ReplicaSettings"].as_array().unwrap() {
        assert_eq!(replica["ReplicaProvisionedWriteCapacityUnits"], 7);
        assert_eq!(replica["ReplicaBillingModeSummary"]["BillingMode"], "PROVISIONED");
    }
}

/// A provisioned table `replicas` with an index `idx` and an ACTIVE replica in `us-test-1`.
async fn with_replica() -> Served {
    let served = Served::start(3).await;
    let make = r#"{"TableName":"replicas","KeySchema":[{"AttributeName":"a","KeyType":"HASH"}],
        "AttributeDefinitions":[{"AttributeName":"a","AttributeType":"S"}],
        "ProvisionedThroughput":{"ReadCapacityUnits":5,"WriteCapacityUnits":5},
        "GlobalSecondaryIndexes":[{"IndexName":"idx","Projection":{"ProjectionType":"ALL"},
            "KeySchema":[{"AttributeName":"a","KeyType":"HASH"}],
            "ProvisionedThroughput":{"ReadCapacityUnits":5,"WriteCapacityUnits":5}}]}"#;
    ask(&served, Operation::CreateTable, make).await.unwrap();
    update(&served, r#"{"Create":{"RegionName":"us-test-1"}}"#).await.unwrap();
    served
}

/// The replica of `us-test-1` as DescribeTable shows it.
async fn other(served: &Served) -> serde_json::Value {
    let shown = told(served, Operation::DescribeTable, r#"{"TableName":"replicas"}"#).await;
    let replicas = shown["Table"]["Replicas"].as_array().unwrap();
    replicas.iter().find(|one| one["RegionName"] == "us-test-1").unwrap().clone()
}

fn over(members: &str) -> String {
    format!(r#"{{"Update":{{"RegionName":"us-test-1",{members}}}}}"#)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_has_settings_of_its_own_until_the_table_s_change() {
    let served = with_replica().await;
    let units = |units: u64| {
        over(&format!(r#""ProvisionedThroughputOverride":{{"ReadCapacityUnits":{units}}}"#))
    };
    let answer = update(&served, &units(10)).await.unwrap();
    assert_eq!(answer["TableDescription"]["TableStatus"], "UPDATING");
    let replicas = answer["TableDescription"]["Replicas"].to_string();
    assert!(!replicas.contains("Override"), "the answer shows what was: {replicas}");
    let index = r#""GlobalSecondaryIndexes":[{"IndexName":"idx",
        "ProvisionedThroughputOverride":{"ReadCapacityUnits":6}}]"#;
    update(&served, &over(index)).await.unwrap();
    let class = r#""TableClassOverride":"STANDARD_INFREQUENT_ACCESS""#;
    update(&served, &over(class)).await.unwrap();
    let shown = other(&served).await;
    assert_eq!(shown["ProvisionedThroughputOverride"]["ReadCapacityUnits"], 10);
    let of_index = &shown["GlobalSecondaryIndexes"][0];
    assert_eq!(of_index["ProvisionedThroughputOverride"]["ReadCapacityUnits"], 6);
    assert_eq!(shown["ReplicaTableClassSummary"]["TableClass"], "STANDARD_INFREQUENT_ACCESS");

    update(&served, &units(5)).await.unwrap();
    let shown = other(&served).await;
    assert!(shown["ProvisionedThroughputOverride"].is_null(), "it is the table's: {shown}");
    assert!(!shown["ReplicaTableClassSummary"].is_null(), "what was not named stays: {shown}");

    update(&served, &units(9)).await.unwrap();
    let all = r#"{"TableName":"replicas",
        "ProvisionedThroughput":{"ReadCapacityUnits":7,"WriteCapacityUnits":5}}"#;
    told(&served, Operation::UpdateTable, all).await;
    let shown = other(&served).await;
    assert!(shown["ProvisionedThroughputOverride"].is_null(), "the table's is all's: {shown}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_shows_its_own_settings_as_the_table_s() {
    let served = with_replica().await;
    let change = over(r#""ProvisionedThroughputOverride":{"ReadCapacityUnits":10}"#);
    update(&served, &change).await.unwrap();
    let answer =
        remote_response(&served, Operation::DescribeTable, r#"{"TableName":"replicas"}"#).await;
    assert_eq!(answer["Table"]["ProvisionedThroughput"]["ReadCapacityUnits"], 10);
    // Seen from there, it is the other region that has another capacity.
    let other = &answer["Table"]["Replicas"][0];
    assert_eq!(other["RegionName"], "eu-test-1");
    assert_eq!(other["ProvisionedThroughputOverride"]["ReadCapacityUnits"], 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_backs_up_and_restores_its_own_settings() {
    let served = with_replica().await;
    let change = over(r#""ProvisionedThroughputOverride":{"ReadCapacityUnits":10}"#);
    update(&served, &change).await.unwrap();
    recover(&served, 1, "replicas").await;
    let latest = r#"{"SourceTableName":"replicas","TargetTableName":"of-time",
        "UseLatestRestorableTime":true}"#;
    let restored = remote_response(&served, Operation::RestoreTableToPointInTime, latest).await;
    let units =
        |shown: &serde_json::Value| shown["ProvisionedThroughput"]["ReadCapacityUnits"].clone();
    assert_eq!(units(&restored["TableDescription"]), 10);

    let arn = back_up(&served, 1, "replicas").await;
    let of = format!(r#"{{"BackupArn":"{arn}"}}"#);
    let shown = remote_response(&served, Operation::DescribeBackup, &of).await;
    assert_eq!(units(&shown["BackupDescription"]["SourceTableDetails"]), 10);
    let from = format!(r#"{{"BackupArn":"{arn}","TargetTableName":"of-backup"}}"#);
    let restored = remote_response(&served, Operation::RestoreTableFromBackup, &from).await;
    assert_eq!(units(&restored["TableDescription"]), 10);
}
