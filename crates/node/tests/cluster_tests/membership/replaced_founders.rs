//! Regions whose nodes are no longer those with which the cluster was bootstrapped.

use crate::cluster_tests::harness::fleet::{FAR, Fleet};
use crate::cluster_tests::harness::testing::{answered, eventually, make_table, put, strong_get};
use crate::cluster_tests::recovery::damage::{copy, quarantined_at};
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_base::{GroupId, NodeId};
use meridian_membership::recovery::rollback::CheckError;
use meridian_node::StartError;
use meridian_placement::planner::passes::global_voters;
use std::fs;

/// Node 1, the only initial member of its region, after nodes 2 and 3 have joined.
async fn grow(fleet: &mut Fleet) {
    make_table(fleet.node(1)).await;
    put(fleet.node(1), "k", "kept").await;
    fleet.add(2).await;
    fleet.add(3).await;
    fleet.has_three_voters().await;
}

async fn has_rejoined(fleet: Fleet) {
    assert!(quarantined_at(&fleet.data(1), "engine").is_some());
    fleet.is_ready().await;
    assert_eq!(strong_get(fleet.node(1), "t", "k").await.as_deref(), Some("kept"));
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_its_log_rejoins_through_nodes_that_came_later() {
    let mut fleet = Fleet::bootstrap(&[1]).await;
    grow(&mut fleet).await;
    fleet.stop_node(1).await;
    fs::remove_dir_all(fleet.data(1).join("log")).unwrap();
    fleet.start(1, &[]).await;
    has_rejoined(fleet).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_older_than_all_region_peers_is_detected_through_another_region() {
    let mut fleet = Fleet::bootstrap(&[1, FAR]).await;
    let data = fleet.data(1);
    let snapshot = fleet.data(101);
    fleet.stop_node(1).await;
    copy(&data, &snapshot);
    fleet.start(1, &[]).await;
    grow(&mut fleet).await;
    let members = || fleet.node(FAR).context.identity_file.members().len();
    eventually("the other region knows all nodes", async || members() == 4).await;
    fleet.stop_node(1).await;
    // A restart ensures that both peers have recorded a later start than the snapshot's.
    fleet.start(1, &[]).await;
    fleet.is_ready().await;
    fleet.stop_node(1).await;
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&snapshot, &data).unwrap();
    eventually("the region has a leader without it", async || {
        fleet.node(2).context.confirmed_region_state().await.is_some()
    })
    .await;
    fleet.start(1, &[FAR]).await;
    has_rejoined(fleet).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn control_groups_are_rebuilt_from_nodes_that_came_later() {
    let mut fleet = Fleet::bootstrap(&[1]).await;
    grow(&mut fleet).await;
    let group = fleet.node(1).context.hosting.group(GroupId::Region).unwrap();
    eventually("its log is purged", async || {
        group.purge_log(group.status().applied.unwrap()).await.is_ok()
            && group.log_bounds().0.is_some()
    })
    .await;
    drop(group);
    fleet.stop_node(1).await;
    fs::remove_dir_all(fleet.data(1).join("engine")).unwrap();
    fleet.start(1, &[]).await;
    fleet.is_ready().await;
    assert!(fleet.node(1).context.catalog().table("t").is_some());
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_node_of_a_region_keeps_its_data_when_its_log_is_lost() {
    let mut fleet = Fleet::bootstrap(&[1, 2]).await;
    let remove = AdminCall::NodeRemove { node: 2, force: false };
    answered(async || fleet.node(1).call(remove.clone()).await).await;
    eventually("it is alone", async || fleet.node(1).context.identity_file.members().len() == 1)
        .await;
    fleet.stop_node(1).await;
    fs::remove_dir_all(fleet.data(1).join("log")).unwrap();
    let refused = fleet.try_start(1, |_| ()).await;
    assert!(
        refused.is_err_and(|error| !matches!(error, StartError::Check(CheckError::Duplicate(_))))
    );
    assert!(quarantined_at(&fleet.data(1), "engine").is_none());
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_of_another_region_does_not_make_a_node_give_up_the_only_copy() {
    let mut fleet = Fleet::bootstrap(&[1, FAR]).await;
    let starts = fleet.data(1).join("starts.json");
    let earlier = fs::read(&starts).unwrap();
    for _ in 0..2 {
        fleet.stop_node(1).await;
        fs::write(&starts, &earlier).unwrap();
        fleet.start(1, &[FAR]).await;
    }
    assert!(quarantined_at(&fleet.data(1), "engine").is_none());
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_removed_if_only_the_region_group_has_recorded_its_drain() {
    let mut fleet = Fleet::bootstrap(&[1, 2, 3]).await;
    fleet.add(4).await;
    let drain = meridian_control::region::Command::SetIntent {
        node: NodeId(1),
        expected_version: 0,
        intent: meridian_control::node::Intent::Draining,
        at_ms: 1,
    };
    answered(async || fleet.node(2).context.control.region(&drain).await).await.unwrap();
    answered(async || fleet.node(2).membership.node_remove(1, false).await).await;
    assert!(!global_voters(&fleet.node(2).context).0.contains(&NodeId(1)));
    fleet.stop().await;
}
