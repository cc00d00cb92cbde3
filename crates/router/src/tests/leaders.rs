//! Routing by leader hints.

use super::*;
use meridian_wire::Operation;

const PUT: &str = r#"{"TableName": "t", "Item": {"id": {"S": "x"}}}"#;
const GET: &str = r#"{"TableName": "t", "Key": {"id": {"S": "x"}}}"#;

/// The nodes that serve four requests after a first one.
async fn servers(world: &World, operation: Operation, body: &str) -> String {
    let mut names = Vec::new();
    for _ in 0..5 {
        let response = respond_to(world.router.local(), &operation.target(), body).await;
        assert!(!response.headers().contains_key(&meridian_server::http::LEADER));
        names.push(String::from_utf8(response.body().to_vec()).unwrap());
    }
    Vec::from_iter(names.into_iter().skip(1).collect::<BTreeSet<_>>()).join(" ")
}

fn lead(world: &World, leader: u64) {
    for node in &world.nodes {
        node.script.has_tables.store(true, Ordering::SeqCst);
        *node.script.leader.lock().unwrap() = Some(format!("{leader} 0 ffffffffffffffff aWQ="));
    }
}

#[tokio::test]
async fn writes_follow_the_hint_while_its_node_is_healthy() {
    let mut world = World::start(|config| config.leave_after = Duration::from_secs(4)).await;
    for (leader, name) in [(0xa1, "a1"), (0xa0, "a0")] {
        lead(&world, leader);
        assert_eq!(servers(&world, Operation::PutItem, PUT).await, name);
    }
    assert_eq!(servers(&world, Operation::GetItem, GET).await, "a0 a1");
    for outside in [0xb0, 7] {
        lead(&world, outside);
        assert_eq!(servers(&world, Operation::PutItem, PUT).await, "a0 a1");
    }
    lead(&world, 0xa0);
    servers(&world, Operation::PutItem, PUT).await;
    drop(world.nodes.remove(0));
    world.until(|status| status["nodes"][0]["healthy"] == false).await;
    assert_eq!(servers(&world, Operation::PutItem, PUT).await, "a1");
}
