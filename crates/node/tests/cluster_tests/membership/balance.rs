//! Replicas move by the sizes and the free space that the nodes report.

use crate::cluster_tests::harness::region::{FREE_MIN, Region};
use crate::cluster_tests::harness::testing::{eventually, put};
use meridian_admin::Body;
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_base::NodeId;
use meridian_node::admin::inspect::status;
use meridian_runtime as rt;
use meridian_storage::EngineKind;

const SNAPSHOT_BYTES_PER_S: u64 = 500_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_node_fills_at_the_snapshot_rate_and_sheds_when_its_disk_fills() {
    let mut region = Region::start(EngineKind::Lsm).await;
    for key in 0..40 {
        put(region.node(1), &key.to_string(), &"x".repeat(100_000)).await;
    }
    region.is_whole().await;
    for id in 1..=3 {
        region.release(id).await;
    }
    region.stop_nodes().await;
    region.snapshot_bytes_per_s_max = SNAPSHOT_BYTES_PER_S;
    region.seeds = vec![region.peer_address(1)];
    for id in 1..=4 {
        region.start_node(id).await;
    }
    let node = region.node(1);
    for key in ["a", "b", "c", "d"] {
        put(node, key, "wakes the partitions").await;
    }
    let mut sizes = Vec::new();
    eventually("the leaders report their sizes", async || {
        let status = status(node).await.to_json();
        let partitions = status["partitions"].as_array().unwrap().iter();
        sizes = partitions.filter_map(|one| one["bytes"].as_u64()).collect();
        sizes.iter().sum::<u64>() >= 4_000_000
    })
    .await;

    let votes = || {
        let state = node.context.control.region_state();
        state.partitions().values().filter(|one| one.replicas.voters.contains(&NodeId(4))).count()
    };
    let began = rt::now();
    eventually("node 4 is added", async || node.call(AdminCall::NodeAdd { node: 4 }).await.is_ok())
        .await;
    eventually("node 4 has a replica", async || votes() > 0).await;
    // The last chunk is sent when its time begins.
    let paced_bytes = sizes.iter().min().unwrap() - 400_000;
    assert!(began.elapsed().as_secs_f64() > paced_bytes as f64 / SNAPSHOT_BYTES_PER_S as f64);

    region.set_free(4, FREE_MIN + 50_000);
    eventually("node 4 sheds its replica", async || votes() == 0).await;
    assert!(!region.node(4).context.disk_space.is_short());
    region.stop().await;
}
