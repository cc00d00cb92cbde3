//! Commands that change which nodes serve: harmful ones are rejected or carried out in a safe
//! order.

use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::suspend_planner;
use crate::cluster_tests::harness::testing::{Cluster, answered, eventually, get, put};
use crate::cluster_tests::sleep::idle::fall_asleep;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_api::backend::Backend;
use meridian_base::GroupId;
use meridian_control::global::RegionStatus;
use meridian_control::node::Intent;
use meridian_control::region::Command;
use meridian_node::Node;
use meridian_storage::EngineKind;
use std::sync::Arc;

fn status(node: &Node, region: &str) -> RegionStatus {
    node.context.control.global_state().regions()[region].status.clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_gives_up_its_leaderships_without_the_planner() {
    let region = Region::start(EngineKind::Memory).await;
    region.is_whole().await;
    region.nodes.values().for_each(|node| suspend_planner(node, true));
    let leads =
        |node: &Node| node.context.hosting.group(GroupId::Region).unwrap().leader_term().is_some();
    let leader =
        answered(async || region.nodes.values().find(|it| leads(it)).ok_or("no leader")).await;
    let node = leader.context.id();
    let intent = Intent::Removed;
    let remove = Command::SetIntent { node, expected_version: 0, intent, at_ms: 1 };
    // A repeated command is refused.
    let _ = answered(async || leader.context.control.region(&remove).await).await;
    eventually("another node leads the region group", async || {
        region.nodes.values().any(|other| other.context.id() != node && leads(other))
    })
    .await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_living_node_is_drained_before_it_is_removed() {
    let region = Region::start(EngineKind::Memory).await;
    put(region.node(1), "k", "before").await;
    fall_asleep(region.nodes.values()).await;
    let gone = Arc::clone(region.node(3));
    let writing = async {
        for n in 0..50 {
            put(region.node(1), &format!("k{n}"), "meanwhile").await;
        }
    };
    let remove = region.node(1).call(AdminCall::NodeRemove { node: 3, force: false });
    let (removed, ()) = futures_util::future::join(remove, writing).await;
    assert_eq!(removed.unwrap()["state"], "Removed");
    let state = region.node(1).context.control.region_state();
    assert!(state.partitions().values().all(|one| !one.replicas.holds(gone.context.id())));
    put(region.node(2), "k", "after").await;
    eventually("it says that it was removed", async || {
        gone.ready().is_err_and(|why| why.contains("removed")) && gone.out_of_service().is_some()
    })
    .await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn regions_are_left_only_where_others_can_serve() {
    let cluster = Cluster::global_table(3).await;
    let name = |region: usize| format!("region-{region}");
    let fail = |region, force| AdminCall::RegionFail {
        region: name(region),
        override_epoch: None,
        without_majority: false,
        force,
    };
    let healthy = cluster.node(1).call(fail(2, false)).await;
    assert!(
        matches!(&healthy, Err(AdminError::Refused(why)) if why.contains("--force")),
        "{healthy:?}"
    );
    cluster.node(3).context.options.switch.set(true);
    eventually("the others notice", async || {
        !cluster.node(1).context.is_alive(cluster.node(3).context.id())
    })
    .await;
    for target in [Some(name(3)), Some(name(2))] {
        let evacuate = AdminCall::RegionEvacuate {
            region: name(1),
            target: target.clone(),
            abort: false,
            keep_regional: false,
            force: false,
        };
        let refused = cluster.node(1).call(evacuate).await;
        assert!(matches!(refused, Err(AdminError::Refused(_))), "{target:?} {refused:?}");
        assert_eq!(status(cluster.node(1), &name(1)), RegionStatus::Active);
    }
    cluster.put(1, "k", "served").await;
    cluster.node(1).call(fail(3, false)).await.unwrap();
    assert_eq!(status(cluster.node(1), &name(3)), RegionStatus::Lost);
    cluster.node(3).context.options.switch.set(false);
    assert_eq!(get(cluster.node(1), "k").await.as_deref(), Some("served"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_evacuation_names_a_table_that_only_the_other_region_knows() {
    let cluster = Cluster::start(2).await;
    cluster.make_table().await;
    eventually("the refusal names the table", async || {
        let evacuate = AdminCall::RegionEvacuate {
            region: "region-1".into(),
            target: None,
            abort: false,
            keep_regional: false,
            force: false,
        };
        let refused = cluster.node(2).call(evacuate).await;
        matches!(refused, Err(AdminError::Refused(why)) if why.contains("replica in region-2: t;"))
    })
    .await;
    cluster.stop().await;
}
