//! Requests that are held while traffic returns to region `a`.

use super::*;

fn record(world: &World, state: &str, epoch: u64, handover: Value) {
    let regions =
        json!({"regions": [{"name": "a", "state": state, "epoch": epoch, "handover": handover}]});
    world.nodes.iter().for_each(|node| *node.script.records.lock().unwrap() = regions.clone());
}

async fn until(holds: impl Fn() -> bool) {
    let deadline = Instant::now() + TIME;
    while !holds() {
        assert!(Instant::now() < deadline, "the condition does not hold in time");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// The router is at `b`, which refuses its token.
async fn refused(hold: &'static str) -> World {
    let world = World::start(tolerate_pauses).await;
    record(&world, "Evacuated", 3, json!({"epoch": 7}));
    world.until(|status| status["region"] == "b" && status["fencing_tokens"] == "a=7").await;
    world.nodes[2..].iter().for_each(|node| *node.script.hold.lock().unwrap() = Some(hold));
    world
}

#[tokio::test]
async fn a_held_write_goes_to_the_preferred_region_after_the_requested_handover() {
    // The router never overrides this kind of hold, however long the test takes.
    let world = refused("drain").await;
    record(&world, "Active", 5, json!({"epoch": 7}));
    let is_requested = |node: &FakeNode| node.script.handover_requests.load(Ordering::SeqCst) > 0;
    until(|| world.nodes.iter().any(is_requested)).await;
    let complete = async {
        until(|| world.nodes[2..].iter().any(|node| node.writes() > 0)).await;
        assert!(world.nodes[..2].iter().all(|node| node.writes() == 0), "it returned unproven");
        record(
            &world,
            "Active",
            5,
            json!({"epoch": 8, "completed": {"epoch": 7, "is_proven": true}}),
        );
    };
    let ((status, node), ()) = tokio::join!(world.ask("PutItem"), complete);
    assert!(status == 200 && node.starts_with('a'), "{status} from {node}");
}

#[tokio::test]
async fn unreachable_nodes_do_not_delay_the_request_for_a_handover() {
    let world = World::start(|config| {
        tolerate_pauses(config);
        // A backoff after each of these would outlast the test.
        let dead = std::net::SocketAddr::from(([127, 0, 0, 1], 1));
        config.regions[1].admin_endpoints.splice(..0, (0..6).map(|_| dead.into()));
    })
    .await;
    record(&world, "Evacuated", 3, json!({"epoch": 7}));
    world.until(|status| status["region"] == "b" && status["fencing_tokens"] == "a=7").await;
    record(&world, "Active", 5, json!({"epoch": 7}));
    let is_requested = |node: &FakeNode| node.script.handover_requests.load(Ordering::SeqCst) > 0;
    until(|| world.nodes.iter().any(is_requested)).await;
}

#[tokio::test]
async fn a_fence_without_an_outcome_causes_no_outage() {
    let world = refused("fence").await;
    let (status, node) = world.ask("PutItem").await;
    assert!(status == 200 && node.starts_with('b'), "{status} from {node}");
    world.until(|status| status["fencing_tokens"] == "").await;
}

#[tokio::test]
async fn a_held_request_is_resent_sooner_just_after_a_move() {
    let shared = Shared::new(World::start(|_| ()).await.config);
    let interval = || {
        crate::steering::handover::resend_interval(&shared, meridian_routing::fencing::Hold::Fence)
    };
    assert_eq!(interval(), Duration::from_millis(500));
    tokio::time::pause();
    // Only `b` responds, so the traffic moves there.
    while shared.selector().decide(shared.uptime()).is_none() {
        shared.selector().record_response(1, shared.uptime());
        tokio::time::advance(Duration::from_millis(10)).await;
    }
    for (elapsed_ms, expected_ms) in [(0, 10), (100, 50), (5_000, 500)] {
        tokio::time::advance(Duration::from_millis(elapsed_ms)).await;
        assert_eq!(interval(), Duration::from_millis(expected_ms));
    }
}
