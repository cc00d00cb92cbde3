//! Elections that need not wait for a lease, and one that must.

use super::*;
use crate::codec::{Response, decode_response, encode_request};
use crate::types::Vote;
use openraft::raft::VoteRequest;

/// Two round trips, and far less than a lease.
const ELECTION_MS: u64 = 100;

impl Cluster {
    /// Closes all replicas of the first group, and opens them again.
    async fn reopen(&self, purges: bool) {
        let groups = NODES.map(|node| self.groups(node.0).remove(0));
        for group in groups.iter().filter(|_| purges) {
            group.persist_and_purge(group.applied().unwrap()).await.unwrap();
        }
        for group in &groups {
            group.close_for_sleep().await.unwrap();
        }
        // The promises to the last leader expire while a partition sleeps.
        pass(if purges { 600 } else { 0 }).await;
        let logs = self.world().logs.clone();
        for (node, log) in NODES.into_iter().zip(logs) {
            self.open(node, groups[0].id(), log).await;
        }
    }
}

#[test]
fn any_voter_of_a_woken_partition_is_elected_at_once() {
    simulate(3, |cluster| async move {
        cluster.reopen(true).await;
        cluster.groups(2)[0].elect().await.unwrap();
        pass(ELECTION_MS).await;
        assert_eq!(cluster.groups(2)[0].leader_term(), Some(2));
    });
}

#[test]
fn a_woken_follower_grants_a_pre_vote_before_the_clock_advances() {
    simulate(3, |cluster| async move {
        cluster.reopen(true).await;
        let voter = cluster.groups(3).remove(0);
        let request = Request::PreVote(VoteRequest {
            vote: Vote::new(2, 1),
            last_log_id: voter.log_bounds().1,
            leadership_transfer_from: None,
        });
        let response = voter.handle(&encode_request(&request)).await.unwrap();
        let Ok(Response::Vote(response)) = decode_response(&response) else { panic!() };
        assert!(response.vote_granted);
    });
}

#[test]
fn a_restarted_leader_does_not_wait_for_its_own_lease() {
    simulate(3, |cluster| async move {
        cluster.reopen(false).await;
        // Even a lease of zero length expires only once the simulated clock has advanced.
        pass(1).await;
        cluster.groups(1)[0].elect().await.unwrap();
        pass(ELECTION_MS).await;
        assert_eq!(cluster.groups(1)[0].leader_term(), Some(2));
    });
}

#[test]
fn a_transfer_overrides_only_the_lease_of_the_preceding_term() {
    for batching in [0, 3] {
        simulate(batching, |cluster| async move {
            let voter = cluster.groups(2).remove(0);
            for (term, is_granted) in [(3, false), (2, true)] {
                let request = Request::Vote(VoteRequest {
                    vote: Vote::new(term, 3),
                    last_log_id: voter.log_bounds().1,
                    leadership_transfer_from: Some(Vote::new_committed(term - 1, 1)),
                });
                let response = voter.handle(&encode_request(&request)).await.unwrap();
                let Ok(Response::Vote(response)) = decode_response(&response) else { panic!() };
                assert_eq!(response.vote_granted, is_granted, "term {term}");
            }
        });
    }
}
