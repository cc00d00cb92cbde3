//! Reads that take longer than the router waits before it asks another node.

use super::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

fn reads(node: &FakeNode) -> u64 {
    node.script.reads.load(Ordering::SeqCst)
}

#[tokio::test]
async fn a_slow_read_of_a_healthy_node_may_use_the_whole_timeout() {
    let world = World::start(tolerate_pauses).await;
    for node in &world.nodes {
        node.script.request_delay_ms.store(5000, Ordering::SeqCst);
    }
    assert_eq!(world.ask("GetItem").await.0, 200);
}

#[tokio::test]
async fn a_read_leaves_a_node_that_hangs_but_passes_its_probes() {
    let world = World::start(tolerate_pauses).await;
    world.nodes[0].script.mute.store(true, Ordering::SeqCst);
    while reads(&world.nodes[0]) == 0 {
        let began = Instant::now();
        assert_eq!(world.ask("GetItem").await, (200, "a1".to_owned()));
        assert!(began.elapsed() < world.config.request_timeout / 2);
    }
}

/// Passes requests on to a node, but replaces the response to a read by one of `bytes` that arrives at 40 bytes a second.
async fn relay_slowly(mut router: TcpStream, node: SocketAddr, bytes: u64) -> std::io::Result<()> {
    let mut node = TcpStream::connect(node).await?;
    let mut buffer = vec![0; 4096];
    loop {
        let length = router.read(&mut buffer).await?;
        if length == 0 {
            return Ok(());
        }
        node.write_all(&buffer[..length]).await?;
        if buffer.starts_with(b"POST") {
            break;
        }
        let length = node.read(&mut buffer).await?;
        router.write_all(&buffer[..length]).await?;
    }
    let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {bytes}\r\n\r\n");
    router.write_all(head.as_bytes()).await?;
    for _ in 0..bytes / 4 {
        router.write_all(b"data").await?;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

async fn world_with_slow_responses(bytes: u64) -> World {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let relay = listener.local_addr().unwrap();
    World::start(|config| {
        tolerate_pauses(config);
        let node = config.regions[0].endpoints[0].as_str().parse().unwrap();
        config.regions[0].endpoints = vec![relay.into()];
        tokio::spawn(async move {
            while let Ok((router, _)) = listener.accept().await {
                tokio::spawn(relay_slowly(router, node, bytes));
            }
        });
    })
    .await
}

#[tokio::test]
async fn a_read_whose_response_finds_no_memory_is_throttled() {
    // Whatever the budget is, it holds only one such response.
    let world = world_with_slow_responses(1 << 40).await;
    let (status, body) = tokio::select! {
        biased;
        first = world.ask("GetItem") => first,
        second = world.ask("GetItem") => second,
    };
    assert!(status == 400 && body.contains("ThrottlingException"), "{status} {body}");
}

#[tokio::test]
async fn a_read_whose_response_is_arriving_is_not_repeated() {
    let world = world_with_slow_responses(160).await;
    assert_eq!(world.ask("GetItem").await, (200, "data".repeat(40)));
    assert_eq!(reads(&world.nodes[0]), 1);
}
