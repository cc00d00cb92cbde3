//! Health reports, notices and the hold, over sockets.

use super::*;
use meridian_wire::Operation;

async fn world() -> World {
    let world = World::start(|config| {
        tolerate_pauses(config);
        config.leave_degraded = true;
    })
    .await;
    let active = |name| json!({"name": name, "state": "Active", "epoch": 1});
    for node in &world.nodes {
        *node.script.records.lock().unwrap() = json!({"regions": [active("a"), active("b")]});
    }
    world.until(|status| status["regions"][0]["state"] == "Active").await;
    world
}

#[tokio::test]
async fn a_router_leaves_a_degraded_region_and_another_follows_its_notice() {
    let mut world = world().await;
    let config =
        RouterConfig { leave_degraded: false, follow_routers: true, ..world.config.clone() };
    let follower = Router::start(config).await.unwrap();
    for (node, health) in world.nodes.iter().zip([DEGRADED, DEGRADED, TARGET, TARGET]) {
        *node.script.health.lock().unwrap() = Some(health);
    }
    world.until(|status| status["moves"][0]["reason"] == "degraded").await;
    let _first = std::mem::replace(&mut world.router, follower);
    world.until(|status| status["moves"][0]["reason"] == "notice").await;
    assert!(world.ask("PutItem").await.1.starts_with('b'));

    // A node that restarts has forgotten the notice.
    let records = &world.nodes[0].script.records;
    records.lock().unwrap()["notices"] = Value::Null;
    world.until(|_| records.lock().unwrap()["notices"][0]["region"] == "a").await;
}

#[tokio::test]
async fn a_failed_rejoin_counts_as_an_override_of_a_handover() {
    let World { router: Router { shared, _tasks: mut tasks, .. }, .. } = world().await;
    tasks.shutdown().await;
    let is_counted = |from, to| {
        let registry = meridian_client::prometheus::Registry::default();
        let step = Move { from, to, reason: Reason::Unproven, is_last_resort: false };
        metrics::with_local_recorder(&registry, || shared.move_traffic(step, None, None));
        registry.render().contains("meridian_router_handover_overrides_total 1")
    };
    assert!(is_counted(1, 0));
    assert!(!is_counted(0, 1), "a return is counted where its handover was forced or overridden");
}

const DEGRADED: &str = "verdict=stalled, degraded=3200";
const TARGET: &str = "verdict=healthy, target, lag.a=140";

#[tokio::test]
async fn a_hold_delays_writes_and_strong_reads_but_not_eventual_reads() {
    let world = world().await;
    world.nodes.iter().for_each(|node| node.script.has_tables.store(true, Ordering::SeqCst));
    // The test ends the hold, instead of the router's tasks.
    let World { router: Router { shared, clients, _tasks: mut tasks, .. }, nodes, .. } = world;
    tasks.shutdown().await;
    let step = Move { from: 0, to: 1, reason: Reason::Notice, is_last_resort: false };
    shared.move_traffic(step, Some(0), None);
    let send = |operation: Operation, body: &'static str| {
        let router = clients.local();
        tokio::spawn(async move { respond_to(router, &operation.target(), body).await.status() })
    };
    let strong = r#"{"ConsistentRead": true}"#;
    let held = [send(Operation::PutItem, "{}"), send(Operation::GetItem, strong)];
    assert_eq!(send(Operation::GetItem, "{}").await.unwrap(), StatusCode::OK);
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(nodes.iter().map(FakeNode::writes).sum::<u64>(), 1);
    assert_eq!(shared.routing_state.borrow().failed_region, None, "requests in flight may finish");
    shared.end_hold();
    for request in held {
        assert_eq!(request.await.unwrap(), StatusCode::OK);
    }
    assert_eq!(shared.routing_state.borrow().failed_region, Some(0));
}

#[tokio::test]
async fn a_slow_node_gets_requests_only_as_the_last_resort() {
    let slow = FakeNode::start("slow", "127.0.0.1:0").await;
    *slow.script.health.lock().unwrap() = Some("verdict=slow-disk");
    let address = slow.server.local().into();
    let mut world = World::start(|config| config.regions[0].endpoints.push(address)).await;
    world.until(|status| status["nodes"][2]["ejected"] == true).await;
    for _ in 0..12 {
        assert!(world.ask("PutItem").await.1.starts_with('a'));
    }
    world.nodes.drain(..2);
    let nodes = world.router.shared.nodes().clone();
    world.until(|_| !nodes[..2].iter().any(|node| node.is_healthy())).await;
    assert_eq!(world.ask("PutItem").await.1, "slow");
    *slow.script.health.lock().unwrap() = Some("verdict=healthy");
    world.until(|status| status["nodes"][2]["ejected"] == false).await;
}

#[tokio::test]
async fn a_region_that_misses_its_probes_but_serves_requests_is_not_silent() {
    let world = World::start(tolerate_pauses).await;
    let mut probes = Vec::new();
    let mut requests = Vec::new();
    // Without another region, the request stays in flight however long the test takes.
    for (own, other) in world.nodes[..2].iter().zip(&world.nodes[2..]) {
        requests.push(own.script.request_gate.lock().await);
        probes.push(other.script.probe_gate.lock().await);
    }
    world.until(|status| status["regions"][1]["healthy"] == false).await;
    let overload = async {
        world.until(|_| world.nodes.iter().any(|node| node.writes() > 0)).await;
        for node in &world.nodes[..2] {
            probes.push(node.script.probe_gate.lock().await);
        }
        world.until(|status| (0..2).all(|index| status["nodes"][index]["healthy"] == false)).await;
        world.until(|status| status["regions"][0]["healthy"] == false).await;
        requests.clear();
        world.router.shared.uptime()
    };
    let ((status, _), released) = tokio::join!(world.ask("PutItem"), overload);
    assert_eq!(status, 200);
    assert!(world.router.shared.selector().is_healthy(0, released));
}

#[tokio::test]
async fn a_late_response_to_a_probe_counts() {
    let world = World::start(tolerate_pauses).await;
    world.nodes.iter().for_each(|node| node.script.probe_delay_ms.store(1_200, Ordering::SeqCst));
    let is_slow_but_alive = |status: &Value| {
        let node = &status["nodes"][0];
        let silent_ms = status["regions"][0]["silent_ms"].as_u64();
        node["healthy"] == true
            && node["round_trip_ms"].as_f64() >= Some(1_200.0)
            && silent_ms < Some(1_000)
    };
    world.until(is_slow_but_alive).await;
}
