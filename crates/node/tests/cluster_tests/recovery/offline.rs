//! The declarations of `meridian recover`.

use crate::cluster_tests::harness::fleet::Fleet;
use crate::cluster_tests::harness::testing::strong_get;
use crate::cluster_tests::recovery::damage::quarantined_at;
use crate::cluster_tests::recovery::rollback::{meet_witness, rolled_back};

#[track_caller]
fn assert_refused<T>(result: Result<T, String>, text: &str) {
    let why = result.err().expect("it is refused");
    assert!(why.contains(text), "{why}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_declared_loss_keeps_a_node_from_voting_without_any_witness() {
    let mut fleet = rolled_back().await;
    fleet.recover(3).unwrap().declare_lost_log().unwrap();
    fleet.start(3, &[]).await;
    assert!(fleet.node(3).is_waiting_to_rejoin() && fleet.node(3).hosting.groups().is_empty());
    assert!(quarantined_at(&fleet.data(3), "log").is_some());
    fleet.start(2, &[]).await;
    fleet.start(1, &[]).await;
    fleet.is_ready().await;
    fleet.has_three_voters().await;
    assert_eq!(strong_get(fleet.node(3), "t", "k").await.as_deref(), Some("new"));
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_accepted_rollback_restores_the_majority_without_the_forgotten_write() {
    let mut fleet = rolled_back().await;
    assert_refused(fleet.recover(3).unwrap().accept_rollback(), "no rollback");
    meet_witness(&mut fleet).await;
    fleet.stop_node(2).await;
    fleet.recover(3).unwrap().accept_rollback().unwrap();
    fleet.start(3, &[]).await;
    fleet.start(2, &[]).await;
    fleet.is_ready().await;
    assert_eq!(strong_get(fleet.node(3), "t", "k").await.as_deref(), Some("old"));
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_node_a_missing_directory_and_the_only_copy_are_refused() {
    let mut fleet = Fleet::bootstrap(&[1]).await;
    assert_refused(fleet.recover(1), "stop the node");
    assert_refused(fleet.recover(2), "holds no member");
    assert!(!fleet.data(2).exists());
    fleet.stop_node(1).await;
    assert_refused(fleet.recover(1).unwrap().declare_lost_log(), "no other node");
}
