//! A region that the others do not hear counts as lost; all of them having stood still is no reason, as
//! on a machine that slept.

use crate::cluster_tests::harness::testing::{Cluster, answered, eventually};
use meridian_base::NodeId;
use meridian_control::global::{Claim, Command, RegionStatus};
use meridian_membership::bootstrap::record::claim_command;
use std::sync::{Arc, Barrier};
use std::time::Duration;

/// Longer than a keepalive interval plus a delay that is too short to count as a stall.
const SILENT_MS_MIN: u64 = 1500;
/// Of the runtime.
const THREADS: usize = 2;

/// Keeps every thread of the runtime busy.
async fn stand_still(time: Duration) {
    let all = Arc::new(Barrier::new(THREADS));
    let stand = |_| {
        let all = Arc::clone(&all);
        tokio::spawn(async move {
            all.wait();
            std::thread::sleep(time);
        })
    };
    futures_util::future::join_all((0..THREADS).map(stand)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_is_lost_when_it_is_silent_and_not_when_all_stood_still() {
    let cluster =
        Cluster::start_with(3, |options| options.options.auto_fail_ms = Some(SILENT_MS_MIN)).await;
    let lost = || {
        let state = cluster.node(1).context.control.global_state();
        let mut regions = state.regions().iter();
        regions
            .find(|(_, region)| region.status == RegionStatus::Lost)
            .map(|(name, _)| name.clone())
    };
    for round in 0..3 {
        stand_still(Duration::from_millis(2 * SILENT_MS_MIN)).await;
        tokio::time::sleep(Duration::from_millis(SILENT_MS_MIN / 2)).await;
        assert_eq!(lost(), None, "round {round}");
    }
    cluster.node(3).stop().await;
    eventually("the silent one is lost", async || lost().as_deref() == Some("region-3")).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_silence_of_a_region_counts_only_from_when_its_nodes_are_known() {
    let cluster =
        Cluster::start_with(1, |options| options.options.auto_fail_ms = Some(SILENT_MS_MIN)).await;
    let node = cluster.node(1);
    let limit = Duration::from_millis(SILENT_MS_MIN);
    tokio::time::sleep(limit).await;
    let unresponsive = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut member = node.context.bootstrap_node();
    let began = std::time::Instant::now();
    (member.region, member.addresses.peer) =
        ("new".to_owned(), unresponsive.local_addr().unwrap().to_string());
    let add = Command::AddRegion { region: member.region.clone(), at_ms: 1 };
    for command in [add, claim_command(NodeId(2), &member, Claim { process: 1, incarnation: 0 })] {
        answered(async || node.context.control.global(&command).await).await.unwrap();
    }
    eventually("it is lost", async || {
        node.context.control.global_state().regions()["new"].status == RegionStatus::Lost
    })
    .await;
    assert!(began.elapsed() >= limit, "{:?}", began.elapsed());
    cluster.stop().await;
}
