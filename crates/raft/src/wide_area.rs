//! Reads and elections in a group whose voters are in several regions.
//!
//! # Invariants
//!
//! - A read index is the commit index of a leader that has committed in its term, and whose vote a quorum of its
//!   membership still held after the read began. No clock is involved.
//! - Voters campaign in turns. After the loss of a region a candidate needs nearly every remaining vote, so random
//!   timeouts would split the vote too often.
//!
//! Tested by `cluster_tests/strong` of `meridian-node`, and by the cluster simulation.

use crate::Timing;
use crate::codec::{LeaderCommit, Request, Response, encode_request};
use crate::election_guard::ElectionGuard;
use crate::error::ReplicaError;
use crate::machine::Machine;
use crate::network::{Network, call};
use crate::types::{Config, Membership, Vote};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use meridian_base::{GroupId, NodeId};
use meridian_runtime as rt;
use openraft::async_runtime::WatchReceiver;
use openraft::{Instant, RaftState};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

type Raft = openraft::Raft<Config, Machine>;

/// Added to a turn for the sync of a vote and for scheduling.
const TURN_MARGIN: Duration = Duration::from_millis(20);
/// Turns grow with each failed campaign, up to this factor, in case the round trip has grown.
const TURN_FACTOR_MAX: u32 = 4;

pub(crate) struct WideArea {
    pub(crate) group: GroupId,
    pub(crate) node: NodeId,
    pub(crate) raft: Raft,
    pub(crate) network: Arc<dyn Network>,
    pub(crate) timing: Timing,
}

/// Whether the nodes that satisfy a condition are a majority of every set of voters.
pub(crate) fn is_quorum(membership: &Membership, counts: impl Fn(NodeId) -> bool) -> bool {
    let configs = membership.get_joint_config();
    let is_majority = |voters: &std::collections::BTreeSet<u64>| {
        voters.iter().filter(|voter| counts(NodeId(**voter))).count() * 2 > voters.len()
    };
    !configs.is_empty() && configs.iter().all(is_majority)
}

/// The response of a replica to [`Request::ReadIndex`]. It is read in openraft's task, because metrics lag.
pub(crate) async fn read_index_response(raft: &Raft) -> Result<Response, ReplicaError> {
    let read = |state: &RaftState<Config>| {
        let vote = *state.vote_ref();
        let committed = state.cluster_committed().max(state.local_committed()).copied();
        let committed = committed.filter(|id| {
            state.server_state.is_leader() && id.committed_leader_id().term == vote.leader_id.term
        });
        let membership = || state.membership_state.effective().membership().clone();
        let commit = committed.map(|id| LeaderCommit { index: id.index, membership: membership() });
        Response::ReadIndex(vote, commit)
    };
    raft.with_raft_state(read).await.map_err(ReplicaError::from)
}

impl WideArea {
    /// Asks all voters in parallel. Returns the leader's vote and an index that covers every entry that was committed
    /// before the call, or `None` if no quorum confirms a leader.
    pub(crate) async fn read_index(&self) -> Option<(Vote, u64)> {
        let membership_config =
            Arc::clone(&self.raft.server_metrics().borrow_watched().membership_config);
        let message = &Bytes::from(encode_request(&Request::ReadIndex));
        let ask = |voter: u64| async move {
            let network = self.network.as_ref();
            let timeout = self.timing.lease();
            let response = match NodeId(voter) {
                to if to == self.node => read_index_response(&self.raft).await.ok(),
                to => call(network, to, self.group, message.clone(), timeout).await.ok(),
            };
            (NodeId(voter), response)
        };
        let mut asked: FuturesUnordered<_> = membership_config.voter_ids().map(ask).collect();
        let mut votes = BTreeMap::new();
        let mut leaders = Vec::new();
        while let Some((voter, response)) = asked.next().await {
            let Some(Response::ReadIndex(vote, commit)) = response else { continue };
            votes.insert(voter, vote);
            leaders.extend(commit.map(|commit| (vote, commit)));
            let confirmed = leaders.iter().find(|(vote, commit)| {
                rt::planted!(StrongReadWithoutQuorum, return true);
                is_quorum(&commit.membership, |voter| votes.get(&voter) == Some(vote))
            });
            if let Some((vote, commit)) = confirmed {
                return Some((*vote, commit.index));
            }
        }
        None
    }

    /// Campaigns whenever it is this voter's turn and no leader has been heard. Runs until the replica stops.
    pub(crate) async fn campaign(self: Arc<Self>, guard: Arc<ElectionGuard>) {
        let lease = self.timing.lease();
        let node = self.node;
        let opened_at = rt::now();
        // A candidate's request for votes arrives one and a half round trips after it began.
        let turn =
            Duration::from_millis(self.timing.round_trip_ms.unwrap_or(0) * 3 / 2) + TURN_MARGIN;
        let mut failures = 0;
        let mut next_round = opened_at;
        loop {
            let read = move |state: &RaftState<Config>| {
                let vote = *state.vote_ref();
                let voters: Vec<u64> = state.membership_state.effective().voter_ids().collect();
                let rank = campaign_rank(&voters, turn_origin(&voters, &vote), node.0);
                let rank = rank.filter(|_| !state.server_state.is_leader());
                let silence = state.vote_last_modified().map(|at| at.elapsed());
                (vote.committed, silence, rank, voters.len())
            };
            let Ok((had_leader, silence, rank, voters)) = self.raft.with_raft_state(read).await
            else {
                return;
            };
            let silence = silence.unwrap_or_else(|| opened_at.elapsed());
            if had_leader && silence < lease {
                failures = 0;
                next_round = opened_at;
            }
            let Some(rank) = rank else {
                rt::sleep(lease).await;
                continue;
            };
            let turn = turn * TURN_FACTOR_MAX.min(1 + failures / 2);
            let first_turn = if had_leader { lease + TURN_MARGIN } else { lease / 2 + turn };
            let wait = (first_turn + turn * rank).saturating_sub(silence);
            let wait = wait.max(next_round.saturating_duration_since(rt::now()));
            if !wait.is_zero() {
                rt::sleep(wait.min(lease)).await;
                continue;
            }
            if guard.allows_elections() && self.raft.trigger().elect(true).await.is_err() {
                return;
            }
            failures += 1;
            next_round = rt::now() + (lease / 2).max(turn * u32::try_from(voters).unwrap_or(1));
        }
    }
}

/// The node from which turns are counted: the leader, or else a voter that the term selects. If each candidate of a
/// split vote counted from itself, they would campaign together again.
fn turn_origin(voters: &[u64], vote: &Vote) -> u64 {
    if vote.committed || voters.is_empty() {
        return vote.leader_id.voted_for;
    }
    voters[usize::try_from(vote.leader_id.term).unwrap_or(0) % voters.len()]
}

/// The number of voters that campaign before `node`, or `None` if it is not a voter. The order begins a third of the
/// voters after `last`, because nodes with adjacent ids tend to be in the leader's region and to fail with it.
fn campaign_rank(voters: &[u64], last: u64, node: u64) -> Option<u32> {
    let own = voters.iter().position(|voter| *voter == node)?;
    let first = voters.partition_point(|voter| *voter < last) + voters.len().div_ceil(3);
    u32::try_from((own + 2 * voters.len() - first) % voters.len()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_voter_has_its_own_turn_and_another_region_begins() {
        let voters = Vec::from_iter(1..=9);
        for last in 1..=9 {
            let mut order = voters.clone();
            order.sort_by_key(|node| campaign_rank(&voters, last, *node));
            let places = order.iter().filter_map(|node| campaign_rank(&voters, last, *node));
            assert!(places.eq(0..9));
            assert!(order[..4].iter().all(|node| (node - 1) / 3 != (last - 1) / 3), "{order:?}");
        }
        assert_eq!(campaign_rank(&voters, 1, 10), None);
        assert_eq!(campaign_rank(&[1], 7, 1), Some(0));
    }

    #[test]
    fn the_candidates_of_a_split_vote_get_different_turns() {
        for voters in [vec![1_u64, 4, 5], Vec::from_iter(1..=9)] {
            for term in 0..10 {
                let rank = |node: &u64| {
                    campaign_rank(&voters, turn_origin(&voters, &Vote::new(term, *node)), *node)
                };
                let places: std::collections::BTreeSet<u32> =
                    voters.iter().filter_map(rank).collect();
                assert_eq!(places.len(), voters.len(), "term {term}");
            }
            assert_eq!(turn_origin(&voters, &Vote::new_committed(3, 4)), 4);
        }
    }
}
