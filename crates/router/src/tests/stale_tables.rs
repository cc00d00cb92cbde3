//! Requests that arrive while the router's lists of tables are missing or outdated.

use super::owners::call;
use super::*;
use meridian_wire::Operation;

/// Regions `a` and `b` list these tables. `a` reports every table as missing, and `b` serves all.
pub(super) async fn listing(
    a: &[&str],
    b: &[&str],
    change: impl FnOnce(&mut RouterConfig),
) -> World {
    let world = World::start(change).await;
    list(&world.nodes[..2], a);
    list(&world.nodes[2..], b);
    world.nodes[2..].iter().for_each(|it| it.script.has_tables.store(true, Ordering::SeqCst));
    let count = |region| world.router.shared.tables().names(region).len();
    world.until(|_| (count(0), count(1)) == (a.len(), b.len())).await;
    world
}

/// A name has the same id in all regions.
pub(super) fn list(nodes: &[FakeNode], names: &[&str]) {
    let table = |name: &&str| json!({"name": name, "id": crc32fast::hash(name.as_bytes())});
    for node in nodes {
        *node.script.tables.lock().unwrap() =
            json!({"tables": Vec::from_iter(names.iter().map(table))});
        *node.script.records.lock().unwrap() = json!({"tables_digest": names.join(",")});
    }
}

/// The new router neither finds a region silent nor gives up on the list of `b` within a test's time.
pub(super) async fn restart(world: &mut World) {
    let mut config = world.config.clone();
    config.leave_after = TIME;
    let admins = &mut config.regions[1].admin_endpoints;
    *admins = admins.iter().cycle().take(16).cloned().collect();
    let restarted = Router::start(config).await.unwrap();
    std::mem::replace(&mut world.router, restarted).stop(Duration::ZERO).await;
    let nodes = world.router.shared.nodes().clone();
    world.until(|_| nodes.iter().all(|it| it.is_healthy())).await;
}

fn withhold_lists(world: &World, is_withheld: bool) {
    world.nodes[2..].iter().for_each(|it| _ = it.script.withholds_list.send_replace(is_withheld));
}

/// Lets `b` list its tables only after `a` has received the request.
async fn before_list<T>(world: &World, request: impl Future<Output = T>) -> T {
    let received = || world.nodes[..2].iter().map(FakeNode::writes).sum::<u64>();
    let before = received();
    let release = async {
        world.until(|_| received() > before).await;
        withhold_lists(world, false);
    };
    tokio::join!(request, release).0
}

fn put(table: &str) -> Value {
    json!({"TableName": table, "Item": {"k": {"S": "x"}}})
}

async fn statement_errors(world: &World) -> [Value; 2] {
    let target = Operation::BatchExecuteStatement.target();
    let response = respond_to(world.router.local(), &target, "{}").await;
    let body: Value = serde_json::from_slice(response.body()).unwrap();
    [1, 2].map(|index| body["Responses"][index]["Error"]["Code"].clone())
}

#[tokio::test]
async fn a_new_router_denies_no_table_before_its_first_lists() {
    let mut world = listing(&[], &["local"], |_| ()).await;
    withhold_lists(&world, true);
    restart(&mut world).await;
    assert_eq!(before_list(&world, call(&world, Operation::PutItem, put("local"))).await, "200 b");
    assert_eq!(call(&world, Operation::PutItem, put("nowhere")).await, "400 a");

    withhold_lists(&world, true);
    restart(&mut world).await;
    let errors = before_list(&world, statement_errors(&world)).await;
    assert_eq!(errors, ["ThrottlingError", "ResourceNotFound"]);
}

#[tokio::test]
async fn a_request_that_outwaits_the_first_lists_can_be_retried() {
    let mut world = listing(&[], &["local"], |_| ()).await;
    withhold_lists(&world, true);
    world.config.request_timeout = Duration::from_millis(200);
    restart(&mut world).await;
    let table = json!({"TableName": "local"});
    assert_eq!(call(&world, Operation::CreateTable, table.clone()).await, "503 router");
    assert_eq!(world.nodes.iter().map(FakeNode::writes).sum::<u64>(), 0);
    // A busy node can miss the deadline, which yields 500.
    assert!(call(&world, Operation::DescribeTable, table).await.starts_with('5'));
}

#[tokio::test]
async fn a_restarted_router_finds_a_table_whose_replica_was_just_removed() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("state.json");
    let mut world = listing(&["local"], &["local"], |it| it.state_file = Some(file.clone())).await;
    world.until(|_| state_file::read(&file).tables.values().all(|it| !it.is_empty())).await;
    withhold_lists(&world, true);
    restart(&mut world).await;
    assert_eq!(before_list(&world, call(&world, Operation::PutItem, put("local"))).await, "200 b");

    // Without a list from `b`, the router cannot tell its table from a namesake.
    world.config.regions[1].admin_endpoints.clear();
    restart(&mut world).await;
    assert_eq!(call(&world, Operation::PutItem, put("local")).await, "503 router");
}

#[tokio::test]
async fn a_table_is_found_in_a_region_that_has_not_listed_it_yet() {
    let mut world = listing(&["local"], &[], |_| ()).await;
    restart(&mut world).await;
    assert_eq!(call(&world, Operation::PutItem, put("local")).await, "400 a");
    withhold_lists(&world, true);
    list(&world.nodes[2..], &["local"]);
    assert_eq!(before_list(&world, call(&world, Operation::PutItem, put("local"))).await, "200 b");
}

#[tokio::test]
async fn a_request_for_several_tables_can_be_retried_while_one_is_listed_after_its_removal() {
    let mut world = listing(&["local", "other", "new"], &["local", "other"], |_| ()).await;
    restart(&mut world).await;
    let transaction =
        |other| json!({"TransactItems": [{"Put": put("local")}, {"Put": put(other)}]});
    let send = |other| call(&world, Operation::TransactWriteItems, transaction(other));
    assert_eq!(send("other").await, "503 router");
    assert_eq!(send("new").await, "503 router");
    assert_eq!(send("nowhere").await, "400 a");
    assert_eq!(statement_errors(&world).await, ["ThrottlingError", "ResourceNotFound"]);

    for node in &world.nodes[..2] {
        node.script.tables.lock().unwrap()["tables"][2]["status"] = json!("Creating");
        *node.script.records.lock().unwrap() = json!({"tables_digest": "creating"});
    }
    world.until(|_| world.router.shared.tables().is_creating(0, "new")).await;
    assert_eq!(send("new").await, "400 a");
}

#[tokio::test]
async fn no_write_leaves_the_serving_region_before_its_first_list_unless_the_table_is_denied() {
    let mut world = listing(&["global", "own"], &["global", "local"], |_| ()).await;
    world.config.regions[0].admin_endpoints.clear();
    restart(&mut world).await;
    world.until(|_| world.router.shared.tables().is_listed(1)).await;
    let transaction =
        |other| json!({"TransactItems": [{"Put": put("local")}, {"Put": put(other)}]});
    let statements = json!({"Statements": [{"Statement": "DELETE FROM global WHERE k = 'x'"}]});
    let responses = [
        call(&world, Operation::TransactWriteItems, transaction("global")).await,
        call(&world, Operation::TransactWriteItems, transaction("own")).await,
        call(&world, Operation::BatchExecuteStatement, statements).await,
        call(&world, Operation::PutItem, put("local")).await,
    ];
    assert_eq!(responses, ["503 router", "503 router", "200 a", "200 b"]);

    let target = Operation::TransactWriteItems.target();
    let body = transaction("own").to_string();
    let refusal = respond_to(world.router.local(), &target, &body).await;
    assert!(String::from_utf8_lossy(refusal.body()).contains("admin_endpoints"), "{refusal:?}");
}

#[tokio::test]
async fn only_an_eventual_batch_read_leaves_the_serving_region_before_its_first_list() {
    let mut world = listing(&["global"], &["global", "local"], |_| ()).await;
    world.config.regions[0].admin_endpoints.clear();
    restart(&mut world).await;
    world.until(|_| world.router.shared.tables().is_listed(1)).await;
    for (is_consistent, expected) in [(false, "200 b"), (true, "503 router")] {
        let keys = json!({"Keys": [{"k": {"S": "x"}}], "ConsistentRead": is_consistent});
        let request = json!({"RequestItems": {"global": keys, "local": keys}});
        assert_eq!(call(&world, Operation::BatchGetItem, request).await, expected);
    }
}

#[tokio::test]
async fn no_table_is_reported_as_unreachable_while_a_healthy_region_has_no_list() {
    let mut world = World::start(|config| config.regions[1].admin_endpoints.clear()).await;
    list(&world.nodes, &["global"]);
    world.until(|status| status["regions"][0]["knows_tables"] == true).await;
    drop(Vec::from_iter(world.nodes.drain(..2)));
    let is_unreported = |status: &Value| {
        let a = &status["regions"][0];
        let b = &status["regions"][1];
        a["healthy"] == false && b["healthy"] == true && a["unreachable_tables"][0].is_null()
    };
    world.until(is_unreported).await;
}

#[tokio::test]
async fn a_router_that_gets_no_lists_reports_missing_tables() {
    let world = World::start(|_| ()).await;
    assert!(call(&world, Operation::PutItem, put("nowhere")).await.starts_with("400"));
}

#[tokio::test]
async fn a_refusal_stands_if_the_region_that_it_names_has_lost_its_replica() {
    let world = World::start(tolerate_pauses).await;
    let refuse = |header| {
        world.nodes[..2].iter().for_each(|it| *it.script.resend_to.lock().unwrap() = Some(header));
    };
    let received = || world.nodes[2..].iter().map(FakeNode::writes).sum::<u64>();
    refuse("b");
    assert_eq!(
        (call(&world, Operation::PutItem, put("local")).await, received()),
        ("503 a".into(), 1)
    );

    // A replica that is being added redirects only requests with tokens.
    let route = json!({"table": "local", "write_region": "a", "is_moving": false, "epoch": 5});
    let routes = json!({"applied": 9, "table_routes": [route]});
    crate::requests::table_routes::apply_response(&world.router.shared, &routes);
    refuse("b;table/local=5");
    assert_eq!(
        (call(&world, Operation::PutItem, put("local")).await, received()),
        ("503 a".into(), 2)
    );
}
