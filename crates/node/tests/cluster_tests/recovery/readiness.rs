//! Whether a node says that it serves: the router sends nothing to one that does not.

use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{definition, eventually};
use meridian_api::backend::Backend;
use meridian_base::GroupId;
use meridian_membership::recovery::lost_log::control_floors;
use meridian_runtime as rt;
use meridian_storage::EngineKind;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_table_takes_no_node_out_of_service() {
    let region = Region::start(EngineKind::Lsm).await;
    region.is_ready().await;
    let make_tables = async {
        for name in ["one", "two", "three"] {
            let node = region.node(1);
            eventually("a table is made and serves", async || {
                let _ = node.create_table(name, definition(), Vec::new()).await;
                node.table(name).is_some_and(|t| t.serves())
            })
            .await;
        }
    };
    // An election of the region group, as a loaded machine may see one, is another matter.
    let by_partition = |id| region.node(id).ready().err().filter(|why| why.contains("partition"));
    let out_of_service = async {
        loop {
            if let Some(why) = (1..=3).find_map(by_partition) {
                return why;
            }
            rt::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::select! {
        () = make_tables => {}
        why = out_of_service => panic!("{why}"),
    }
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_election_in_the_region_group_takes_no_node_out_of_service() {
    let region = Region::start(EngineKind::Lsm).await;
    region.is_ready().await;
    let group = |id| region.node(id).context.hosting.group(GroupId::Region).unwrap();
    let transfers = async {
        loop {
            for id in 1..=3 {
                group(id).step_down(Duration::from_secs(5)).await;
                rt::sleep(Duration::from_millis(50)).await;
            }
        }
    };
    let is_ready_without_leader = |id| {
        let is_electing = group(id).leader().is_none();
        region.node(id).ready().is_ok() && is_electing && group(id).leader().is_none()
    };
    let observed = rt::timeout(Duration::from_secs(60), async {
        while !(1..=3).any(is_ready_without_leader) {
            rt::sleep(Duration::from_millis(1)).await;
        }
    });
    tokio::select! {
        () = transfers => {}
        observed = observed => assert!(observed.is_ok(), "no node is ready during an election"),
    }
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_majority_is_not_ready_until_it_has_one_again() {
    let mut region = Region::start(EngineKind::Lsm).await;
    region.is_ready().await;
    region.stop_node(3).await;
    region.is_ready().await;
    region.stop_node(2).await;
    // It names a leader still: that alone says nothing.
    eventually("the last node is not ready", async || {
        region.node(1).ready().is_err_and(|why| why.contains("no majority"))
    })
    .await;
    region.start_node(2).await;
    region.is_ready().await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_restarts_below_a_control_floor_serves_nothing() {
    let mut region = Region::start(EngineKind::Lsm).await;
    let reached = control_floors(&region.node(3).context);
    assert_eq!(reached.len(), 2);
    region.stop_nodes().await;
    region.start_node(3).await;
    for behind in reached.keys().map(Some).chain([None]) {
        let mut floors = reached.clone();
        floors.extend(behind.map(|group| (*group, (1000, 1000))));
        region.node(3).context.identity_file.clear_log_loss(&floors).unwrap();
        region.stop_node(3).await;
        region.start_node(3).await;
        if behind.is_some() {
            // A failed confirmation must not release the state either.
            rt::sleep(Duration::from_millis(500)).await;
            assert!(region.node(3).out_of_service().is_some_and(|why| why.contains("is joining")));
        }
    }
    assert_eq!(region.node(3).out_of_service(), None);
    region.stop().await;
}
