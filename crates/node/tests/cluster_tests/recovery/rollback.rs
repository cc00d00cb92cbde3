//! A data directory is rolled back while the peers that could prove it are down.

use crate::cluster_tests::harness::fleet::Fleet;
use crate::cluster_tests::harness::testing::{TIMEOUT, eventually, make_table, put, strong_get};
use crate::cluster_tests::recovery::damage::{copy, quarantined_at};
use meridian_base::NodeId;
use meridian_membership::recovery::rollback::CheckError;
use meridian_node::StartError;
use meridian_runtime as rt;

/// Three stopped nodes. Nodes 1 and 3 have acknowledged the value `new`, and node 3 has forgotten it.
pub async fn rolled_back() -> Fleet {
    let mut fleet = Fleet::bootstrap(&[1, 2, 3]).await;
    make_table(fleet.node(1)).await;
    put(fleet.node(1), "k", "old").await;
    fleet.stop_node(3).await;
    copy(&fleet.data(3), &fleet.data(30));
    fleet.start(3, &[]).await;
    fleet.is_ready().await;
    fleet.stop_node(2).await;
    put(fleet.node(1), "k", "new").await;
    fleet.stop_node(1).await;
    fleet.wipe(3).await;
    copy(&fleet.data(30), &fleet.data(3));
    fleet
}

/// Starts node 3 alone and then node 2, with which it would form a majority that lacks the write. Stops node 3 once it
/// has given up.
pub async fn meet_witness(fleet: &mut Fleet) {
    fleet.start(3, &[]).await;
    // As if it had waited for five minutes.
    (0..60).for_each(|_| fleet.node(3).membership.guard.starts.advance());
    fleet.start(2, &[]).await;
    let why = rt::timeout(TIMEOUT, fleet.node(3).await_fatal_error()).await.unwrap();
    assert!(why.contains("rolled back (node 2 remembers"), "{why}");
    eventually("the link is refused", async || {
        let link = fleet.node(2).context.peers.link(NodeId(3));
        assert!(!link.connected);
        link.problem.is_some_and(|why| why.contains("node 3 was rolled back"))
    })
    .await;
    let mark = fleet.node(2).membership.guard.starts.last_mark_of(3).unwrap();
    let starts = &fleet.node(3).membership.guard.starts;
    assert!(mark.counter < starts.own_mark().unwrap().counter && starts.lacks_mark(mark));
    fleet.stop_node(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn returning_peers_refuse_a_directory_whose_counter_has_caught_up() {
    let mut fleet = rolled_back().await;
    meet_witness(&mut fleet).await;

    // The directory keeps the evidence and the data.
    fleet.stop_node(2).await;
    assert!(matches!(
        fleet.try_start(3, |_| ()).await,
        Err(StartError::Check(CheckError::RolledBack(_)))
    ));
    assert_eq!(quarantined_at(&fleet.data(3), "log"), None);

    fleet.start(1, &[]).await;
    fleet.start(2, &[]).await;
    fleet.is_ready().await;
    fleet.start(3, &[]).await;
    assert!(quarantined_at(&fleet.data(3), "log").is_some());
    fleet.is_ready().await;
    fleet.has_three_voters().await;
    assert_eq!(strong_get(fleet.node(3), "t", "k").await.as_deref(), Some("new"));
    assert_eq!(fleet.node(3).membership.guard.starts.rollback_evidence(), None);
    fleet.stop().await;
}
