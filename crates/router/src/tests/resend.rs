//! Writes that a region refuses because of an RPO limit.

use super::*;

fn refuse(nodes: &[FakeNode], resend_to: Option<&'static str>) {
    nodes.iter().for_each(|node| *node.script.resend_to.lock().unwrap() = resend_to);
}

fn writes(nodes: &[FakeNode]) -> u64 {
    nodes.iter().map(FakeNode::writes).sum()
}

/// On a busy machine, a short timeout would make region `b` unusable for a moment.
async fn world() -> World {
    World::start(tolerate_pauses).await
}

#[tokio::test]
async fn a_refused_write_is_resent_and_nothing_else_moves() {
    let world = world().await;
    let (a, b) = world.nodes.split_at(2);
    refuse(a, Some("unknown,b"));
    let response = respond_to(world.router.local(), "D.PutItem", "{}").await;
    assert_eq!(response.status(), StatusCode::OK);
    assert_eq!(response.headers()[REGION_HEADER], "b");
    assert_eq!((writes(a), writes(b)), (1, 1));
    assert!(world.ask("GetItem").await.1.starts_with('a'));
    refuse(a, None);
    assert!(world.ask("PutItem").await.1.starts_with('a'));
}

#[tokio::test]
async fn the_client_gets_the_refusal_if_no_listed_region_accepts_the_write() {
    let world = world().await;
    let (a, b) = world.nodes.split_at(2);
    refuse(a, Some("bb,unknown"));
    assert_eq!((world.ask("PutItem").await.0, writes(a), writes(b)), (503, 1, 0));

    refuse(a, Some("b"));
    refuse(b, Some("a"));
    assert_eq!((world.ask("PutItem").await.0, writes(a), writes(b)), (503, 2, 1));

    refuse(b, None);
    let lost = json!({"regions": [{"name": "b", "state": "Lost", "epoch": 2}]});
    world.nodes.iter().for_each(|node| *node.script.records.lock().unwrap() = lost.clone());
    world.until(|status| status["regions"][1]["state"] == "Lost").await;
    assert_eq!((world.ask("PutItem").await.0, writes(a), writes(b)), (503, 3, 1));
}

#[tokio::test]
async fn a_resent_write_without_a_response_has_an_unknown_outcome() {
    let world = World::start(|config| {
        (config.leave_after, config.request_timeout) =
            (Duration::from_secs(2), Duration::from_secs(3));
    })
    .await;
    let (a, b) = world.nodes.split_at(2);
    refuse(a, Some("b"));
    b.iter().for_each(|node| node.script.mute.store(true, Ordering::SeqCst));
    assert_eq!((world.ask("PutItem").await.0, writes(a), writes(b)), (500, 1, 1));
}

#[tokio::test]
async fn an_expired_write_is_sent_again() {
    let world = World::start(tolerate_pauses).await;
    world.nodes.iter().for_each(|node| node.script.expires.store(true, Ordering::SeqCst));
    assert_eq!(world.ask("PutItem").await.0, 200);
    assert_eq!(world.nodes.iter().map(FakeNode::writes).sum::<u64>(), 1);
}

#[tokio::test]
async fn a_read_expires_when_the_router_stops_waiting_for_it() {
    let world = World::start(|config| {
        tolerate_pauses(config);
        config.request_timeout = Duration::from_secs(60);
    })
    .await;
    assert_eq!(world.ask("GetItem").await.0, 200);
    let expiry_ms = world.nodes.iter().find_map(|node| *node.script.expiry_ms.lock().unwrap());
    assert!(expiry_ms.is_some_and(|ms| (59_000..90_000).contains(&ms)), "{expiry_ms:?}");
}
