//! Stops openraft's timers while a replica needs neither its own heartbeats nor its election timeout.
//!
//! # Invariants
//!
//! - The timer runs if the group has another member or the replica is not the leader, unless it has
//!   been suspended for sleep or replaced by [batched heartbeats](crate::heartbeats).
//! - After any change of the vote, batched heartbeats no longer replace the timer.
//!
//! Tested by `group/tests.rs`.

use crate::machine::Machine;
use crate::types::{Config, StoredMembership, Vote};
use meridian_base::NodeId;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use std::sync::{Mutex, MutexGuard};

/// The timer of one replica.
pub(crate) struct RaftTimer {
    raft: openraft::Raft<Config, Machine>,
    node: NodeId,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    allows_elections: bool,
    is_suspended: bool,
    disabled_under_vote: Option<Vote>,
}

impl RaftTimer {
    pub(crate) fn new(raft: openraft::Raft<Config, Machine>, node: NodeId) -> Self {
        RaftTimer { raft, node, state: Mutex::default() }
    }

    /// Must be called after a change of the vote, the role or the membership.
    pub(crate) fn refresh(&self) {
        self.adjust(&self.state());
    }

    /// Suspends or resumes the replica's elections and heartbeats.
    pub(crate) fn suspend_timers(&self, is_suspended: bool) {
        let mut state = self.state();
        state.is_suspended = is_suspended;
        self.adjust(&state);
    }

    /// The election timer also needs the permission of the [guard](crate::election_guard).
    pub(crate) fn allow_elections(&self, is_allowed: bool) {
        let mut state = self.state();
        state.allows_elections = is_allowed;
        self.adjust(&state);
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.state().is_suspended
    }

    /// Stops the timer for as long as the replica has this vote.
    pub(crate) fn disable_under_vote(&self, vote: Option<Vote>) {
        let mut state = self.state();
        if std::mem::replace(&mut state.disabled_under_vote, vote) != vote {
            self.adjust(&state);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }

    fn adjust(&self, state: &State) {
        let metrics = self.raft.server_metrics();
        let metrics = WatchReceiver::borrow_watched(&metrics);
        let is_needed =
            !leads_alone(&metrics, self.node) && state.disabled_under_vote != Some(metrics.vote);
        let runs = is_needed && !state.is_suspended;
        let config = self.raft.runtime_config();
        // Each call wakes openraft's task.
        if config.is_tick_enabled() != runs {
            config.tick(runs);
        }
        let elects = runs && state.allows_elections;
        if config.is_elect_enabled() != elects {
            config.elect(elects);
        }
    }
}

fn leads_alone(metrics: &RaftServerMetrics<Config>, node: NodeId) -> bool {
    let membership: &StoredMembership = &metrics.membership_config;
    let mut members = membership.nodes().map(|(id, _)| *id);
    // The role decides, not the vote, because a restarted replica still has the vote of the term in which it led.
    metrics.state.is_leader() && members.next() == Some(node.0) && members.next().is_none()
}
