//! Commands that reach a node whose global state is outdated or empty.

use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{
    Cluster, answered, change, definition, eventually, pause_replication,
};
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_admin::types::DeleteArchivedRequest;
use meridian_api::backend::Backend;
use meridian_control::global::operations::Kind;
use meridian_control::global::{Command, RegionStatus};
use meridian_node::Node;
use meridian_runtime as rt;
use meridian_storage::EngineKind;
use std::time::Duration;

fn status(node: &Node, region: &str) -> RegionStatus {
    node.context.control.global_state().regions()[region].status.clone()
}

pub(super) async fn set_status(node: &Node, region: &str, to: RegionStatus) {
    eventually("the region has the status", async || {
        let expected_epoch = node.context.control.global_state().regions()[region].epoch;
        let command = Command::SetRegionState {
            region: region.to_owned(),
            to: to.clone(),
            expected_epoch,
            at_ms: node.now_ms(),
        };
        let _ = node.context.control.global(&command).await;
        status(node, region) == to
    })
    .await;
}

async fn cut_off(node: &Node) {
    node.context.options.switch.set(true);
    eventually("it is cut off", async || !node.context.is_region_alive("region-1")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_earlier_evacuation_is_not_reported_for_a_region_that_serves_again() {
    let cluster = Cluster::start(3).await;
    cluster.make_table().await;
    cluster.add_replica(2).await;
    let node = cluster.node(2);
    let outdated = cluster.node(3);
    let evacuate = async |at: &Node| at.replication.evacuate("region-1", None, false, false).await;

    // The executor does not know of the pause, so the evacuation waits.
    cluster.node(1).faults.set_network_faults(&[pause_replication(1)]);
    cluster.put(1, "k", "unreplicated").await;
    let miss_the_end = async {
        eventually("the evacuation is running", async || {
            let state = outdated.context.control.global_state();
            state.running_operation("region-1", Kind::Evacuate).is_some()
        })
        .await;
        cut_off(outdated).await;
        cluster.node(1).faults.set_network_faults(&[]);
    };
    tokio::join!(miss_the_end, answered(async || evacuate(node).await));
    answered(async || node.replication.fail_back("region-1", false).await).await;

    let reconnect = async {
        rt::sleep(Duration::from_secs(1)).await;
        outdated.context.options.switch.set(false);
    };
    tokio::join!(reconnect, answered(async || evacuate(outdated).await));
    let state = answered(async || node.replication.await_global_quorum().await).await;
    assert_eq!(state.regions()["region-1"].status, RegionStatus::Evacuated);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_missed_the_return_of_a_region_does_not_recreate_the_global_group() {
    let cluster = Cluster::start(4).await;
    let informed = cluster.node(3);
    let outdated = cluster.node(4);
    set_status(outdated, "region-2", RegionStatus::Lost).await;
    cut_off(outdated).await;
    set_status(informed, "region-2", RegionStatus::Recovering).await;
    // These two regions keep their majority, but the others cannot reach them.
    tokio::join!(cluster.node(1).stop(), cluster.node(2).stop());
    outdated.context.options.switch.set(false);
    eventually("it is connected", async || outdated.context.is_region_alive("region-3")).await;

    let refused = outdated.regions.refound("region-1", false).await;
    let names_it = matches!(&refused, Err(AdminError::Refused(why)) if why.contains("region-2"));
    assert!(names_it, "{refused:?}");
    assert!(outdated.context.identity_file.global_group().is_first());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archived_objects_are_not_deleted_without_the_current_list_of_regions() {
    let cluster = Cluster::start(3).await;
    cut_off(cluster.node(3)).await;
    let request = DeleteArchivedRequest {
        cluster: "0123456789abcdef".to_owned(),
        region: "region-4".to_owned(),
        number: 1,
        backup: true,
        vault: None,
    };
    let refused = cluster.node(3).call(AdminCall::DeleteArchived(Box::new(request))).await;
    assert!(matches!(refused, Err(AdminError::Unavailable(_))), "{refused:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_not_joined_neither_approves_keys_nor_swaps_tables() {
    let mut region = Region::start(EngineKind::Memory).await;
    region.start_node(4).await;
    let node = region.node(4);

    let check = node.archive.check_keys().await;
    assert!(check.stores[0].errors.iter().any(|it| it.contains("has not joined")), "{check:?}");
    let swap = node.call(AdminCall::TableSwap { first: "t".into(), second: "u".into() }).await;
    assert!(
        matches!(&swap, Err(AdminError::Unavailable(why)) if why.contains("joining")),
        "{swap:?}"
    );
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_swap_in_a_region_that_is_cut_off_warns_of_unknown_triggers() {
    let cluster = Cluster::start(3).await;
    let node = cluster.node(3);
    for name in ["first", "second"] {
        let create = async || node.create_table(name, definition(), Vec::new()).await;
        change(create, || node.table(name).is_some()).await;
        eventually("it serves", async || node.table(name).is_some_and(|it| it.serves())).await;
    }
    cut_off(node).await;
    let swap = AdminCall::TableSwap { first: "first".into(), second: "second".into() };
    let swapped = answered(async || node.call(swap.clone()).await).await;
    assert!(swapped["notes"].to_string().contains("may miss changes"), "{swapped}");
    cluster.stop().await;
}
