//! What a router does before its first request, and with nodes that are catching up.

use super::*;

const CATCHING_UP: &str = "verdict=healthy, currency=catching-up";

#[tokio::test]
async fn a_starting_router_sends_no_write_to_a_region_that_another_reports_as_lost() {
    let world = World::start(tolerate_pauses).await;
    let regions = |state: &str, epoch: u64| {
        let second = json!({"name": "b", "state": "Active", "epoch": 1});
        json!({"regions": [{"name": "a", "state": state, "epoch": epoch}, second]})
    };
    for (index, node) in world.nodes.iter().enumerate() {
        let records = if index < 2 { regions("Active", 1) } else { regions("Lost", 2) };
        *node.script.records.lock().unwrap() = records;
    }
    let started = Router::start(world.config.clone()).await.unwrap();
    assert!(ask(started.local(), "PutItem").await.1.starts_with('b'));
    assert_eq!(world.nodes[0].writes() + world.nodes[1].writes(), 0);
}

#[tokio::test]
async fn a_node_that_is_catching_up_gets_no_request_while_another_is_current() {
    let world = World::start(tolerate_pauses).await;
    *world.nodes[0].script.health.lock().unwrap() = Some(CATCHING_UP);
    world.until(|_| world.router.shared.has_node_catching_up()).await;
    for _ in 0..4 {
        assert_eq!(world.ask("PutItem").await.1, "a1");
    }
}

#[tokio::test]
async fn a_starting_router_is_not_ready_while_its_region_is_catching_up() {
    let mut world = World::start(tolerate_pauses).await;
    let report = |world: &World, health| {
        world.nodes[..2].iter().for_each(|node| *node.script.health.lock().unwrap() = health);
    };
    report(&world, Some(CATCHING_UP));
    world.router = Router::start(world.config.clone()).await.unwrap();
    let shared = &world.router.shared;
    world.until(|_| shared.readiness().is_err_and(|reason| reason.contains("catching up"))).await;
    report(&world, None);
    world.until(|_| shared.readiness().is_ok()).await;
}
