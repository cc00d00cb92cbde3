//! Passes the confirmations of batched heartbeats on to openraft.
//!
//! openraft refuses proposals unless a quorum has acknowledged one of its own messages within the lease. Before the
//! first proposal after an idle period, the leader therefore triggers a heartbeat and acknowledges it locally for the
//! members that have confirmed a batch, which saves a round trip.
//!
//! # Invariants
//!
//! - Nothing is acknowledged locally while a ReadIndex round is pending. openraft counts only messages that it created
//!   after a round began, so no local acknowledgement ever confirms a read.
//! - A message that is acknowledged locally contains nothing that the member lacks.

use crate::types::{Config, Vote};
use meridian_base::NodeId;
use openraft::raft::AppendEntriesRequest;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

#[derive(Default)]
pub(crate) struct LocalAcks(Mutex<State>);

#[derive(Default)]
struct State {
    pending_reads: usize,
    /// The vote under which each member has confirmed, and the log index that it had applied.
    offered: BTreeMap<NodeId, (Vote, u64)>,
}

/// A pending ReadIndex round.
pub(crate) struct PendingRead<'a>(&'a LocalAcks);

impl LocalAcks {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no holder panics")
    }

    /// Must be called before a ReadIndex round is requested.
    pub(crate) fn begin_read(&self) -> PendingRead<'_> {
        let mut state = self.state();
        state.pending_reads += 1;
        state.offered.clear();
        PendingRead(self)
    }

    /// Allows one local acknowledgement for each of these members, and none for the others.
    pub(crate) fn offer(&self, members: BTreeMap<NodeId, (Vote, u64)>) {
        let mut state = self.state();
        if state.pending_reads == 0 {
            state.offered = members;
        }
    }

    /// Whether a request without entries counts as acknowledged without being sent.
    pub(crate) fn take(&self, to: NodeId, request: &AppendEntriesRequest<Config>) -> bool {
        self.state().offered.remove(&to).is_some_and(|(vote, applied)| {
            let mut named = request.prev_log_id.iter().chain(&request.leader_commit);
            request.vote == vote && named.all(|id| id.index <= applied)
        })
    }
}

impl Drop for PendingRead<'_> {
    fn drop(&mut self) {
        self.0.state().pending_reads -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::log_id;

    #[test]
    fn only_a_heartbeat_without_news_and_without_a_pending_read_is_acknowledged() {
        let (acks, vote, member) = (LocalAcks::default(), Vote::new_committed(2, 1), NodeId(2));
        let offer = || acks.offer(BTreeMap::from([(member, (vote, 7))]));
        let take = |vote, commit| {
            let (prev_log_id, leader_commit) = (Some(log_id(2, 7)), Some(log_id(2, commit)));
            let entries = Vec::new();
            acks.take(member, &AppendEntriesRequest { vote, prev_log_id, leader_commit, entries })
        };
        for (vote, commit, expected) in
            [(vote, 7, true), (vote, 8, false), (Vote::new_committed(3, 1), 7, false)]
        {
            offer();
            assert_eq!(take(vote, commit), expected);
        }
        offer();
        let read = acks.begin_read();
        assert!(!take(vote, 7), "offered before the read");
        offer();
        assert!(!take(vote, 7), "offered during the read");
        drop(read);
        offer();
        assert!(take(vote, 7) && !take(vote, 7));
    }
}
