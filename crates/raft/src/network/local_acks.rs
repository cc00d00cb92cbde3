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
//! - Only heartbeats are acknowledged locally. Entries and commit notices reach the member through another stream.

use crate::types::Vote;
use meridian_base::NodeId;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

#[derive(Default)]
pub(crate) struct LocalAcks(Mutex<State>);

#[derive(Default)]
struct State {
    pending_reads: usize,
    /// The vote under which each member has confirmed.
    offered: BTreeMap<NodeId, Vote>,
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
    pub(crate) fn offer(&self, members: BTreeMap<NodeId, Vote>) {
        let mut state = self.state();
        if state.pending_reads == 0 {
            state.offered = members;
        }
    }

    /// Whether a heartbeat counts as acknowledged without being sent.
    pub(crate) fn take(&self, to: NodeId, vote: Vote) -> bool {
        self.state().offered.remove(&to) == Some(vote)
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

    #[test]
    fn only_one_heartbeat_of_the_same_vote_without_a_pending_read_is_acknowledged() {
        let (acks, vote, member) = (LocalAcks::default(), Vote::new_committed(2, 1), NodeId(2));
        let offer = || acks.offer(BTreeMap::from([(member, vote)]));
        offer();
        assert!(!acks.take(member, Vote::new_committed(3, 1)));
        offer();
        let read = acks.begin_read();
        assert!(!acks.take(member, vote), "offered before the read");
        offer();
        assert!(!acks.take(member, vote), "offered during the read");
        drop(read);
        offer();
        assert!(acks.take(member, vote) && !acks.take(member, vote));
    }
}
