//! Admission, and requests whose clients leave.

use super::*;
use futures_util::future::join_all;
use meridian_routing::admission::LIMIT_INITIAL;
use meridian_server::http::{RETRY_AFTER, WORK};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

const PUT: &[u8] = b"POST / HTTP/1.1\r\nx-amz-target: D.PutItem\r\ncontent-length: 2\r\n\r\n{}";

/// Only `a0` serves the first region, and no further probe raises its limit or changes its health.
async fn world_without_probes() -> World {
    World::start_unproven(|config| {
        config.regions[0].endpoints.truncate(1);
        config.probe_interval = Duration::from_secs(100);
        config.leave_after = Duration::from_secs(300);
    })
    .await
}

/// Only `a0` serves the first region.
async fn world() -> World {
    World::start(|config| {
        config.regions[0].endpoints.truncate(1);
        config.probe_interval = Duration::from_secs(1);
        config.leave_after = Duration::from_secs(4);
    })
    .await
}

async fn send_put(world: &World) -> TcpStream {
    let mut client = TcpStream::connect(world.router.local()).await.unwrap();
    client.write_all(PUT).await.unwrap();
    client
}

/// Sends requests until one has to wait, and returns their connections.
async fn fill_gate(world: &World, node: &Node) -> Vec<TcpStream> {
    let mut clients = Vec::new();
    while !node.admission.has_waiters() {
        assert!(clients.len() as u64 <= 2 * LIMIT_INITIAL, "nothing limits the requests");
        clients.push(send_put(world).await);
        let admission = &node.admission;
        while !admission.has_waiters() && admission.in_flight() < clients.len() {
            tokio::task::yield_now().await;
        }
    }
    clients
}

#[tokio::test]
async fn a_queued_write_is_dropped_with_its_client_and_a_sent_one_is_awaited() {
    let world = world_without_probes().await;
    let node = world.router.shared.nodes()[0].clone();
    let blocked = world.nodes[0].script.request_gate.lock().await;
    let clients = fill_gate(&world, &node).await;
    let sent = clients.len() - 1;
    world.until(|_| world.nodes[0].writes() == sent as u64).await;
    drop(clients);
    world.until(|_| !node.admission.has_waiters()).await;
    assert_eq!(node.admission.in_flight(), sent);
    drop(blocked);
    assert_eq!(world.ask("GetItem").await.0, 200);
    assert_eq!(world.nodes[0].writes(), sent as u64);
}

#[tokio::test]
async fn the_expiry_of_a_queued_write_begins_when_it_is_sent() {
    let world = world_without_probes().await;
    let node = world.router.shared.nodes()[0].clone();
    let script = &world.nodes[0].script;
    let probed = Instant::now();
    let blocked = script.request_gate.lock().await;
    let clients = fill_gate(&world, &node).await;
    world.until(|_| world.nodes[0].writes() + 1 == clients.len() as u64).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let expiry_min = world.config.leave_after + probed.elapsed();
    drop(blocked);
    world.until(|_| world.nodes[0].writes() == clients.len() as u64).await;
    assert!(u128::from(script.expiry_ms.lock().unwrap().unwrap()) >= expiry_min.as_millis());
}

#[tokio::test]
async fn a_held_write_is_dropped_with_its_client() {
    let world = world_without_probes().await;
    let script = &world.nodes[0].script;
    let node = world.router.shared.nodes()[0].clone();
    let probes = script.probe_gate.lock().await;
    node.suspend("as the test asks");
    world.until(|status| status["nodes"][0]["healthy"] == false).await;
    let client = send_put(&world).await;
    // The request must be older than one whose client may merely have half-closed.
    tokio::time::sleep(Duration::from_millis(500)).await;
    drop(client);
    tokio::time::sleep(Duration::from_millis(500)).await;
    drop(probes);
    assert_eq!(world.ask("GetItem").await.0, 200);
    assert_eq!(world.nodes.iter().map(FakeNode::writes).sum::<u64>(), 0);
}

#[tokio::test]
async fn the_excess_is_throttled_on_open_connections_and_never_reaches_the_node() {
    let world = world().await;
    let script = &world.nodes[0].script;
    script.reports_queueing.store(true, Ordering::SeqCst);
    script.request_delay_ms.store(300, Ordering::SeqCst);
    let deadline = Instant::now() + TIME;
    let client = async |_| {
        let endpoint = Endpoint::new(world.router.local().to_string());
        let mut served = 0;
        let mut throttled = 0;
        while !script.saw_throttling.load(Ordering::SeqCst) {
            assert!(Instant::now() < deadline, "nothing was throttled");
            let request = Request::post("/").header("x-amz-target", "D.PutItem");
            let request = request.body(Full::from("{}")).unwrap();
            let response = endpoint.call(request, TIME).await.unwrap();
            let headers = response.headers();
            assert!(!headers.contains_key("connection") && !headers.contains_key(&WORK));
            if response.status() == StatusCode::OK {
                served += 1;
            } else {
                assert!(String::from_utf8_lossy(response.body()).contains("#ThrottlingException"));
                assert_eq!(headers[&RETRY_AFTER], "250");
                throttled += 1;
            }
        }
        [served, throttled]
    };
    let counts = join_all((0..160).map(client)).await;
    let total = |column: usize| counts.iter().map(|it| it[column]).sum::<u64>();
    assert!(total(1) > 0);
    assert_eq!(total(0), world.nodes[0].writes());
    assert_eq!(world.router.shared.routing_state.borrow().region, 0);
}

#[tokio::test]
async fn every_region_has_warm_connections_and_a_late_probe_keeps_them() {
    let world = world().await;
    let nodes = world.router.shared.nodes().clone();
    let is_warm = |node: &Arc<Node>| node.spare_connections() >= warm_connections::CONNECTIONS_MIN;
    world.until(|_| nodes.iter().all(is_warm)).await;
    let _probes = world.nodes[0].script.probe_gate.lock().await;
    world.until(|status| status["nodes"][0]["healthy"] == false).await;
    assert!(is_warm(&nodes[0]));
}

#[tokio::test]
async fn a_pool_grows_by_one_connection_at_a_time() {
    let world = world_without_probes().await;
    let node = world.router.shared.nodes()[0].clone();
    let minimum = warm_connections::CONNECTIONS_MIN;
    world.until(|_| node.spare_connections() == minimum).await;
    node.warm(minimum, 100).await;
    assert_eq!(node.spare_connections(), minimum + 1);
}

#[tokio::test]
async fn the_late_probes_of_a_loaded_node_do_not_count_towards_its_ejection() {
    let world = world_without_probes().await;
    let shared = &world.router.shared;
    let node = shared.nodes()[0].clone();
    let unloaded = node.path().round_trip();
    let _blocked = world.nodes[0].script.request_gate.lock().await;
    let _clients = fill_gate(&world, &node).await;
    for _ in 0..3 {
        probe::record_response(shared, &node, Duration::ZERO, &http::Response::default());
    }
    assert_eq!(node.path().round_trip(), unloaded);
}
