//! Tests of the listener that routes by the signed region, and of the other listener's warning.

use super::*;
use crate::requests::regional::{RegionMismatchMonitor, WARNING_INTERVAL};
use http::request::Builder;

const STS: &str = "/?Action=GetCallerIdentity&Version=2011-06-15";

async fn world(change: impl FnOnce(&mut RouterConfig)) -> World {
    World::start(|config| {
        config.listen_regional = Some(config.listen);
        change(config);
    })
    .await
}

/// The router reads only the scope, so the signature itself is arbitrary.
fn signed(request: Builder, region: &str) -> Builder {
    let authorization = format!(
        "AWS4-HMAC-SHA256 Credential=K/20260101/{region}/dynamodb/aws4_request, \
         SignedHeaders=host, Signature=00"
    );
    request.header("authorization", authorization).header("x-amz-date", "20260101T000000Z")
}

fn call(target: &str, region: &str) -> Builder {
    signed(Request::post("/").header("x-amz-target", target), region)
}

async fn send(world: &World, request: Builder) -> (u16, String) {
    let request = request.body(Full::from(r#"{"TableName":"local"}"#)).unwrap();
    let endpoint = Endpoint::new(world.router.local_regional().unwrap().to_string());
    let response = endpoint.call(request, TIME).await.unwrap();
    (response.status().as_u16(), String::from_utf8(response.body().to_vec()).unwrap())
}

async fn assert_served(world: &World, request: Builder, region: char) {
    let (status, body) = send(world, request).await;
    assert!(status == 200 && body.starts_with(region), "{status} {body}");
}

async fn assert_refused(world: &World, request: Builder, expected: u16, part: &str) {
    let (status, body) = send(world, request).await;
    assert!(status == expected && body.contains(part), "{status} {body}");
}

/// Lets the nodes report the status of a region, and waits until the router has learned it.
async fn record(world: &World, name: &str, state: &str, epoch: u64) {
    let records = json!({"regions": [{"name": name, "state": state, "epoch": epoch}]});
    world.nodes.iter().for_each(|node| *node.script.records.lock().unwrap() = records.clone());
    let is_current = |region: &Value| region["name"] != name || region["epoch"] == epoch;
    world
        .until(|status| {
            world.router.shared.cluster_regions().contains(name)
                && status["regions"].as_array().unwrap().iter().all(is_current)
        })
        .await;
}

fn writes(nodes: &[FakeNode]) -> u64 {
    nodes.iter().map(FakeNode::writes).sum()
}

#[tokio::test]
async fn a_request_reaches_the_region_that_it_is_signed_for() {
    let mut world = world(|_| ()).await;
    assert_served(&world, call("D.PutItem", "a"), 'a').await;
    assert_served(&world, call("D.PutItem", "b"), 'b').await;
    let presigned = format!(
        "{STS}&X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Date=20260101T000000Z&X-Amz-Signature=00\
         &X-Amz-SignedHeaders=host&X-Amz-Credential=K%2F20260101%2Fb%2Fsts%2Faws4_request"
    );
    assert_served(&world, Request::get(presigned), 'b').await;
    world.nodes.remove(2);
    for _ in 0..4 {
        assert_eq!(send(&world, call("D.GetItem", "b")).await, (200, "b1".to_owned()));
    }
}

#[tokio::test]
async fn a_request_without_a_served_region_is_refused_for_good() {
    let world = world(|_| ()).await;
    record(&world, "w", "Active", 1).await;
    let unknown = "valid region, not 'mars'. This endpoint serves a, b.";
    assert_refused(&world, call("D.PutItem", "mars"), 400, unknown).await;
    assert_refused(&world, call("D.PutItem", "w"), 400, "That region is a witness").await;
    assert_refused(&world, Request::post("/"), 400, "the request is not signed").await;
    assert_refused(&world, call("D.PutItem", "a/b"), 400, "exactly 5 slash-delimited").await;
    let sts = signed(Request::get(STS), "mars");
    assert_refused(&world, sts, 403, "<Code>SignatureDoesNotMatch</Code>").await;
    assert_eq!(writes(&world.nodes), 0);
    assert_eq!(send(&world, Request::get("/health/live")).await.0, 200);
    assert_eq!(send(&world, Request::options("/")).await.0, 200);
}

#[tokio::test]
async fn a_region_that_is_out_of_service_is_refused() {
    let world = world(|_| ()).await;
    let failback = "`meridian admin region failback a`";
    for (epoch, state, status, part) in [
        (1, "Lost", 400, failback),
        (2, "Evacuated", 400, failback),
        (3, "Recovering", 503, "Retry"),
    ] {
        record(&world, "a", state, epoch).await;
        assert_refused(&world, call("D.PutItem", "a"), status, part).await;
    }
    assert_eq!(writes(&world.nodes), 0);
    record(&world, "a", "Draining", 4).await;
    assert_served(&world, call("D.PutItem", "a"), 'a').await;
}

#[tokio::test]
async fn a_write_that_an_rpo_limit_refuses_is_not_resent() {
    let world = world(|_| ()).await;
    let (a, b) = world.nodes.split_at(2);
    a.iter().for_each(|node| *node.script.resend_to.lock().unwrap() = Some("b"));
    assert_eq!((send(&world, call("D.PutItem", "a")).await.0, writes(b)), (503, 0));
}

#[tokio::test]
async fn an_unreachable_region_is_not_replaced_by_another() {
    let mut world = world(|config| config.request_timeout = Duration::from_millis(500)).await;
    world.nodes.drain(..2);
    let is_down = |status: &Value| (0..2).all(|index| status["nodes"][index]["healthy"] == false);
    world.until(|status| status["region"] == "b" && is_down(status)).await;
    assert_refused(&world, call("D.PutItem", "a"), 503, "No node of region a is reachable").await;
    let sts = signed(Request::get(STS), "a");
    assert_refused(&world, sts, 503, "<Type>Receiver</Type><Code>ServiceUnavailable</Code>").await;
    assert_eq!(writes(&world.nodes), 0);
}

#[tokio::test]
async fn a_failover_of_the_other_listener_changes_nothing() {
    let world = super::unavailable_tables::world(|c| c.listen_regional = Some(c.listen)).await;
    world.blackhole(true);
    world.until(|status| status["region"] == "b").await;
    // The table `local` exists only in `a`, and the other listener reports it as unavailable.
    let describe = call("DynamoDB_20120810.DescribeTable", "b");
    assert_refused(&world, describe, 400, "ResourceNotFoundException").await;
    world.blackhole(false);
    world.until(|status| (0..2).all(|index| status["nodes"][index]["healthy"] == true)).await;
    assert_served(&world, call("D.PutItem", "a"), 'a').await;
}

#[tokio::test]
async fn a_control_plane_call_for_another_region_is_logged_once_per_interval() {
    let world = world(|_| ()).await;
    record(&world, "unlisted", "Active", 1).await;
    let mismatches = RegionMismatchMonitor::new();
    let warns = |operation: &str, region: &str, now: Duration| {
        let request = call(&format!("DynamoDB_20120810.{operation}"), region).body(()).unwrap();
        mismatches.check(&world.router.shared, &request.into_parts().0, 0, now)
    };
    let start = Duration::ZERO;
    assert!(!warns("UpdateTable", "a", start));
    assert!(!warns("UpdateTable", "mars", start));
    assert!(!warns("PutItem", "b", start));
    assert!(warns("DescribeTable", "b", start));
    assert!(warns("UpdateTable", "b", start), "a read does not hide a change");
    assert!(warns("UpdateTable", "unlisted", start));
    assert!(!warns("UpdateTable", "b", WARNING_INTERVAL / 2));
    assert!(warns("UpdateTable", "b", WARNING_INTERVAL));
}
