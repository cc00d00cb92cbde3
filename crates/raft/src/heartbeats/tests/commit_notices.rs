//! Deferred commit notices, and the followers that subscribe to them.

use super::*;
use crate::network::Deferral;

const WRITE: Bytes = Bytes::from_static(b"write");

/// The leader and a follower of the first group, which defers its notices.
fn deferring(cluster: &Cluster) -> (Group, Group) {
    let leader = cluster.groups(1).remove(0);
    let follower = cluster.groups(2).remove(0);
    leader.defer_commit_notices(Deferral::Heartbeat);
    (leader, follower)
}

#[test]
fn a_follower_commits_the_entry_that_a_heartbeat_names() {
    simulate(3, |cluster| async move {
        let (leader, follower) = deferring(&cluster);
        let writes = async {
            for _ in 0..5 {
                leader.propose(WRITE).await.unwrap();
                pass(350).await;
                assert_eq!(follower.applied(), leader.applied());
            }
        };
        assert_eq!(cluster.traffic(writes).await.0, 2 * 5);

        leader.propose(WRITE).await.unwrap();
        leader.defer_commit_notices(Deferral::None);
        pass(80).await;
        assert_eq!(follower.applied(), leader.applied(), "the withheld notice is sent");
    });
}

#[test]
fn a_follower_does_not_commit_an_entry_of_another_term_at_the_named_index() {
    simulate(3, |cluster| async move {
        // The first node has an entry of term 1 that reaches no other.
        let (deposed, _) = deferring(&cluster);
        let committed = deposed.applied();
        cluster.cut(&ISOLATED);
        deposed.propose_in_term(1, WRITE).await.unwrap();
        pass(50).await;
        let vote = crate::types::Vote::new_committed(2, 2);
        let prev_log_id = None;
        let heartbeat = openraft::raft::AppendEntriesRequest {
            vote,
            prev_log_id,
            leader_commit: None,
            entries: Vec::new(),
        };
        deposed.handle(&crate::codec::encode_request(&Request::Append(heartbeat))).await.unwrap();
        let last = deposed.log_bounds().1.unwrap();
        pass(50).await;

        let beat = GroupHeartbeat { group: deposed.id(), term: 2, applied: last.index };
        let follows = || deposed.participant().handle_heartbeat(NodeId(2), &beat, rt::now());
        assert!(follows(), "the entry may be on its way");
        for _ in 0..4 {
            pass(300).await;
            follows();
        }
        assert!(!follows());
        assert_eq!((deposed.applied(), deposed.log_bounds().1), (committed, Some(last)));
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
