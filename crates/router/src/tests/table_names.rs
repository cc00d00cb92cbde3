//! Requests that manage a table which only another available region has.

use super::owners::call;
use super::stale_tables::{list, listing, restart};
use super::*;
use meridian_wire::Operation;

const ARN: &str = "arn:aws:dynamodb:b:000000000000:table/remote";

async fn world() -> World {
    let world = listing(&["global", "own"], &["global", "remote"], tolerate_pauses).await;
    for node in &world.nodes {
        node.script.denies_deletions.store(true, Ordering::SeqCst);
    }
    world
}

fn named(table: &str) -> Value {
    json!({ "TableName": table })
}

fn definition(table: &str) -> Value {
    json!({
        "TableName": table,
        "KeySchema": [{"AttributeName": "k", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "k", "AttributeType": "S"}],
    })
}

#[tokio::test]
async fn every_operation_finds_the_table() {
    let world = world().await;
    let backup = json!({"BackupArn": format!("{ARN}/backup/01700000000000-0123abcd")});
    for (operation, body) in [
        (Operation::DescribeTable, named("remote")),
        (Operation::DescribeTable, named(ARN)),
        (Operation::CreateTable, definition("remote")),
        (Operation::UpdateTable, named("remote")),
        (Operation::DescribeTimeToLive, named("remote")),
        (Operation::ListTagsOfResource, json!({ "ResourceArn": ARN })),
        (Operation::CreateBackup, json!({"TableName": "remote", "BackupName": "copy"})),
        (Operation::ListBackups, named("remote")),
        (Operation::ListStreams, named("remote")),
        (Operation::ExecuteStatement, json!({"Statement": "SELECT * FROM remote"})),
        (Operation::DeleteTable, named("remote")),
        (Operation::DescribeBackup, backup),
    ] {
        assert_eq!(call(&world, operation, body).await, "200 b", "{operation:?}");
    }
    assert_eq!(call(&world, Operation::ListBackups, named("global")).await, "200 a");
}

#[tokio::test]
async fn the_list_has_the_tables_of_the_regions_that_can_serve_them() {
    let mut world = world().await;
    let router = world.router.local();
    let names = async || {
        let response = respond_to(router, &Operation::ListTables.target(), "{}").await;
        assert_eq!(response.headers()["x-amz-crc32"], crc32fast::hash(response.body()).to_string());
        serde_json::from_slice::<Value>(response.body()).unwrap()["TableNames"].take()
    };
    assert_eq!(names().await, json!(["own", "remote"]));
    world.nodes.truncate(2);
    let shared = &world.router.shared;
    world.until(|_| shared.selector().homes(0, shared.uptime()).is_empty()).await;
    assert_eq!(names().await, json!(["own"]));
}

#[tokio::test]
async fn a_restore_follows_its_source_and_takes_no_name_that_is_in_use() {
    let world = world().await;
    let restore = async |source: &str, target: &str| {
        let body = json!({"SourceTableName": source, "TargetTableName": target});
        call(&world, Operation::RestoreTableToPointInTime, body).await
    };
    assert_eq!(restore("own", "remote").await, "400 router");
    assert_eq!(restore("remote", "own").await, "400 router");
    let import = json!({"TableCreationParameters": definition("remote")});
    assert_eq!(call(&world, Operation::ImportTable, import).await, "400 router");
    assert_eq!(restore("remote", "copy").await, "200 b");
}

#[tokio::test]
async fn a_retried_deletion_does_not_reach_the_next_replica() {
    let world = world().await;
    list(&world.nodes[..2], &["own"]);
    world.until(|_| !world.router.shared.tables().names(0).contains("global")).await;
    assert_eq!(call(&world, Operation::DeleteTable, named("global")).await, "400 router");
    assert_eq!(call(&world, Operation::DescribeTable, named("global")).await, "200 b");
}

#[tokio::test]
async fn a_restarted_router_does_not_delete_the_next_replica_either() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("state.json");
    let mut world = listing(&["global"], &["global"], |config| {
        tolerate_pauses(config);
        config.state_file = Some(file.clone());
    })
    .await;
    for node in &world.nodes {
        node.script.denies_deletions.store(true, Ordering::SeqCst);
    }
    list(&world.nodes[..2], &[]);
    let removed = || state_file::read(&file).removed_tables.remove("a").unwrap_or_default();
    world.until(|_| removed().contains("global")).await;
    restart(&mut world).await;
    assert_eq!(call(&world, Operation::DeleteTable, named("global")).await, "400 router");
}

#[tokio::test]
async fn a_name_that_has_just_become_free_is_created_in_the_serving_region() {
    let world = world().await;
    list(&world.nodes[2..], &["global"]);
    assert_eq!(call(&world, Operation::CreateTable, definition("remote")).await, "200 a");
}
