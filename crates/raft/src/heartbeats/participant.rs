//! The part of one replica in batched heartbeats, which takes over the duties of openraft's timer and lease.
//!
//! # Invariants
//!
//! - A follower refuses votes for one lease after it last heard its leader, and campaigns an election timeout later.
//!   A leader refuses votes, and accepts proposals, for one lease after a quorum confirmed. These are openraft's rules.
//! - A replica that may have voted in a later term neither sends nor confirms heartbeats of an earlier one.
//! - A leader whose openraft task does not respond within a heartbeat interval is not listed, so a group that hangs
//!   loses its followers.
//! - These durations scale with the voters' latency. While the latency is excessive, openraft's fixed timer starts no
//!   election.
//! - A follower commits the entry that a heartbeat names only if its log has that entry, with the leader's term.
//!
//! Tested by `tests.rs`.

use super::Heartbeats;
use super::leading::{LeaderState, LeaderSummary, Reply};
use super::message::GroupHeartbeat;
use crate::election_guard::ElectionGuard;
use crate::floor::Floor;
use crate::group_log::GroupLog;
use crate::machine::Machine;
use crate::network::{CommitNotices, LocalAcks, NodeLatency};
use crate::read_lease::ReadLease;
use crate::ticks::RaftTimer;
use crate::timing::Timing;
use crate::types::{Config, Metrics, ServerMetrics, StoredMembership, Vote, VoteKind, log_id};
use meridian_base::{GroupId, NodeId};
use meridian_runtime as rt;
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;

type Raft = openraft::Raft<Config, Machine>;
type RaftInstant = openraft::alias::InstantOf<Config>;

/// How long a follower waits for an entry that a heartbeat names before it declines. The entry is usually in transit.
const LAG_TOLERATED: Duration = Duration::from_secs(1);

/// What a participant shares with the rest of its replica.
pub(crate) struct ReplicaParts {
    pub(crate) group: GroupId,
    pub(crate) node: NodeId,
    pub(crate) raft: Raft,
    pub(crate) tasks: rt::TaskGroup,
    pub(crate) log: GroupLog,
    pub(crate) floor: Arc<Floor>,
    pub(crate) ticks: Arc<RaftTimer>,
    pub(crate) election_guard: Arc<ElectionGuard>,
    pub(crate) timing: Timing,
    pub(crate) latency: NodeLatency,
    pub(crate) local_acks: Arc<LocalAcks>,
    pub(crate) read_lease: Arc<ReadLease>,
    pub(crate) commit_notices: Arc<CommitNotices>,
}

/// A regular round of heartbeats.
#[derive(Clone, Copy)]
pub(super) struct Round {
    pub(super) now: rt::Instant,
    pub(super) next: rt::Instant,
    /// The minimum age of a commit that a heartbeat names.
    pub(super) commit_delay: Duration,
}

pub(crate) struct Participant {
    replica: ReplicaParts,
    metrics: Metrics,
    server_metrics: ServerMetrics,
    heartbeats: OnceLock<Weak<Heartbeats>>,
    /// Each unfinished proposal holds a clone.
    proposals: Arc<()>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The applied log index at the last check, if the group was busy.
    busy_at: Option<u64>,
    /// When the unfinished request of [`Participant::call`] began.
    calling_since: Option<rt::Instant>,
    following: Option<FollowerState>,
    leading: Option<LeaderState>,
}

struct FollowerState {
    vote: Vote,
    heard_at: rt::Instant,
    /// False if no batch has carried this vote, in which case this state only replaces openraft's election timer.
    is_batched: bool,
    /// Zero once the leader has begun a transfer.
    lease: Duration,
    election_timeout: Duration,
    /// The time since which the follower has lacked a named entry, and has received none of the group's own messages.
    lacks_since: Option<rt::Instant>,
}

impl FollowerState {
    fn new(vote: Vote, heard_at: rt::Instant, timing: Timing, is_batched: bool) -> FollowerState {
        let lease = timing.lease();
        let election_timeout = timing.election_timeout();
        FollowerState { vote, heard_at, is_batched, lease, election_timeout, lacks_since: None }
    }
}

impl Participant {
    pub(crate) fn new(replica: ReplicaParts) -> Arc<Participant> {
        let metrics = replica.raft.metrics();
        let server_metrics = replica.raft.server_metrics();

        Arc::new(Participant {
            replica,
            metrics,
            server_metrics,
            heartbeats: OnceLock::new(),
            proposals: Arc::default(),
            state: Mutex::default(),
        })
    }

    pub(super) fn join(&self, heartbeats: &Arc<Heartbeats>) {
        let _ = self.heartbeats.set(Arc::downgrade(heartbeats));
        let _ = self.replica.latency.set(Arc::clone(&heartbeats.latency));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }

    fn vote(&self) -> Vote {
        self.server_metrics.borrow_watched().vote
    }

    fn membership(&self) -> Arc<StoredMembership> {
        Arc::clone(&self.server_metrics.borrow_watched().membership_config)
    }

    fn scaled(&self, timeout: Duration) -> Duration {
        let is_voter = |peer: NodeId| self.membership().voter_ids().any(|id| id == peer.0);
        self.replica.latency.get().map_or(timeout, |latency| latency.scale(timeout, is_voter))
    }

    /// How long a confirmation by a quorum is valid, and how long the leader waits for one.
    pub(crate) fn leader_lease(&self) -> Duration {
        self.scaled(self.replica.timing.lease())
    }

    fn election_at(&self, following: &FollowerState) -> rt::Instant {
        following.heard_at + self.scaled(following.lease + following.election_timeout)
    }

    fn quorum_acked_at(&self) -> Option<RaftInstant> {
        self.metrics.borrow_watched().last_quorum_acked.map(|at| at.into_inner())
    }

    pub(super) fn is_running(&self) -> bool {
        self.metrics.borrow_watched().running_state.is_ok()
    }

    pub(crate) fn local_acks(&self) -> &LocalAcks {
        &self.replica.local_acks
    }

    /// Stops or resumes openraft's timer after a change of the state.
    fn adjust_timer(&self, state: &State) {
        debug_assert!(
            state.leading.is_none() || state.following.is_none(),
            "a replica cannot both lead and follow"
        );
        let leading = state.leading.as_ref().filter(|leading| !leading.needs_timer());
        let following = state.following.as_ref().map(|following| following.vote);
        self.replica.ticks.disable_under_vote(leading.map(|leading| leading.vote).or(following));
    }

    /// Starts a request to openraft, unless the previous one is unfinished. A replica that has stopped ignores it.
    fn call<F: Future + Send>(
        self: &Arc<Self>,
        state: &mut State,
        request: impl FnOnce(Raft) -> F + Send + 'static,
    ) {
        if state.calling_since.is_some() {
            return;
        }
        state.calling_since = Some(rt::now());
        let participant = Arc::clone(self);
        self.replica.tasks.spawn(Box::pin(async move {
            request(participant.replica.raft.clone()).await;
            participant.state().calling_since = None;
        }));
    }

    fn listing(&self) -> Option<LeaderSummary> {
        let term_min = self.replica.read_lease.term_min();
        let metrics = self.metrics.borrow_watched();
        let vote = metrics.vote;
        let applied = metrics.last_applied?;
        let term = vote.leader_id.term;
        let leads = metrics.state.is_leader()
            && metrics.running_state.is_ok()
            && vote == Vote::new_committed(term, self.replica.node.0)
            && term >= term_min
            && applied.committed_leader_id().term == term;
        let is_idle = metrics.last_log_index == Some(applied.index)
            && Arc::strong_count(&self.proposals) == 1;
        // The members of a busy group need not have been sent any commit, because entries are in transit.
        let reported =
            || self.replica.read_lease.reported_commit().filter(|_| is_idle).unwrap_or(0);
        let listing = leads.then(|| LeaderSummary {
            group: self.replica.group,
            vote,
            applied: applied.index,
            announced_index: applied.index.min(reported()),
            is_idle,
            declined_since: None,
            membership: Arc::clone(&metrics.membership_config),
        });
        listing.filter(|listing| {
            listing.is_voter(self.replica.node) && listing.others().next().is_some()
        })
    }

    /// The listing of a group in which a heartbeat can take the place of a ReadIndex round.
    pub(super) fn idle_listing(&self) -> Option<LeaderSummary> {
        self.listing().filter(|listing| listing.is_idle && !self.replica.ticks.is_suspended())
    }

    /// Checks whether this replica belongs in the next regular batch, and resumes its own heartbeats if it does not.
    pub(super) fn check(self: &Arc<Self>, round: Round) -> Option<LeaderSummary> {
        let mut state = self.state();
        self.replace_election_timer(&mut state, round.now);
        self.schedule_election(&state, round.next);
        let mut listing = self.listing().filter(|_| !self.replica.ticks.is_suspended());
        let needs_followers = listing.as_ref().is_some_and(|it| it.confirmations_needed() > 0);
        self.replica.log.wakeups.flush(&self.replica.tasks, needs_followers);
        let busy_at = listing.as_ref().filter(|it| !it.is_idle).map(|it| it.applied);
        let is_slow =
            std::mem::replace(&mut state.busy_at, busy_at) == busy_at && busy_at.is_some();
        let is_overdue = |since| {
            since + self.leader_lease().saturating_sub(self.replica.timing.lease()) <= round.now
        };
        if is_slow && state.calling_since.is_some_and(is_overdue) {
            // A task that hangs would send no heartbeats of its own either.
            return None;
        }
        if is_slow {
            self.call(&mut state, async |raft| raft.with_raft_state(|_| ()).await);
        }
        if let Some(LeaderSummary { vote, .. }) = listing
            && state.leading.as_ref().is_none_or(|leading| leading.vote != vote)
        {
            state.leading = Some(LeaderState::new(vote));
            state.following = None;
        }
        let leading = state.leading.as_mut()?;
        if let Some(listing) = &mut listing {
            listing.declined_since = leading.declined_since();
            if self.replica.commit_notices.rely_on_heartbeats() {
                let commit = leading.delayed_commit(listing.applied, round.now, round.commit_delay);
                listing.announced_index = listing.announced_index.max(commit);
            }
        }
        leading.listing.clone_from(&listing);
        self.adjust_timer(&state);
        listing
    }

    pub(super) fn send_own_heartbeat(self: &Arc<Self>) {
        let mut state = self.state();
        if state.calling_since.is_none() {
            state.leading.iter_mut().for_each(LeaderState::note_own_heartbeat);
        }
        self.call(&mut state, async |raft| raft.trigger().heartbeat().await);
    }

    /// Extends the read lease, after a quorum has confirmed a heartbeat. `sent_at` is on [`rt::uptime`].
    pub(super) fn renew_read_lease(&self, sent: &LeaderSummary, sent_at: Duration) {
        // The voters of a control group keep no promise across a restart.
        if matches!(sent.group, GroupId::Partition(_)) {
            self.replica.read_lease.renew(sent.vote, *sent.membership.log_id(), sent_at);
        }
    }

    pub(super) fn record(
        &self,
        sent: &LeaderSummary,
        from: NodeId,
        call: Range<rt::Instant>,
        reply: Reply,
    ) {
        let mut state = self.state();
        let Some(leading) = state.leading.as_mut().filter(|one| one.vote == sent.vote) else {
            return;
        };
        if leading.record(from, call, reply) {
            self.adjust_timer(&state);
        }
    }

    /// Handles a heartbeat of a batch, and returns whether this replica confirms it.
    pub(super) fn handle_heartbeat(
        self: &Arc<Self>,
        from: NodeId,
        beat: &GroupHeartbeat,
        now: rt::Instant,
    ) -> bool {
        let mut state = self.state();
        let vote = Vote::new_committed(beat.term, from.0);
        if self.vote() != vote || !self.replica.read_lease.promise(from, beat.term) {
            return false;
        }
        match state.following.as_mut().filter(|one| one.vote == vote && one.is_batched) {
            Some(following) => following.heard_at = following.heard_at.max(now),
            None => {
                state.following = Some(FollowerState::new(vote, now, self.replica.timing, true));
                state.leading = None;
                self.adjust_timer(&state);
            }
        }
        let committed = {
            let metrics = self.metrics.borrow_watched();
            metrics.running_state.is_ok().then(|| metrics.local_committed.map(|id| id.index))
        };
        let Some(committed) = committed else { return false };
        let has_entry =
            committed >= Some(beat.applied) || self.commit(&mut state, vote, beat.applied);
        let Some(FollowerState { lacks_since, .. }) = &mut state.following else { return false };
        *lacks_since = lacks_since.or(Some(now)).filter(|_| !has_entry);
        lacks_since.is_none_or(|since| now < since + self.scaled(LAG_TOLERATED))
    }

    /// Passes openraft the commit notice that the leader has omitted. False if the log lacks the entry.
    fn commit(self: &Arc<Self>, state: &mut State, vote: Vote, index: u64) -> bool {
        let entry = log_id(vote.leader_id.term, index);
        if !self.replica.log.contains(entry) || self.replica.floor.check_leader(&vote).is_err() {
            return false;
        }
        let prev_log_id = Some(entry);
        let leader_commit = Some(entry);
        let notice = AppendEntriesRequest { vote, prev_log_id, leader_commit, entries: Vec::new() };
        self.call(state, async |raft| raft.append_entries(notice).await);
        true
    }

    /// Records one of the group's own messages from a leader.
    pub(crate) fn record_leader_message(&self, vote: &Vote) {
        if let Some(following) = self.state().following.as_mut().filter(|one| one.vote == *vote) {
            following.heard_at = rt::now();
            following.lacks_since = None;
        }
    }

    /// An election takes several round trips until its winner is in a batch. On an overloaded node, openraft's timer
    /// would begin the next one before that.
    fn replace_election_timer(&self, state: &mut State, now: rt::Instant) {
        if self.leader_lease() <= self.replica.timing.lease() {
            if state.following.take_if(|one| !one.is_batched).is_some() {
                self.adjust_timer(state);
            }
            return;
        }
        let vote = self.vote();
        let has_won = vote == Vote::new_committed(vote.leader_id.term, self.replica.node.0);
        if !has_won && state.following.as_ref().is_none_or(|one| one.vote != vote) {
            let mut following = FollowerState::new(vote, now, self.replica.timing, false);
            // Candidates must be more than a round trip apart, or they split the vote.
            following.election_timeout +=
                Duration::from_millis(rt::random_below(self.replica.timing.election_ms_max));
            state.following = Some(following);
            state.leading = None;
            self.adjust_timer(state);
        }
    }

    /// Sets a timer if the leader's silence calls for an election before `next_check`.
    fn schedule_election(self: &Arc<Self>, state: &State, next_check: rt::Instant) {
        let at = state.following.as_ref().map(|following| self.election_at(following));
        if let Some(at) = at.filter(|at| *at < next_check) {
            let participant = Arc::clone(self);
            rt::spawn(async move {
                rt::sleep_until(at).await;
                if participant.end_following() {
                    // A replica that has stopped holds no elections.
                    let _ = participant.replica.raft.trigger().elect(true).await;
                }
            });
        }
    }

    /// Returns to openraft's timer if the leader is still silent. True if this replica must campaign.
    fn end_following(&self) -> bool {
        let mut state = self.state();
        let ended = state.following.take_if(|following| self.election_at(following) <= rt::now());
        self.adjust_timer(&state);
        ended.is_some_and(|following| following.vote == self.vote())
            && self.replica.election_guard.allows_elections()
            && !self.replica.ticks.is_suspended()
    }

    /// Returns this replica's vote if a lease or a promise forbids it to grant the request.
    pub(crate) fn vote_if_refusing(
        &self,
        request: &VoteRequest<Config>,
        kind: VoteKind,
    ) -> Option<Vote> {
        let state = self.state();
        let vote = self.vote();
        let follows = |one: &FollowerState| {
            one.vote == vote && one.is_batched && one.heard_at.elapsed() < self.scaled(one.lease)
        };
        let leads = |one: &LeaderState| {
            one.vote == vote && one.has_lease(&self.membership(), self.leader_lease())
        };
        let is_leased = state.following.as_ref().is_some_and(follows)
            || state.leading.as_ref().is_some_and(leads);
        let is_refused = is_leased
            && request.leadership_transfer_from != Some(vote)
            && vote.leader_id.term >= self.replica.read_lease.term_min();
        (is_refused || !self.replica.read_lease.permits(request, kind)).then_some(vote)
    }

    /// Records that the leader of `term` is transferring its leadership, which ends its lease.
    pub(crate) fn note_transfer(&self, term: u64) {
        let mut state = self.state();
        self.replica.read_lease.end_term(term);
        if let Some(following) = state.following.as_mut().filter(|f| f.vote.leader_id.term == term)
        {
            following.lease = Duration::ZERO;
        }
    }

    /// Prepares openraft for a proposal. The group counts as busy until the token is dropped. Returns `None` if the
    /// leader has lost its quorum.
    pub(crate) async fn begin_proposal(&self) -> Option<Arc<()>> {
        let token = Arc::clone(&self.proposals);
        let lease = self.replica.timing.lease();
        let (vote, acked_at) = {
            let state = self.state();
            let Some(leading) = &state.leading else { return Some(token) };
            let acked_at = self.quorum_acked_at();
            let is_recent = acked_at.is_some_and(|at| at.elapsed() < lease / 2);
            let is_local = acked_at.is_some() && acked_at == leading.renewed_at;
            if (is_recent && !is_local) || leading.vote != self.vote() {
                return Some(token);
            }
            if !leading.has_lease(&self.membership(), self.leader_lease()) {
                // A local acknowledgement is more recent than the batch that it represents, so it must not extend the lease.
                return (!is_local).then_some(token);
            }
            if is_recent {
                return Some(token);
            }
            self.replica.local_acks.offer(leading.vote, leading.confirmations(self.leader_lease()));
            (leading.vote, acked_at)
        };
        // The renewal is boxed, because it is rare and would enlarge the future of every proposal.
        Box::pin(self.renew_lease(vote, acked_at)).await;
        Some(token)
    }

    /// If this fails, openraft refuses the proposal.
    async fn renew_lease(&self, vote: Vote, acked_before: Option<RaftInstant>) {
        let mut metrics = self.replica.raft.metrics();
        let renewal = async {
            self.replica.raft.trigger().heartbeat().await.ok()?;
            while self.quorum_acked_at() == acked_before {
                metrics.changed().await.ok()?;
            }
            self.quorum_acked_at()
        };
        let renewed_at = rt::timeout(self.leader_lease(), renewal).await.ok().flatten();
        if let Some(leading) = self.state().leading.as_mut().filter(|one| one.vote == vote) {
            leading.renewed_at = renewed_at.or(leading.renewed_at);
        }
    }

    /// Confirms the leadership of an idle group with a batch. False if that is not possible now.
    pub(crate) async fn confirm_leadership(self: &Arc<Self>) -> bool {
        let Some(heartbeats) = self.heartbeats.get().and_then(Weak::upgrade) else { return false };
        let Some(LeaderSummary { vote, .. }) = self.idle_listing() else { return false };
        heartbeats.confirm(Arc::clone(self)).await && self.vote() == vote
    }
}
