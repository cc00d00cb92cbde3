//! Crashes and graceful shutdowns, as a router tells them apart.

use super::*;
use meridian_server::shutdown_notice::{LEASE, STOPPING};

/// Long timeouts and, by the probe interval, long leases: the machine may be busy.
async fn world() -> World {
    World::start(|config| {
        tolerate_pauses(config);
        config.leave_refused_after = Some(Duration::from_millis(20));
        config.probe_interval = Duration::from_millis(400);
    })
    .await
}

async fn reason_of_move(world: &World) -> Value {
    world.until(|status| status["region"] == "b").await;
    let status = world.admin().get("/admin/router/status").await.unwrap();
    let step = &status["moves"][0];
    assert_eq!((&step["from"], &step["to"]), (&json!("a"), &json!("b")));
    assert_eq!(status["regions"][0]["abandoned"], true);
    step["reason"].clone()
}

#[tokio::test]
async fn a_crashed_region_is_left_at_once_over_warm_connections() {
    let mut world = world().await;
    let nodes = world.router.shared.nodes().clone();
    let is_warm = |node: &Arc<Node>| node.spare_connections() >= warm_connections::CONNECTIONS_MIN;
    world.until(|_| nodes[2..].iter().all(is_warm)).await;
    assert_eq!(
        respond_to(world.router.local(), "D.PutItem", "{}").await.headers()[REGION_HEADER],
        "a"
    );
    world.nodes.drain(..2);
    let response = respond_to(world.router.local(), "D.GetItem", "{}").await;
    assert_eq!(response.headers()[REGION_HEADER], "b");
    assert_eq!(reason_of_move(&world).await, "refused");
}

#[tokio::test]
async fn a_graceful_shutdown_fails_no_request_and_is_not_a_crash() {
    let mut world = world().await;
    for node in world.nodes.drain(..2).collect::<Vec<_>>() {
        node.script.notice.announce().await;
        let is_last = node.script.name == "a1";
        if !is_last {
            world.until(|status| status["nodes"][0]["healthy"] == false).await;
            assert_eq!(world.ask("PutItem").await.1, "a1", "a0 still listens, and is avoided");
            assert_eq!(world.ask("PutItem").await.1, "a1");
        }
        node.server.stop(TIME).await;
    }
    assert_eq!(reason_of_move(&world).await, "silent");
}

#[tokio::test]
async fn refused_connections_are_only_silence_where_the_setting_is_off() {
    let mut world = World::start(|config| config.leave_refused_after = None).await;
    world.nodes.drain(..2);
    assert_eq!(reason_of_move(&world).await, "silent");
}

#[tokio::test]
async fn a_stopping_node_is_the_last_resort_while_its_lease_lasts() {
    let shared = Shared::new(World::start(|_| ()).await.config);
    let nodes = shared.nodes().clone();
    let respond = |index: usize, header: &http::HeaderName, value: &str| {
        let response = http::Response::builder().header(header, value).body(Bytes::new()).unwrap();
        probe::record_response(&shared, &nodes[index], shared.uptime(), &response);
    };
    let picks =
        |index: usize| shared.pick(0, &[]).is_some_and(|node| Arc::ptr_eq(&node, &nodes[index]));
    respond(0, &LEASE, "600000");
    respond(1, &LEASE, "40");
    respond(0, &STOPPING, "true");
    assert!(picks(1) && picks(1), "a healthy node is preferred");
    respond(1, &STOPPING, "true");
    respond(0, &STOPPING, "true");
    assert!(picks(0) && picks(0), "the other lease is about to end");
    nodes[0].fail("connection refused");
    assert!(shared.pick(0, &[]).is_none());
}

#[tokio::test]
async fn the_only_node_of_a_region_gets_time_to_restart() {
    let ms = Duration::from_millis;
    let mut config = World::start(|_| ()).await.config;
    config.request_timeout = ms(5_000);
    // When the traffic leaves region `a`, whose first node gave these responses and then fell silent.
    let left_after = |nodes: usize, announcements: &[bool]| {
        let mut config = config.clone();
        config.regions[0].endpoints.truncate(nodes);
        let shared = Shared::new(config);
        let node = Arc::clone(&shared.nodes()[0]);
        for is_stopping in announcements {
            let mut response = http::Response::new(Bytes::new());
            if *is_stopping {
                response.headers_mut().insert(&STOPPING, http::HeaderValue::from_static("true"));
            }
            probe::record_response(&shared, &node, shared.uptime(), &response);
        }
        let start = shared.uptime();
        let mut selector = shared.selector();
        let mut times = (0..100).map(|step| ms(100 * step));
        let has_left = |time: &Duration| {
            selector.record_response(1, start + *time);
            selector.decide(start + *time).is_some()
        };
        times.find(has_left).unwrap()
    };
    assert!((ms(2_000)..=ms(4_000)).contains(&left_after(1, &[false, true])));
    assert!(left_after(1, &[true, false]) < ms(1_000), "the restart was over");
    assert!(left_after(2, &[true]) < ms(1_000));
}
