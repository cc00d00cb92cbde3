//! New nodes that join without `node add`.

use crate::cluster_tests::harness::fleet::{FAR, Fleet};
use crate::cluster_tests::harness::testing::new_cluster_id;
use crate::cluster_tests::harness::testing::{Cluster, answered, eventually};
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_base::NodeId;
use meridian_control::NodeState;
use meridian_control::global::{Claim, RegionStatus};
use meridian_membership::bootstrap::record;
use meridian_node::NodeOptions;
use meridian_replica::identity::Bootstrap;
use std::sync::Arc;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_wait_for_init_and_later_ones_join_together() {
    let mut fleet = Fleet::new();
    // Without it, a node whose addition is slow may take its own record for that of a predecessor.
    let silence = Duration::from_secs(30);
    fleet.start_auto_with(1, &[], silence).await;
    fleet.start_auto_with(2, &[1], silence).await;
    fleet.waits_for(2, "cluster init").await;
    answered(async || fleet.node(1).membership.cluster_init(Some(2)).await).await;
    for id in 3..=5 {
        fleet.start_auto_with(id, &[1], silence).await;
    }
    // A script adds one of them while it joins, and one afterwards through a node that is not its seed.
    answered(async || fleet.node(1).membership.node_add(5).await).await;
    fleet.is_ready().await;
    fleet.node(2).membership.callers.lock().unwrap().clear();
    assert!(answered(async || fleet.node(2).membership.node_add(3).await).await.added);
    assert!(fleet.nodes.values().all(|node| node.context.peers.identity().incarnation() == 0));
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_waits_for_a_quorum_and_a_removed_id_stays_refused() {
    let mut fleet = Fleet::bootstrap(&[1, 2]).await;
    fleet.stop_node(2).await;
    fleet.start_auto(3, &[1]).await;
    fleet.waits_for(3, "the global group has no quorum").await;
    fleet.start(2, &[]).await;
    fleet.is_ready().await;

    fleet.wipe(3).await;
    answered(async || fleet.node(1).membership.node_remove(3, true).await).await;
    fleet.start_auto(3, &[1]).await;
    fleet.waits_for(3, "node 3 was removed").await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_region_needs_region_add_and_an_evacuated_one_does_not() {
    let mut fleet = Fleet::bootstrap(&[1]).await;
    fleet.start_auto(FAR, &[1]).await;
    fleet.waits_for(FAR, "region add region-9").await;
    answered(async || fleet.node(1).regions.region_add("region-9", false).await).await;
    fleet.is_ready().await;

    let status =
        || fleet.node(1).context.control.global_state().regions()["region-1"].status.clone();
    let evacuate = AdminCall::RegionEvacuate {
        region: "region-1".into(),
        target: None,
        abort: false,
        keep_regional: false,
        force: false,
    };
    eventually("the region is evacuated", async || {
        fleet.node(1).call(evacuate.clone()).await.is_ok() || status() == RegionStatus::Evacuated
    })
    .await;
    // Its only seed is in the other region.
    fleet.start_auto(2, &[FAR]).await;
    fleet.is_ready().await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_does_not_choose_between_clusters() {
    let (one, other) = tokio::join!(Cluster::start(1), Fleet::bootstrap(&[FAR]));
    let mut fleet = Fleet::new();
    let seed = one.node(1).context.options.addresses.peer.clone();
    let with_seeds = |seeds: Vec<String>| {
        |options: &mut NodeOptions| {
            (options.options.auto_join, options.options.seeds) = (true, seeds)
        }
    };
    let both = vec![seed, other.addresses[&FAR].clone()];
    fleet.try_start(2, with_seeds(both)).await.unwrap();
    fleet.waits_for(2, "its seeds belong to the clusters").await;
    tokio::join!(fleet.stop(), other.stop(), one.stop());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_initial_member_waits_for_an_interrupted_init_to_be_repeated() {
    let mut fleet = Fleet::new();
    fleet.start(1, &[]).await;
    fleet.start(2, &[1]).await;
    fleet.start_auto(3, &[1]).await;
    let nodes = fleet.nodes.iter().map(|(id, node)| (*id, node.context.bootstrap_node())).collect();
    let directories = [(3, fleet.node(3).membership.guard.starts.directory())].into();
    let record = Bootstrap { directories, ..record::plan(nodes, new_cluster_id(), 1) };
    for id in [1, 2] {
        fleet.node(id).membership.groups.store_bootstrap_and_open(&record).await.unwrap();
    }
    fleet.waits_for(3, "the bootstrap is not complete").await;
    answered(async || fleet.node(3).membership.cluster_init(Some(3)).await).await;
    fleet.is_ready().await;
    assert_eq!(fleet.node(3).context.peers.identity().incarnation(), 0);
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_of_a_new_region_that_restarted_before_its_invitation_gets_no_replica_and_rejoins() {
    // The global group must keep its majority while the new region's founder, which may vote, is stopped.
    let mut fleet = Fleet::bootstrap(&[1, 2]).await;
    let late = NodeId(FAR + 1);
    fleet.start_auto(FAR, &[1]).await;
    fleet.waits_for(FAR, "region add region-9").await;
    let first = Arc::clone(fleet.node(1));
    answered(async || first.regions.region_add("region-9", false).await).await;
    fleet.is_ready().await;
    fleet.stop_node(FAR).await;
    fleet.start_auto_with(late.0, &[1], Duration::from_secs(3600)).await;
    eventually("it has called", async || {
        first.membership.callers.lock().unwrap().contains_key(&late.0)
    })
    .await;
    let earlier = Claim { process: 1, incarnation: 0 };
    let claim = record::claim_command(late, &fleet.node(late.0).context.bootstrap_node(), earlier);
    answered(async || first.context.control.global(&claim).await).await.unwrap();

    let restart = async {
        let is_listed = async || {
            let global = first.context.control.global_state();
            global.last_addition("region-9").is_some_and(|it| it.nodes.contains_key(&late.0))
        };
        eventually("the addition lists it", is_listed).await;
        fleet.start_auto(FAR, &[1]).await;
    };
    let add = answered(async || first.regions.region_add("region-9", false).await);
    futures_util::future::join(add, restart).await;
    let state =
        || fleet.node(FAR).context.control.region_state().nodes().get(&late).map(|it| it.state);
    eventually("the region knows it", async || state().is_some()).await;
    assert_eq!(state(), Some(NodeState::Joining));
    fleet.stop_node(late.0).await;
    fleet.start_auto(late.0, &[1]).await;
    fleet.is_ready().await;
    fleet.stop().await;
}
