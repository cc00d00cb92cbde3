//! Requests through a node whose catalog does not show a conversion yet.

use super::conversion::undo;
use super::{await_voters, convert, is_led_from, isolate, three_replicas};
use crate::cluster_tests::harness::stale_routing::routing_by;
use crate::cluster_tests::harness::testing::{answered, eventually};
use meridian_base::Position;
use meridian_replica::messages::items::ItemRequest;
use std::sync::Arc;
use std::sync::atomic::Ordering;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_is_read_in_its_own_region_while_the_catalog_lags_behind_a_conversion() {
    const READS: u64 = 20;
    // A reversal leaves a regional table whose partitions keep their ids in the next conversion.
    let cluster = three_replicas().await;
    let node = cluster.node(1);
    undo(node).await;
    eventually("the table is regional", async || {
        node.context.catalog().table("t").unwrap().global.is_none()
            && cluster
                .nodes
                .iter()
                .all(|it| it.context.control.global_state().tables().get("t").is_none())
    })
    .await;
    let lagging = routing_by(node, node.context.catalog());
    let table = Arc::clone(lagging.catalog().table("t").unwrap());
    convert(&cluster, node, &[2], Some(3)).await;
    await_voters(&cluster.nodes, [1, 1, 1]).await;
    isolate(&cluster, Some(1));
    eventually("another region leads", async || is_led_from(&cluster.nodes[1..], &[2])).await;
    isolate(&cluster, None);
    let partition = table.partitions[0];
    let replica = node.context.hosting.partition(partition).unwrap();
    let follows = || replica.group.leader().is_some_and(|leader| leader != node.context.id());
    eventually("the replica knows its leader", async || follows()).await;

    let before = replica.uses.load(Ordering::Relaxed);
    let read = ItemRequest::Changes(Position(0), 0);
    for _ in 0..READS {
        answered(async || lagging.send_to_partition(table.id, partition, &read).await).await;
    }
    assert!(
        replica.uses.load(Ordering::Relaxed) >= before + READS,
        "another region served the stream"
    );
    drop((replica, lagging));
    cluster.stop().await;
}
