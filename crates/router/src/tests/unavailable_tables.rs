//! Requests for tables of a region that the router has left.

use super::*;
use meridian_wire::Operation;

const ARN: &str = "arn:aws:dynamodb:a:000000000000:table/local";

/// What a node responds that has no tables, except that it creates and deletes any.
pub(super) fn without_tables(operation: Operation) -> HttpResponse {
    use meridian_server::http::{JSON_1_0, api_error, dynamo};
    use meridian_wire::ApiError;
    let missing = |table| json!({"TableName": table, "Error": {"Code": "ResourceNotFound"}});
    let body = match operation {
        Operation::CreateTable | Operation::DeleteTable | Operation::ListBackups => json!({}),
        Operation::ListTables => json!({"TableNames": ["own"]}),
        Operation::DescribeBackup | Operation::RestoreTableFromBackup => {
            return api_error(&ApiError::BackupNotFound(String::new()), JSON_1_0);
        }
        Operation::BatchExecuteStatement => {
            json!({"Responses": [{"TableName": "global"}, missing("local"), missing("nowhere")]})
        }
        Operation::CreateBackup => {
            return api_error(&ApiError::TableNotFound(String::new()), JSON_1_0);
        }
        Operation::Scan => return api_error(&ApiError::AccessDenied(String::new()), JSON_1_0),
        _ => return api_error(&ApiError::ResourceNotFound(String::new()), JSON_1_0),
    };
    dynamo(StatusCode::OK, JSON_1_0, body.to_string().into())
}

/// Region `a` has the tables `local` and `global`, region `b` only `global`.
pub(super) async fn world(change: impl FnOnce(&mut RouterConfig)) -> World {
    let world = World::start(change).await;
    for node in &world.nodes {
        let mut tables = vec![json!({"name": "global"})];
        if node.script.name.starts_with('a') {
            tables.extend([json!({"name": "local"}), json!({"name": "old", "status": "Deleting"})]);
        }
        *node.script.tables.lock().unwrap() = json!({ "tables": tables });
        *node.script.records.lock().unwrap() = json!({"tables_digest": "1"});
    }
    let count = |region| world.router.shared.tables().names(region).len();
    world.until(|_| (count(0), count(1)) == (2, 1)).await;
    world
}

pub(super) async fn lose_a(world: &mut World) {
    world.nodes.drain(..2);
    world.until(|status| status["region"] == "b").await;
}

async fn call(router: &Router, operation: Operation, body: &Value) -> (u16, Value) {
    let response = respond_to(router.local(), &operation.target(), &body.to_string()).await;
    assert_eq!(response.headers()["x-amz-crc32"], crc32fast::hash(response.body()).to_string());
    (response.status().as_u16(), serde_json::from_slice(response.body()).unwrap())
}

async fn describe(router: &Router, table: &str) -> u16 {
    call(router, Operation::DescribeTable, &json!({ "TableName": table })).await.0
}

async fn create(router: &Router, table: &str) -> u16 {
    let body = json!({
        "TableName": table,
        "KeySchema": [{"AttributeName": "k", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "k", "AttributeType": "S"}],
    });
    call(router, Operation::CreateTable, &body).await.0
}

#[tokio::test]
async fn the_status_names_the_tables_that_only_a_silent_region_has() {
    let mut world = world(|_| ()).await;
    world.until(|status| status["regions"][1]["knows_tables"] == true).await;
    lose_a(&mut world).await;
    world.until(|status| status["regions"][0]["unreachable_tables"] == json!(["local"])).await;
}

#[tokio::test]
async fn every_way_to_name_the_table_gets_a_retryable_error() {
    let mut world = world(|_| ()).await;
    assert_eq!(describe(&world.router, "local").await, 400, "no region is unavailable");
    lose_a(&mut world).await;
    let router = &world.router;
    let key = json!({"k": {"S": "x"}});
    let keys = json!({ "Keys": [key] });
    let put = json!({"Put": {"TableName": "local", "Item": key}});
    for (operation, body) in [
        (Operation::GetItem, json!({"TableName": ARN, "Key": key})),
        (Operation::BatchGetItem, json!({"RequestItems": {"global": keys, "local": keys}})),
        (Operation::TransactWriteItems, json!({ "TransactItems": [put] })),
        (Operation::ExecuteStatement, json!({"Statement": "SELECT * FROM \"local\".\"index\""})),
        (Operation::ListTagsOfResource, json!({ "ResourceArn": ARN })),
        (Operation::CreateBackup, json!({"TableName": "local", "BackupName": "copy"})),
    ] {
        let (status, error) = call(router, operation, &body).await;
        assert_eq!(status, 503, "{operation:?}: {error}");
        assert!(error.to_string().contains("Table local exists in region a,"), "{error}");
    }
    for table in ["nowhere", "global", "old"] {
        assert_eq!(describe(router, table).await, 400, "{table}");
    }
    let denied = call(router, Operation::Scan, &json!({"TableName": "local"})).await;
    assert_eq!(denied.0, 400, "other errors pass");

    let (_, batch) = call(router, Operation::BatchExecuteStatement, &json!({})).await;
    let codes = [0, 1, 2].map(|index| batch["Responses"][index]["Error"]["Code"].as_str());
    assert_eq!(codes, [None, Some("ThrottlingError"), Some("ResourceNotFound")]);
}

#[tokio::test]
async fn the_table_cannot_be_created_again_even_by_a_request_held_during_the_failover() {
    let mut world = world(|config| config.leave_refused_after = None).await;
    assert_eq!(create(&world.router, "newest").await, 200);
    let delete = json!({"TableName": "local"});
    assert_eq!(call(&world.router, Operation::DeleteTable, &delete).await.0, 200);
    world.nodes.drain(..2);
    let nodes = world.router.shared.nodes().clone();
    world.until(|_| !nodes[..2].iter().any(|node| node.is_healthy())).await;
    assert_eq!(create(&world.router, "newest").await, 503);
    assert_eq!(world.nodes.iter().map(FakeNode::writes).sum::<u64>(), 0);
    assert_eq!(create(&world.router, "local").await, 200);
}

#[tokio::test]
async fn a_restarted_router_knows_the_tables_until_the_region_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let mut world = world(|config| config.state_file = Some(dir.path().join("state.json"))).await;
    lose_a(&mut world).await;
    let restarted = Router::start(world.config.clone()).await.unwrap();
    std::mem::replace(&mut world.router, restarted).stop(Duration::ZERO).await;
    assert_eq!(describe(&world.router, "local").await, 503);
    for node in &world.nodes {
        *node.script.records.lock().unwrap() =
            json!({"applied": 9, "regions": [{"name": "a", "endpoints": []}]});
    }
    world.until(|_| world.router.shared.tables().names(0).is_empty()).await;
    assert_eq!(describe(&world.router, "local").await, 400);
}

#[tokio::test]
async fn tables_are_listed_only_when_their_digest_changes() {
    let world = world(|_| ()).await;
    let sum = |counter: fn(&Script) -> &AtomicU64| -> u64 {
        world.nodes[..2].iter().map(|node| counter(&node.script).load(Ordering::SeqCst)).sum()
    };
    let lists = sum(|script| &script.lists);
    let checks = sum(|script| &script.checks);
    world.until(|_| sum(|script| &script.checks) >= checks + 8).await;
    assert!(sum(|script| &script.lists) <= lists + 1, "one may have had no digest");
    for node in &world.nodes[..2] {
        *node.script.tables.lock().unwrap() = json!({"tables": []});
        *node.script.records.lock().unwrap() = json!({"tables_digest": "2"});
    }
    world.until(|_| world.router.shared.tables().names(0).is_empty()).await;
}
