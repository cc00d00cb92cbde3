//! Deferred commit notices, and the followers that subscribe to them.

use super::*;

const WRITE: Bytes = Bytes::from_static(b"write");

/// The leader and a follower of the first group, which defers its notices.
fn deferring(cluster: &Cluster) -> (Group, Group) {
    let (leader, follower) = (cluster.groups(1).remove(0), cluster.groups(2).remove(0));
    leader.defer_commit_notices(true);
    (leader, follower)
}

#[test]
fn without_follower_reads_a_write_costs_one_message_per_member() {
    simulate(3, |cluster| async move {
        let (leader, follower) = deferring(&cluster);
        let writes = async {
            for _ in 0..20 {
                leader.propose(WRITE).await.unwrap();
                pass(100).await;
            }
            pass(1000).await;
        };
        assert_eq!(cluster.traffic(writes).await.0, 2 * (20 + 1));
        assert_eq!(follower.applied(), leader.applied());
    });
}

#[test]
fn a_follower_that_serves_reads_learns_of_commits_immediately() {
    simulate(3, |cluster| async move {
        let (leader, follower) = deferring(&cluster);
        leader.propose(WRITE).await.unwrap();
        pass(50).await;
        assert!(follower.applied() < leader.applied());
        let read = async || {
            follower.refresh_for_read().await;
            assert_eq!(follower.applied(), leader.applied());
        };
        tokio::join!(biased; read(), read());
        for _ in 0..100 {
            leader.propose(WRITE).await.unwrap();
            pass(60).await;
            read().await;
            pass(60).await;
        }
    });
}

#[test]
fn a_read_waits_only_briefly_for_an_unreachable_leader() {
    simulate(3, |cluster| async move {
        let (leader, follower) = deferring(&cluster);
        leader.propose(WRITE).await.unwrap();
        cluster.cut(&ISOLATED);
        let began = rt::now();
        for _ in 0..5 {
            tokio::join!(biased; follower.refresh_for_read(), follower.refresh_for_read());
        }
        assert!((50..60).contains(&began.elapsed().as_millis()), "{:?}", began.elapsed());
    });
}
