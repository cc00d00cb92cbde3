//! The declarations of `meridian recover`.

use crate::cluster_tests::harness::fleet::Fleet;
use crate::cluster_tests::harness::region::closed;
use crate::cluster_tests::harness::testing::{answered, eventually, make_table, put, strong_get};
use crate::cluster_tests::recovery::damage::quarantined_at;
use crate::cluster_tests::recovery::rollback::{meet_witness, rolled_back};
use meridian_base::NodeId;
use meridian_control::region::Command;
use meridian_node::StartError;
use meridian_node::Takeover;

#[track_caller]
fn assert_refused<T>(result: Result<T, String>, text: &str) {
    let why = result.err().expect("it is refused");
    assert!(why.contains(text), "{why}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_declared_loss_keeps_a_node_from_voting_without_any_witness() {
    let mut fleet = rolled_back().await;
    fleet.recover(3).unwrap().declare_lost_log().unwrap();
    assert_refused(fleet.recover(3).unwrap().declare_lost_peer(NodeId(1)), "was lost");
    // With three voters, nothing changes and node 3 is not shut out.
    assert_eq!(fleet.recover(2).unwrap().declare_lost_peer(NodeId(3)), Ok(Takeover::default()));
    fleet.start(3, &[]).await;
    assert!(
        fleet.node(3).readiness.is_waiting_to_rejoin()
            && fleet.node(3).context.hosting.groups().is_empty()
    );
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
    assert_refused(fleet.recover(3).unwrap().declare_lost_peer(NodeId(1)), "rolled back");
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
    for peer in [1, 2].map(NodeId) {
        assert_refused(fleet.recover(1).unwrap().declare_lost_peer(peer), "not another node");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_of_two_voters_survives_the_loss_of_the_other_with_every_write() {
    let mut fleet = Fleet::bootstrap(&[1, 2]).await;
    make_table(fleet.node(1)).await;
    let groups = fleet.node(1).context.hosting.partition_ids_of(|_| true).len() + 2;
    let mut keys = Vec::new();
    for (survivor, lost) in [(1, 2), (2, 1)] {
        for key in (0..8).map(|number| format!("{lost}-{number}")) {
            put(fleet.node(lost), &key, "kept").await;
            keys.push(key);
        }
        fleet.stop_node(lost).await;
        if survivor == 2 {
            // Only the engine has the memberships.
            for group in fleet.node(2).context.hosting.groups() {
                group.purge_log(group.applied().unwrap()).await.unwrap();
            }
        }
        fleet.stop_node(survivor).await;
        if survivor == 1 {
            // Only the log has them, as after a crash before the first flush.
            std::fs::remove_dir_all(fleet.data(1).join("engine")).unwrap();
        }
        for recovered in [groups, 0] {
            let takeover = fleet.recover(survivor).unwrap().declare_lost_peer(NodeId(lost));
            assert_eq!(takeover, Ok(Takeover { recovered, ..Takeover::default() }));
            closed(&fleet.data(survivor)).await;
        }
        fleet.start(survivor, &[]).await;
        fleet.is_ready().await;
        for key in &keys {
            assert_eq!(strong_get(fleet.node(survivor), "t", key).await.as_deref(), Some("kept"));
        }
        put(fleet.node(survivor), "alone", "written").await;

        assert!(matches!(fleet.try_start(lost, |_| ()).await, Err(StartError::Superseded(_))));
        closed(&fleet.data(lost)).await;
        let stale = fleet.recover(lost).unwrap().discard_peer_writes(NodeId(survivor));
        assert_refused(stale, "was lost, rolled back or replaced");
        std::fs::remove_dir_all(fleet.data(lost)).unwrap();
        fleet.start_auto(lost, &[survivor]).await;
        fleet.is_ready().await;
        eventually("both vote again", async || {
            let node = &fleet.node(lost).context;
            // A node is ready before it has been given its partitions.
            let has_partitions = node
                .control
                .region_state()
                .partitions()
                .values()
                .all(|it| it.replicas.voters.len() == 2 && node.hosting.has_replica(it.id));
            has_partitions
                && node.hosting.groups().iter().map(|group| group.status()).all(|it| {
                    it.is_membership_applied && it.configs.len() == 1 && it.voters.len() == 2
                })
        })
        .await;
    }
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_below_its_floor_is_reported_and_left_as_it_is() {
    let mut fleet = Fleet::bootstrap(&[1, 2]).await;
    make_table(fleet.node(1)).await;
    let partition = fleet.node(1).context.catalog().table("t").unwrap().partitions[0];
    let command = Command::PartitionFloor { partition, floor: (1000, 1000) };
    answered(async || fleet.node(1).context.control.region(&command).await).await.unwrap();
    fleet.wipe(2).await;
    fleet.stop_node(1).await;
    // The floor is then only in the log.
    std::fs::remove_dir_all(fleet.data(1).join("engine")).unwrap();
    let takeover = fleet.recover(1).unwrap().declare_lost_peer(NodeId(2)).unwrap();
    assert_eq!(
        takeover.blocked,
        [format!("partition {partition} of table t: this replica was still catching up")]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_survivors_stop_when_they_meet_until_one_is_chosen() {
    let mut fleet = Fleet::bootstrap(&[1, 2]).await;
    make_table(fleet.node(1)).await;
    fleet.stop_node(1).await;
    fleet.stop_node(2).await;
    // Choosing both is the same mistake as making both survivors.
    for is_chosen in [false, true] {
        for (node, peer) in [(1, 2), (2, 1)] {
            let takeover = fleet.recover(node).unwrap().discard_peer_writes(NodeId(peer));
            assert_eq!(takeover.unwrap().is_reinstated, is_chosen);
            closed(&fleet.data(node)).await;
        }
        fleet.start(1, &[]).await;
        fleet.is_ready().await;
        put(fleet.node(1), "k", "kept").await;
        let Err(refusal) = fleet.try_start(2, |_| ()).await else { panic!("node 2 has started") };
        assert!(refusal.to_string().contains("keep both directories"), "{refusal}");
        let has_stopped = async || fleet.node(1).membership.out_of_service_reason().is_some();
        eventually("node 1 has stopped serving", has_stopped).await;
        fleet.stop_node(1).await;
        closed(&fleet.data(2)).await;
    }

    assert_refused(fleet.recover(1).unwrap().declare_lost_peer(NodeId(2)), "--discard-peer-writes");
    closed(&fleet.data(1)).await;
    assert!(fleet.recover(1).unwrap().discard_peer_writes(NodeId(2)).unwrap().is_reinstated);
    closed(&fleet.data(1)).await;
    fleet.start(1, &[]).await;
    closed(&fleet.data(2)).await;
    assert!(matches!(fleet.try_start(2, |_| ()).await, Err(StartError::Superseded(_))));
    closed(&fleet.data(2)).await;
    std::fs::remove_dir_all(fleet.data(2)).unwrap();
    fleet.start_auto(2, &[1]).await;
    fleet.is_ready().await;
    assert_eq!(strong_get(fleet.node(2), "t", "k").await.as_deref(), Some("kept"));
    fleet.stop().await;
}
