//! All nodes of a region get other addresses while they are down.

use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{eventually, get, put};
use meridian_storage::EngineKind;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_all_moved_find_each_other_by_a_seed() {
    let mut region = Region::start(EngineKind::Lsm).await;
    put(region.node(1), "k", "before").await;
    region.stop_and_move().await;
    for id in 1..=3 {
        region.start_node(id).await;
        region.seeds = vec![region.node(1).context.options.addresses.peer.clone()];
    }
    region.is_ready().await;
    region.is_whole().await;
    assert_eq!(get(region.node(3), "k").await.as_deref(), Some("before"));
    put(region.node(2), "k", "after").await;
    eventually("the list says where they are", async || {
        region.nodes.values().all(|node| {
            let state = node.context.control.global_state();
            region.nodes.values().all(|one| {
                state.nodes()[&one.context.id()].addresses == one.context.options.addresses
            })
        })
    })
    .await;
    region.stop().await;
}
