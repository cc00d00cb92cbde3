//! Lazy wake-ups delay neither commits nor messages.

use super::*;
use crate::network::Deferral;

const WRITE: Bytes = Bytes::from_static(b"write");

/// The first group's leader, whose third member responds 40 ms later than the second.
fn leader_with_a_slow_follower(cluster: &Cluster) -> Group {
    cluster.world().response_delays =
        [(NODES[1], Duration::ZERO), (NODES[2], Duration::from_millis(40))].into();
    let leader = cluster.groups(1).remove(0);
    leader.defer_commit_notices(Deferral::Heartbeat);
    leader
}

#[test]
fn a_response_that_changes_nothing_waits_for_the_next_round_at_most() {
    simulate(3, |cluster| async move {
        let leader = leader_with_a_slow_follower(&cluster);
        let mut waited = 0;
        for _ in 0..10 {
            let index = leader.propose(WRITE).await.unwrap().index;
            let is_known = || leader.status().matched[&NODES[2]] == index;
            pass(65).await;
            waited += usize::from(!is_known());
            pass(175).await;
            assert!(is_known());
        }
        assert!(waited >= 3, "{waited}");
    });
}

#[test]
fn a_slow_follower_receives_the_next_entry_without_delay() {
    simulate(3, |cluster| async move {
        let leader = leader_with_a_slow_follower(&cluster);
        // The next entry is proposed before or after the response to the previous one.
        for pause_ms in [0, 70].repeat(5) {
            leader.propose(WRITE).await.unwrap();
            pass(pause_ms).await;
            leader.propose(WRITE).await.unwrap();
            pass(70).await;
            assert_eq!(cluster.groups(3)[0].log_bounds().1, leader.log_bounds().1);
            pass(70).await;
        }
    });
}

#[test]
fn a_sync_that_ends_after_the_only_response_commits_at_once() {
    simulate(3, |cluster| async move {
        let leader = leader_with_a_slow_follower(&cluster);
        cluster.cut(&[(1, 3)]);
        for _ in 0..10 {
            let synced = rt::now() + Duration::from_millis(100);
            cluster.world().stalled_until = Some(synced);
            leader.propose(WRITE).await.unwrap();
            assert!(synced.elapsed() < Duration::from_millis(25), "{:?}", synced.elapsed());
            pass(10).await;
        }
    });
}

#[test]
fn the_tasks_of_a_leader_end_if_it_stops_during_a_call() {
    simulate(3, |cluster| async move {
        let leader = leader_with_a_slow_follower(&cluster);
        // Each replica's network refers to the cluster.
        let networks = || Arc::strong_count(&cluster.0);
        let before = networks();
        cluster.world().response_delays.insert(NODES[2], Duration::from_millis(300));
        leader.propose(WRITE).await.unwrap();
        leader.shutdown().await;
        let removed = cluster.world().groups.remove(&(NODES[0], leader.id()));
        drop((leader, removed));
        pass(450).await;
        assert_eq!(networks(), before - 1);
    });
}
