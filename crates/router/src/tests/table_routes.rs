//! Tables whose requests go to region `b`, while `a` takes the other traffic.

use super::owners::call;
use super::*;
use meridian_wire::Operation;

async fn routed(routes: Value) -> World {
    let world = World::start(|config| config.leave_after = Duration::from_secs(3)).await;
    for node in &world.nodes {
        node.script.has_tables.store(true, Ordering::SeqCst);
        *node.script.records.lock().unwrap() = json!({"applied": 9, "table_routes": routes});
    }
    world
}

fn get(table: &str, is_strong: bool) -> Value {
    json!({"TableName": table, "Key": {"id": {"S": "x"}}, "ConsistentRead": is_strong})
}

fn put(table: &str) -> Value {
    json!({"TableName": table, "Item": {"id": {"S": "x"}}})
}

/// Waits until so many of 100 eventually consistent reads of `orders` go to `b`.
async fn await_share(world: &World, percent: usize) {
    let deadline = Instant::now() + TIME;
    loop {
        let mut moved = 0;
        for _ in 0..100 {
            moved +=
                usize::from(call(world, Operation::GetItem, get("orders", false)).await == "200 b");
        }
        if moved == percent {
            return;
        }
        assert!(Instant::now() < deadline, "{moved} instead of {percent}");
    }
}

#[tokio::test]
async fn item_requests_follow_the_write_region_with_its_token() {
    let route = |table, is_moving| json!({"table": table, "write_region": "b", "is_moving": is_moving, "epoch": 5});
    let world = routed(json!([route("orders", false), route("moving", true)])).await;
    await_share(&world, 100).await;
    assert_eq!(call(&world, Operation::PutItem, put("orders")).await, "200 b");
    let probe = json!({"TableName": "orders"});
    assert_eq!(call(&world, Operation::ProbeTable, probe).await, "200 b");
    let tokens = |node: &FakeNode| node.script.tokens.lock().unwrap().clone();
    assert!(world.nodes[2..].iter().any(|node| tokens(node) == "table/orders=5"));
    let keys = json!({"Keys": [{"id": {"S": "x"}}]});
    for (operation, body) in [
        (Operation::PutItem, put("other")),
        (Operation::PutItem, put("moving")),
        (Operation::DescribeTable, json!({"TableName": "orders"})),
        (Operation::BatchGetItem, json!({"RequestItems": {"orders": keys, "other": keys}})),
    ] {
        assert_eq!(call(&world, operation, body).await, "200 a", "{operation:?}");
    }
    let shared = &world.router.shared;
    crate::requests::table_routes::apply_response(shared, &json!({"applied": 8}));
    assert_eq!(call(&world, Operation::PutItem, put("orders")).await, "200 b");
    crate::requests::table_routes::apply_response(shared, &json!({"applied": 10}));
    assert_eq!(call(&world, Operation::PutItem, put("orders")).await, "200 a");
}

#[tokio::test]
async fn a_share_moves_only_eventual_reads_and_only_to_a_region_that_has_caught_up() {
    let share = json!({"region": "b", "percent": 30});
    let world =
        routed(json!([{"table": "orders", "is_moving": false, "epoch": 0, "read_share": share}]))
            .await;
    let report = |health| {
        world.nodes[2..].iter().for_each(|it| *it.script.health.lock().unwrap() = Some(health))
    };
    report("lag.a=2000");
    await_share(&world, 30).await;
    let statement = json!({"Statement": "SELECT * FROM orders"});
    for _ in 0..10 {
        assert_eq!(call(&world, Operation::GetItem, get("orders", true)).await, "200 a");
        assert_eq!(call(&world, Operation::PutItem, put("orders")).await, "200 a");
        assert_eq!(call(&world, Operation::ExecuteStatement, statement.clone()).await, "200 a");
    }
    report("lag.a=2001");
    await_share(&world, 0).await;
}

#[tokio::test]
async fn a_read_returns_from_a_share_whose_replica_is_gone() {
    let share = json!({"region": "b", "percent": 100});
    let world =
        routed(json!([{"table": "orders", "is_moving": false, "epoch": 0, "read_share": share}]))
            .await;
    world.nodes[2..].iter().for_each(|it| *it.script.health.lock().unwrap() = Some("lag.a=0"));
    await_share(&world, 100).await;
    world.nodes[2..].iter().for_each(|it| it.script.has_tables.store(false, Ordering::SeqCst));
    assert_eq!(call(&world, Operation::GetItem, get("orders", false)).await, "200 a");
    world.nodes[..2].iter().for_each(|it| it.script.has_tables.store(false, Ordering::SeqCst));
    assert_eq!(call(&world, Operation::GetItem, get("orders", false)).await, "400 a");
}
