//! Read leases, and the promises on which they rest.

use super::*;
use crate::codec::{Response, decode_response, encode_request};
use crate::types::Vote;
use openraft::raft::VoteRequest;

const WRITE: Bytes = Bytes::from_static(b"write");

impl Cluster {
    fn first(&self, node: u64) -> Group {
        self.groups(node).remove(0)
    }

    /// Reopens the first group on node 2 with a purged log, so that openraft's own lease does not protect the leader.
    async fn reopen_voter(&self, restarts: bool) -> Group {
        let group = self.first(2);
        group.persist_and_purge(group.applied().unwrap()).await.unwrap();
        pass(200).await;
        group.close_for_sleep().await.unwrap();
        self.cut(&ISOLATED);
        let mut log = self.world().logs[1].clone();
        if restarts {
            log.promises = crate::read_lease::Promises::new();
        }
        let group = self.open(NodeId(2), group.id(), log).await;
        pass(1).await;
        group
    }
}

async fn grants_vote(voter: &Group, candidate: u64) -> bool {
    let vote = Vote::new(2, candidate);
    let last_log_id = voter.log_bounds().1;
    let request = Request::Vote(VoteRequest { vote, last_log_id, leadership_transfer_from: None });
    let response = voter.handle(&encode_request(&request)).await.unwrap();
    let Ok(Response::Vote(response)) = decode_response(&response) else { panic!() };
    response.vote_granted
}

#[test]
fn idle_and_busy_leaders_keep_their_leases_and_followers_have_none() {
    simulate(3, |cluster| async move {
        let busy = cluster.first(1);
        for _ in 0..200 {
            busy.propose(WRITE).await.unwrap();
            assert!(cluster.groups(1).iter().all(Group::holds_read_lease));
        }
        assert!(cluster.groups(1)[1].read_lease_covers_read());
        assert!(!cluster.groups(2).iter().any(Group::holds_read_lease));
    });
}

#[test]
fn a_lease_needs_the_setting_and_a_quorum_of_promises() {
    simulate(1, |cluster| async move { assert!(!cluster.first(1).holds_read_lease()) });
    simulate(2, |cluster| async move {
        assert!(cluster.first(1).holds_read_lease());
        cluster.world().is_without_leases = true;
        pass(450).await;
        assert!(!cluster.first(1).holds_read_lease());
    });
}

#[test]
fn a_reopened_or_restarted_voter_elects_no_other_node_until_the_lease_has_expired() {
    async fn test(cluster: Cluster, restarts: bool) {
        let voter = cluster.reopen_voter(restarts).await;
        assert!(cluster.first(1).holds_read_lease());
        let votes = cluster.world().votes;
        voter.elect().await.unwrap();
        pass(10).await;
        assert_eq!(cluster.world().votes, votes, "it has campaigned");
        for _ in 0..120 {
            if grants_vote(&voter, 3).await {
                return assert!(!cluster.first(1).holds_read_lease());
            }
            pass(5).await;
        }
        panic!("the promise does not end");
    }
    simulate(3, |cluster| test(cluster, false));
    simulate(3, |cluster| test(cluster, true));
}

#[test]
fn a_restarted_voter_elects_its_last_leader_at_once() {
    simulate(3, |cluster| async move {
        assert!(grants_vote(&cluster.reopen_voter(true).await, 1).await);
    });
}

#[test]
fn a_transfer_a_resignation_and_sleep_end_the_lease_first() {
    simulate(3, |cluster| async move {
        let groups = cluster.groups(1);
        cluster.cut(&ISOLATED);
        groups[0].hand_over(NodeId(2)).await.unwrap();
        groups[1].resign(NodeId(2));
        groups[2].suspend_timers(true);
        let leased: Vec<bool> = groups.iter().map(Group::read_lease_covers_read).collect();
        assert_eq!(leased, [false, false, false, true]);
    });
}

#[test]
fn a_lease_covers_no_read_while_a_follower_may_have_applied_more_than_the_leader() {
    simulate(3, |cluster| async move {
        let leader = cluster.first(1);
        let follower = cluster.first(2);
        // The leader is the first to apply an entry.
        let mut delay = Some(150);
        rt::set_interceptor(Box::new(move |point| {
            Some(Box::pin(pass(delay.take_if(|_| matches!(point, rt::Point::Apply(_)))?)))
        }));
        let proposal = leader.propose_in_term(1, WRITE).await.unwrap();
        pass(100).await;
        assert!(follower.applied() > leader.applied() && leader.holds_read_lease());
        assert!(!leader.read_lease_covers_read());
        proposal.wait().await.unwrap();
        pass(1).await;
        assert!(leader.read_lease_covers_read());
    });
}

#[test]
fn a_leader_that_hangs_loses_its_lease() {
    simulate(3, |cluster| async move {
        cluster.stall(20_000, true).await;
        let leader = cluster.first(1);
        rt::spawn(async move { leader.propose(WRITE).await });
        pass(800).await;
        assert!(!cluster.first(1).holds_read_lease());
    });
}
