//! A second process with the id of a running node.

use crate::cluster_tests::harness::fleet::Fleet;
use crate::cluster_tests::harness::testing::{TIMEOUT, eventually};
use crate::cluster_tests::recovery::damage::{copy, quarantined_at};
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_api::backend::Backend;
use meridian_base::NodeId;
use meridian_control::NodeState;
use meridian_membership::recovery::rollback::CheckError;
use meridian_node::NodeOptions;
use meridian_node::StartError;
use meridian_replica::options::ROLLBACK_CHECK_TIMEOUT;
use meridian_runtime as rt;
use meridian_transport::Switch;

const THREE: NodeId = NodeId(3);
/// The directory and the port of the copy.
const COPY: u64 = 4;

/// Three running nodes, and a copy of node 3's directory.
async fn cloned() -> Fleet {
    let mut fleet = Fleet::bootstrap(&[1, 2, 3]).await;
    fleet.stop_node(3).await;
    copy(&fleet.data(3), &fleet.data(COPY));
    fleet.start(3, &[]).await;
    fleet.is_ready().await;
    eventually("it is connected", async || {
        [1, 2].iter().all(|id| fleet.node(*id).context.is_alive(THREE))
    })
    .await;
    fleet
}

/// Node 3 has its place in the cluster, and its next start is not mistaken for a rollback.
async fn original_is_unharmed(mut fleet: Fleet) {
    let record = fleet.node(1).context.control.global_state().nodes()[&THREE].clone();
    assert_eq!((record.state, record.returned), (NodeState::Active, None));
    assert_eq!(record.addresses.peer, fleet.addresses[&3]);
    assert_eq!(fleet.node(3).out_of_service(), None);
    fleet.stop_node(3).await;
    fleet.start(3, &[]).await;
    assert!(quarantined_at(&fleet.data(3), "log").is_none());
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_running_node_does_not_start() {
    let mut fleet = cloned().await;
    let original = fleet.addresses[&3].clone();
    let starts = fleet.data(COPY).join("starts.json");
    let counted = std::fs::read(&starts).unwrap();
    // With an address of its own, and with the unchanged configuration of a cloned machine.
    for advertised in [None, Some(original.clone())] {
        let as_three = |options: &mut NodeOptions| {
            options.options.node = THREE;
            options.options.addresses.peer =
                advertised.unwrap_or(options.options.addresses.peer.clone());
        };
        let refusal = fleet.try_start(COPY, as_three).await.unwrap_err();
        assert!(matches!(refusal, StartError::Check(CheckError::Duplicate(_))), "{refusal}");
        assert!(refusal.to_string().contains(&format!("already running at {original}")));
    }
    assert_eq!(std::fs::read(&starts).unwrap(), counted);
    original_is_unharmed(fleet).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_started_without_a_network_ends_when_it_gets_one() {
    let mut fleet = cloned().await;
    let switch = Switch::new();
    switch.set(true);
    let cut_off = |options: &mut NodeOptions| {
        options.options.node = THREE;
        options.options.switch = switch.clone();
        options.options.rollback_check_timeout = ROLLBACK_CHECK_TIMEOUT;
    };
    fleet.try_start(COPY, cut_off).await.unwrap();
    switch.set(false);
    let why = rt::timeout(TIMEOUT, fleet.node(COPY).await_fatal_error()).await.unwrap();
    assert!(why.contains("node 3 is already running"), "{why}");
    assert_eq!(fleet.node(COPY).out_of_service(), Some(why));
    fleet.stop_node(COPY).await;
    original_is_unharmed(fleet).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_another_name_for_its_address_is_no_copy_of_itself() {
    let mut fleet = Fleet::bootstrap(&[1, 2, 3]).await;
    fleet.stop_node(3).await;
    let renamed = format!("localhost:{}", fleet.addresses[&3].rsplit(':').next().unwrap());
    fleet
        .try_start(3, |options| options.options.addresses.peer.clone_from(&renamed))
        .await
        .unwrap();
    eventually("its record has the new name", async || {
        assert_eq!(fleet.node(3).membership.guard.duplicate.get(), None);
        fleet.node(1).context.control.global_state().nodes()[&THREE].addresses.peer == renamed
    })
    .await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_node_is_not_added_under_the_id_of_a_voter() {
    let mut fleet = Fleet::bootstrap(&[1]).await;
    fleet.add(2).await;
    fleet.add(3).await;
    fleet.has_three_voters().await;
    let add = AdminCall::NodeAdd { node: 3 };
    eventually("the command can be repeated", async || {
        fleet.node(1).call(add.clone()).await.is_ok()
    })
    .await;
    fleet.wipe(3).await;
    fleet.start(3, &[1]).await;
    eventually("it is refused", async || {
        let refusal = fleet.node(1).call(add.clone()).await.unwrap_err();
        matches!(refusal, AdminError::Refused(why) if why.contains("empty data directory"))
    })
    .await;
    fleet.stop().await;
}
