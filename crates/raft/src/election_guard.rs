//! Keeps a replica from electing itself on a membership that belongs to the group's history.
//!
//! A node that rejoins with an empty log receives the group's entries from the beginning. If the node was once the only
//! voter, a prefix of the log makes it the only voter again, and openraft would elect it immediately without asking
//! any other member. The group would then have two leaders with different histories.
//!
//! Such a state is recognizable. A group can leave a membership with one voter only under that voter's leadership,
//! so another leader with a term above that of the last entry proves that entries are missing.
//!
//! # Invariants
//!
//! - Elections are disabled before openraft receives such a membership, and when a replica opens. They are enabled
//!   only after openraft's state has been checked.
//!
//! Tested by `group/tests.rs`.

use crate::error::ReplicaError;
use crate::machine::Machine;
use crate::ticks::RaftTimer;
use crate::types::{Config, Entry, Membership};
use meridian_base::NodeId;
use meridian_runtime as rt;
use openraft::{EntryPayload, RaftState};
use std::sync::{Arc, Mutex, MutexGuard};

pub(crate) struct ElectionGuard {
    raft: openraft::Raft<Config, Machine>,
    node: NodeId,
    /// `None` if the group schedules its own elections.
    timer: Option<Arc<RaftTimer>>,
    state: Mutex<State>,
}

struct State {
    /// Guarded messages whose effect has not been checked yet.
    pending: usize,
    /// Whether the last check found a historical membership.
    is_historical: bool,
    allows_elections: bool,
}

impl ElectionGuard {
    /// Guards a replica that was opened with elections disabled.
    pub(crate) async fn open(
        raft: openraft::Raft<Config, Machine>,
        node: NodeId,
        timer: Option<Arc<RaftTimer>>,
    ) -> Arc<Self> {
        let state = Mutex::new(State { pending: 1, is_historical: false, allows_elections: false });
        let guard = Arc::new(ElectionGuard { raft, node, timer, state });
        guard.check().await;
        guard
    }

    pub(crate) fn allows_elections(&self) -> bool {
        self.state().allows_elections
    }

    /// Whether this replica is the only voter of a membership.
    pub(crate) fn is_alone_in(&self, membership: &Membership) -> bool {
        membership.voter_ids().eq([self.node.0])
    }

    /// Whether an entry makes this replica the only voter.
    pub(crate) fn is_alone_after(&self, entry: &Entry) -> bool {
        matches!(&entry.payload, EntryPayload::Membership(members) if self.is_alone_in(members))
    }

    /// Whether a leader's message can bypass [`ElectionGuard::deliver`].
    pub(crate) fn can_bypass(&self, is_alone: bool) -> bool {
        !is_alone && self.allows_elections()
    }

    /// Delivers a leader's message to openraft. `is_alone` is true if the message makes this replica the only voter.
    pub(crate) async fn deliver<T: Send + 'static>(
        self: &Arc<Self>,
        is_alone: bool,
        delivery: impl Future<Output = Result<T, ReplicaError>> + Send + 'static,
    ) -> Result<T, ReplicaError> {
        if self.can_bypass(is_alone) {
            return delivery.await;
        }
        self.update(|state| {
            state.pending += 1;
            state.allows_elections = false;
        });
        // The delivery runs in a task, because the check must follow even if the leader stops waiting.
        let guard = Arc::clone(self);
        let checked = rt::spawn(async move {
            let response = delivery.await;
            guard.check().await;
            response
        });
        checked.await?
    }

    /// Completes one pending message. The check runs in openraft's own task, so the state cannot change meanwhile.
    async fn check(self: &Arc<Self>) {
        // The reference is weak, because openraft's queue would otherwise own a handle to itself.
        let guard = Arc::downgrade(self);
        let check = move |raft: &RaftState<Config>| {
            let Some(guard) = guard.upgrade() else { return };
            guard.update(|state| {
                state.pending -= 1;
                // A real sole voter can learn of a failed candidate's term, so an uncommitted vote proves nothing new.
                let is_proof = raft.vote_ref().committed || state.is_historical;
                state.is_historical = is_proof && guard.is_alone_and_behind(raft);
                state.allows_elections = state.pending == 0 && !state.is_historical;
            });
        };
        // A replica that has stopped holds no elections.
        let _ = self.raft.with_raft_state(check).await;
    }

    fn is_alone_and_behind(&self, raft: &RaftState<Config>) -> bool {
        let vote = raft.vote_ref();
        let last_term = raft.log_ids.last().map(|last| last.leader_id.term);
        self.is_alone_in(raft.membership_state.effective().membership())
            && vote.leader_id.voted_for != self.node.0
            && last_term < Some(vote.leader_id.term)
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state();
        change(&mut state);
        if let Some(timer) = &self.timer {
            timer.allow_elections(state.allows_elections);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }
}
