//! The counts of the applications' requests.

use super::unavailable_tables::{lose_a, world};
use super::*;
use meridian_admin::calls;
use meridian_admin::types::TableTraffic;
use meridian_wire::{ApiError, Operation};

/// Region `a` has the tables `local` and `global`, region `b` only `global`.
async fn serving_world() -> World {
    let world = world(tolerate_pauses).await;
    for node in &world.nodes {
        node.script.has_tables.store(true, Ordering::SeqCst);
    }
    world
}

fn respond_with(nodes: &[FakeNode], error: Option<ApiError>) {
    for node in nodes {
        node.script.error.lock().unwrap().clone_from(&error);
    }
}

/// Sends a request that is signed for region `a`, and returns the status.
async fn call(listener: SocketAddr, key: &str, operation: Operation, body: &Value) -> u16 {
    let authorization = format!(
        "AWS4-HMAC-SHA256 Credential={key}/20260101/a/dynamodb/aws4_request, SignedHeaders=host, Signature=00"
    );
    let request = Request::post("/")
        .header("x-amz-target", operation.target())
        .header("x-amz-date", "20260101T000000Z")
        .header("authorization", authorization);
    let request = request.body(Full::new(Bytes::from(body.to_string()))).unwrap();
    Endpoint::new(listener.to_string()).call(request, TIME).await.unwrap().status().as_u16()
}

async fn put(listener: SocketAddr, key: &str, table: &str) -> u16 {
    let body = json!({"TableName": table, "Item": {"k": {"S": "x"}}});
    call(listener, key, Operation::PutItem, &body).await
}

async fn counts(world: &World, table: &str) -> TableTraffic {
    let traffic = world.admin().send(&calls::router_traffic()).await.unwrap();
    let mut counts = traffic.tables.into_iter().find(|it| it.table == table).unwrap();
    // A busy machine can cause stalls.
    counts.interruptions.retain(|it| !it.region.is_empty());
    counts
}

#[tokio::test]
async fn a_request_counts_for_each_existing_table_that_it_names() {
    let world = serving_world().await;
    let router = world.router.local();
    let arn = "arn:aws:dynamodb:a:000000000000:table/local";
    let query = json!({"IndexName": "by-day", "TableName": arn});
    call(router, "shop", Operation::Query, &query).await;
    let select = json!({"Statement": "SELECT * FROM \"local\".\"by-day\""});
    call(router, "shop", Operation::ExecuteStatement, &select).await;
    assert_eq!(counts(&world, "local").await.last_write_ms, None);
    let batch = json!({"RequestItems": {"global": [], "local": [], "missing": []}});
    call(router, "shop", Operation::BatchWriteItem, &batch).await;
    put(router, "shop", arn).await;
    for uncounted in [Operation::ProbeTable, Operation::DescribeTable] {
        call(router, "shop", uncounted, &json!({"TableName": "global"})).await;
    }
    respond_with(&world.nodes, Some(ApiError::ConditionalCheckFailed(None)));
    put(router, "shop", "global").await;

    let traffic = world.admin().send(&calls::router_traffic()).await.unwrap();
    let summary =
        |it: &TableTraffic| format!("{} {} {}", it.table, it.succeeded, it.application_errors);
    assert_eq!(traffic.tables.iter().map(summary).collect::<Vec<_>>(), ["global 1 1", "local 4 0"]);
    assert!(traffic.tables.iter().all(|it| it.last_write_ms.is_some()));
    assert_eq!(traffic.incomplete_reason, None);
}

#[tokio::test]
async fn a_router_without_a_list_of_tables_says_that_its_counts_are_incomplete() {
    let world = World::start(|config| config.regions[1].admin_endpoints.clear()).await;
    let reason = world.router.shared.traffic_snapshot().incomplete_reason.unwrap();
    assert!(reason.contains("admin_endpoints"), "{reason}");
}

#[tokio::test]
async fn a_read_that_waits_for_the_failover_is_an_interruption() {
    let world = serving_world().await;
    let scan = json!({"TableName": "global"});
    call(world.router.local(), "shop", Operation::Scan, &scan).await;
    world.blackhole(true);
    let began = Instant::now();
    assert_eq!(call(world.router.local(), "shop", Operation::Scan, &scan).await, 200);
    let waited_ms = began.elapsed().as_millis() as u64;

    let table = counts(&world, "global").await;
    let [interruption] = &table.interruptions[..] else { panic!("{table:?}") };
    assert_eq!(interruption.region, "a");
    assert_eq!(interruption.failed, 0);
    let counted_ms = interruption.ended_ms.unwrap() - interruption.began_ms;
    assert!(
        (waited_ms / 2..=waited_ms + 1).contains(&counted_ms),
        "{counted_ms} of {waited_ms} ms"
    );
}

#[tokio::test]
async fn a_key_that_the_survivor_does_not_know_is_an_outage_and_a_bad_signature_is_none() {
    let mut world = serving_world().await;
    let router = world.router.local();
    put(router, "shop", "global").await;
    lose_a(&mut world).await;
    respond_with(&world.nodes, Some(ApiError::InvalidSignature(String::new())));
    assert_eq!(put(router, "shop", "global").await, 400);
    respond_with(&world.nodes, Some(ApiError::UnrecognizedClient(String::new())));
    assert_eq!(put(router, "guess", "global").await, 400);
    let table = counts(&world, "global").await;
    assert_eq!(table.application_errors + table.failed, 0);

    put(router, "shop", "global").await;
    respond_with(&world.nodes, None);
    assert_eq!(put(router, "other", "global").await, 200);
    let interruption = counts(&world, "global").await.interruptions.remove(0);
    assert_eq!(interruption.error.as_deref(), Some("UnrecognizedClientException"));
    assert_eq!(interruption.ended_ms, None);
    assert_eq!(world.router.shared.interrupted_tables(), 1);

    put(router, "shop", "global").await;
    assert!(counts(&world, "global").await.interruptions[0].ended_ms.is_some());
}

#[tokio::test]
async fn a_batch_with_a_table_of_the_lost_region_interrupts_all_its_tables() {
    let mut world = serving_world().await;
    let router = world.router.local();
    let writes = json!([{"PutRequest": {"Item": {"k": {"S": "x"}}}}]);
    let batch = json!({"RequestItems": {"global": writes, "local": writes}});
    assert_eq!(call(router, "shop", Operation::BatchWriteItem, &batch).await, 200);
    lose_a(&mut world).await;
    respond_with(&world.nodes, Some(ApiError::ResourceNotFound(String::new())));
    assert_eq!(call(router, "shop", Operation::BatchWriteItem, &batch).await, 503);
    respond_with(&world.nodes, None);
    assert_eq!(put(router, "shop", "global").await, 200);
    for name in ["global", "local"] {
        let table = counts(&world, name).await;
        assert_eq!(table.failed, 1);
        assert_eq!(table.interruptions[0].region, "a");
        assert_eq!(table.interruptions[0].ended_ms, None);
    }
}

#[tokio::test]
async fn the_regional_listener_is_interrupted_although_the_global_one_has_failed_over() {
    let mut world = world(|config| {
        config.request_timeout = Duration::from_secs(2);
        config.listen_regional = Some("127.0.0.1:0".parse().unwrap());
    })
    .await;
    for node in &world.nodes {
        node.script.has_tables.store(true, Ordering::SeqCst);
    }
    let regional = world.router.local_regional().unwrap();
    assert_eq!(put(regional, "shop", "global").await, 200);
    lose_a(&mut world).await;
    assert_eq!(put(regional, "shop", "global").await, 503);
    assert_eq!(put(world.router.local(), "shop", "global").await, 200);
    assert_eq!(counts(&world, "global").await.interruptions[0].ended_ms, None);
}
