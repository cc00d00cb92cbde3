//! Resignations and delayed campaigns, with batched heartbeats and simulated time.

use super::*;
use crate::ProposeError;
use crate::log::QUEUE_JOBS_MAX;

const WRITE: Bytes = Bytes::from_static(b"write");

impl Cluster {
    /// Blocks the log of node 1, which leads all groups, for `ms`.
    pub(super) async fn stall(&self, ms: u64, has_full_queue: bool) {
        self.world().stalled_until = Some(rt::now() + Duration::from_millis(ms));
        let log = self.world().logs[0].clone();
        log.probe();
        pass(10).await;
        if has_full_queue {
            (0..QUEUE_JOBS_MAX).for_each(|_| log.probe());
        }
    }

    /// The leader of each group, once each has committed a write.
    async fn writers(&self) -> Vec<u64> {
        let mut leaders = Vec::new();
        for at in 0..self.groups(1).len() {
            let leads = |node: &u64| self.groups(*node)[at].leader_term().is_some();
            let leader = (1..=3).rfind(leads).expect("a leader");
            self.groups(leader)[at].propose(WRITE).await.unwrap();
            leaders.push(leader);
        }
        leaders
    }
}

#[test]
fn a_stalled_leader_that_resigns_refuses_requests_and_is_replaced() {
    async fn test(cluster: Cluster, has_full_queue: bool) {
        cluster.stall(20_000, has_full_queue).await;
        // With a full queue this blocks openraft in the first group. The others are idle.
        let first = cluster.groups(1)[0].clone();
        let proposed = rt::spawn(async move { first.propose(WRITE).await });
        pass(50).await;
        for group in cluster.groups(1) {
            let mut watch = group.watch();
            group.resign(NodeId(2));
            rt::timeout(ONE_WAY, watch.changed()).await.unwrap().unwrap();
            assert_eq!((group.leader_term(), group.leader()), (None, None));
            assert_eq!(group.propose(WRITE).await, Err(ProposeError::NotLeader { hint: None }));
            assert_eq!(group.read_barrier().await, Err(ProposeError::NotLeader { hint: None }));
        }
        pass(2_500).await;
        assert!(!cluster.writers().await.contains(&1));
        assert!(cluster.groups(1).iter().all(|group| group.leader_term().is_none()));
        pass(20_000).await;
        let outcome = proposed.await.unwrap();
        assert!(matches!(outcome, Ok(_) | Err(ProposeError::Unknown)), "{outcome:?}");
        for (group, other) in cluster.groups(1).iter().zip(cluster.groups(2)) {
            assert_eq!((group.leader(), group.applied()), (other.leader(), other.applied()));
        }
    }
    simulate(3, |cluster| test(cluster, false));
    simulate(3, |cluster| test(cluster, true));
}

#[test]
fn a_leader_on_a_slow_network_is_succeeded_without_an_election_timeout() {
    simulate(3, |cluster| async move {
        cluster.world().delay = Duration::from_millis(190);
        let group = cluster.groups(1)[0].clone();
        // The second entry is sent only after the first has been acknowledged.
        let mut proposals = Vec::new();
        for _ in 0..2 {
            proposals.push(group.propose_in_term(1, WRITE).await.unwrap());
            pass(5).await;
        }
        group.resign(NodeId(2));
        pass(700).await;
        assert_eq!(cluster.groups(2)[0].leader_term(), Some(2));
        for proposal in proposals {
            proposal.wait().await.unwrap();
        }
    });
}

#[test]
fn a_node_that_delays_its_campaigns_loses_every_election() {
    simulate(3, |cluster| async move {
        cluster.world().evicted = Some(NodeId(2));
        cluster.cut(&ISOLATED);
        pass(2_500).await;
        assert_eq!(cluster.writers().await, [3; 4]);
    });
}

#[test]
fn a_resigned_leader_with_the_only_complete_log_is_elected_again() {
    simulate(3, |cluster| async move {
        cluster.cut(&[(1, 2)]);
        cluster.writers().await;
        // Node 3 fails, and node 2 lacks the last write.
        cluster.cut(&[(1, 2), (1, 3), (2, 3), (3, 1), (3, 2)]);
        cluster.world().evicted = Some(NodeId(1));
        cluster.groups(1).iter().for_each(|group| group.resign(NodeId(3)));
        pass(1_100).await;
        cluster.cut(&[(1, 3), (2, 3), (3, 1), (3, 2)]);
        pass(8_000).await;
        assert_eq!(cluster.writers().await, [1; 4]);
    });
}
