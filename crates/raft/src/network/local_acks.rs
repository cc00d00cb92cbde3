//! Passes the confirmations of batched heartbeats on to openraft.
//!
//! openraft refuses proposals unless a quorum has acknowledged one of its own messages within the lease. Before the
//! first proposal after an idle period, the leader therefore triggers a heartbeat and acknowledges it locally for the
//! members that have confirmed a batch, which saves a round trip. The heartbeat is not sent to any member.
//!
//! # Invariants
//!
//! - Nothing is acknowledged locally while a ReadIndex round is pending. openraft counts only messages that it created
//!   after a round began, so no local acknowledgement ever confirms a read.
//! - Only heartbeats are acknowledged locally. Entries and commit notices reach the member through another stream.

use crate::types::Vote;
use meridian_base::NodeId;
use std::sync::{Mutex, MutexGuard};

#[derive(Default)]
pub(crate) struct LocalAcks(Mutex<State>);

#[derive(Default)]
struct State {
    pending_reads: usize,
    /// The leader's vote, and whether each member has confirmed it.
    offered: Vec<(NodeId, Vote, bool)>,
}

/// A pending ReadIndex round.
pub(crate) struct PendingRead<'a>(&'a LocalAcks);

impl LocalAcks {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("the lock is not poisoned")
    }

    /// Must be called before a ReadIndex round is requested.
    pub(crate) fn begin_read(&self) -> PendingRead<'_> {
        let mut state = self.state();
        state.pending_reads += 1;
        state.offered.clear();
        PendingRead(self)
    }

    /// Arranges a local response to the next heartbeat for each member. The flag says whether it has confirmed a batch.
    pub(crate) fn offer(&self, vote: Vote, members: impl Iterator<Item = (NodeId, bool)>) {
        let mut state = self.state();
        if state.pending_reads == 0 {
            state.offered.clear();
            state.offered.extend(members.map(|(member, confirmed)| (member, vote, confirmed)));
        }
    }

    /// Whether a heartbeat counts as acknowledged; `None` if it must be sent.
    pub(crate) fn take(&self, to: NodeId, vote: Vote) -> Option<bool> {
        let mut state = self.state();
        let index = state.offered.iter().position(|(member, ..)| *member == to)?;
        debug_assert_eq!(state.pending_reads, 0, "a local acknowledgement must not confirm a read");
        let (_, offered_under, has_confirmed) = state.offered.swap_remove(index);
        (offered_under == vote).then_some(has_confirmed)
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
        let acks = LocalAcks::default();
        let vote = Vote::new_committed(2, 1);
        let member = NodeId(2);
        let offer = || acks.offer(vote, [(member, true)].into_iter());
        offer();
        assert_eq!(acks.take(member, Vote::new_committed(3, 1)), None);
        offer();
        let read = acks.begin_read();
        assert_eq!(acks.take(member, vote), None, "offered before the read");
        offer();
        assert_eq!(acks.take(member, vote), None, "offered during the read");
        drop(read);
        offer();
        assert_eq!([(); 2].map(|()| acks.take(member, vote)), [Some(true), None]);
    }
}
