//! Read leases, with which a leader serves strong reads without a round of messages.
//!
//! A voter that confirms a [batched heartbeat](crate::heartbeats) *promises* to help elect no other node for
//! [`PROMISE`]. A leader whose heartbeat a quorum has confirmed holds a lease for [`LEASE`] from the time it was sent.
//!
//! # Invariants
//!
//! - A replica neither grants nor requests a vote against its promise. The promise outlives the open replica, and a
//!   restarted process assumes that it has just made one.
//! - A replica that may have voted in a later term neither promises nor holds a lease in an earlier one.
//! - A leader ends its lease before it asks another voter to take over. Only that request releases a promise early.
//! - A lease covers a read only if the leader has applied every entry that it has reported as committed. Otherwise a
//!   follower could act on a seal or a freeze that the read misses.
//!
//! Tested by `heartbeats/tests/read_lease.rs`, and by both simulations.

use crate::types::{Config, LogId, Vote, VoteKind};
use meridian_base::{GroupId, NodeId};
use meridian_runtime as rt;

use openraft::RaftMetrics;
use openraft::raft::VoteRequest;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// Nodes of different releases rely on this value, so it must never decrease.
const PROMISE: Duration = Duration::from_millis(500);
/// Shorter than [`PROMISE`], so that a voter's clock may run up to 25 % faster than its leader's.
const LEASE: Duration = Duration::from_millis(400);

#[derive(Default)]
struct Promise {
    /// `None` if the leader is unknown after a restart.
    leader: Option<u64>,
    term: u64,
    /// The expiry, on the clock of [`rt::uptime`].
    until: Duration,
}

/// The promises of one process.
#[derive(Clone)]
pub(crate) struct Promises {
    started: Duration,
    by_group: Arc<Mutex<BTreeMap<GroupId, Arc<Mutex<Promise>>>>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("the lock is not poisoned")
}

impl Promises {
    pub(crate) fn new() -> Promises {
        Promises { started: rt::uptime(), by_group: Arc::default() }
    }

    /// The state of a replica that opens with the vote `stored`.
    pub(crate) fn open(&self, group: GroupId, node: NodeId, stored: Option<Vote>) -> ReadLease {
        let assumed = || {
            let vote = stored.filter(|_| matches!(group, GroupId::Partition(_)))?;
            // A committed vote names an elected leader, so the leases of all earlier terms have ended.
            let leader = vote.committed.then_some(vote.leader_id.voted_for);
            let term = vote.leader_id.term;
            let until = self.started + PROMISE;
            (leader != Some(node.0)).then_some(Promise { leader, term, until })
        };
        let mut by_group = lock(&self.by_group);
        let promise =
            by_group.entry(group).or_insert_with(|| Arc::new(assumed().unwrap_or_default().into()));
        ReadLease { promise: Arc::clone(promise), state: Mutex::default() }
    }

    /// Drops the expired promises of replicas that are not open.
    pub(crate) fn prune(&self) {
        let now = rt::uptime();
        lock(&self.by_group)
            .retain(|_, promise| Arc::strong_count(promise) > 1 || now < lock(promise).until);
    }
}

/// The promise and the lease of one open replica.
pub(crate) struct ReadLease {
    /// Locked after `state`.
    promise: Arc<Mutex<Promise>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Earlier terms are over for this replica: it may have voted, or their leader has begun a transfer.
    term_min: u64,
    lease: Option<Lease>,
    /// The highest commit index that this replica has sent to another.
    reported_commit: Option<u64>,
}

struct Lease {
    vote: Vote,
    /// The entry of the membership whose quorum has promised.
    membership: Option<LogId>,
    until: Duration,
}

impl ReadLease {
    pub(crate) fn term_min(&self) -> u64 {
        lock(&self.state).term_min
    }

    /// Makes a promise to the leader of `term`. Returns false if that term is over.
    pub(crate) fn promise(&self, leader: NodeId, term: u64) -> bool {
        let state = lock(&self.state);
        if term >= state.term_min {
            let until = rt::uptime() + PROMISE;
            *lock(&self.promise) = Promise { leader: Some(leader.0), term, until };
        }
        term >= state.term_min
    }

    /// Whether this replica may grant or send a vote request. A permitted request ends all earlier terms, unless it is
    /// a pre-vote.
    pub(crate) fn permits(&self, request: &VoteRequest<Config>, kind: VoteKind) -> bool {
        let mut state = lock(&self.state);
        let candidate = request.vote.leader_id;
        let promise = lock(&self.promise);
        let is_permitted = promise.until <= rt::uptime()
            || promise.leader == Some(candidate.voted_for)
            || request.leadership_transfer_from.is_some_and(|it| it.leader_id.term >= promise.term);
        if is_permitted && kind == VoteKind::Binding {
            state.term_min = state.term_min.max(candidate.term);
        }
        is_permitted
    }

    /// Records that the leader of `term` is transferring its leadership.
    pub(crate) fn end_term(&self, term: u64) {
        let mut state = lock(&self.state);
        state.term_min = state.term_min.max(term.saturating_add(1));
        let mut promise = lock(&self.promise);
        if promise.term <= term {
            promise.until = Duration::ZERO;
        }
    }

    /// Ends the lease permanently, and keeps the promise.
    pub(crate) fn close(&self) {
        lock(&self.state).term_min = u64::MAX;
    }

    /// Extends the lease, after a quorum has confirmed a heartbeat that was sent at `sent_at`.
    pub(crate) fn renew(&self, vote: Vote, membership: Option<LogId>, sent_at: Duration) {
        debug_assert!(vote.committed, "only an elected leader can hold a lease");
        debug_assert!(sent_at <= rt::uptime(), "a lease must not begin in the future");
        let mut state = lock(&self.state);
        let until = sent_at + LEASE;
        if state.lease.as_ref().is_none_or(|lease| lease.until < until) {
            state.lease = Some(Lease { vote, membership, until });
        }
    }

    /// Must be called before a commit index is sent.
    pub(crate) fn report_commit(&self, commit: Option<LogId>) {
        let mut state = lock(&self.state);
        state.reported_commit = state.reported_commit.max(commit.map(|id| id.index));
    }

    pub(crate) fn reported_commit(&self) -> Option<u64> {
        lock(&self.state).reported_commit
    }

    /// Whether no other replica can lead now.
    pub(crate) fn is_held(&self, metrics: &RaftMetrics<Config>) -> bool {
        let state = lock(&self.state);
        state.lease.as_ref().is_some_and(|lease| {
            let mut is_current =
                lease.vote == metrics.vote && lease.vote.leader_id.term >= state.term_min;
            rt::planted!(LeaseSurvivesTransfer, is_current = true);
            is_current
                && lease.membership == *metrics.membership_config.log_id()
                && metrics.running_state.is_ok()
                && rt::uptime() < lease.until
        })
    }

    /// Whether a read that begins now needs no round of messages.
    pub(crate) fn covers_read(&self, metrics: &RaftMetrics<Config>) -> bool {
        metrics.last_applied.map(|id| id.index) >= self.reported_commit() && self.is_held(metrics)
    }
}
