//! The part of one replica in batched heartbeats, which takes over the duties of openraft's timer and lease.
//!
//! # Invariants
//!
//! - A follower refuses votes for one lease after it last heard its leader, and campaigns an election timeout later.
//!   A leader refuses votes, and accepts proposals, for one lease after a quorum confirmed. These are openraft's rules.
//! - A replica that may have voted in a later term neither sends nor confirms heartbeats of an earlier one.
//! - A leader that stays busy for a heartbeat interval without applying anything is not listed, so a group that hangs
//!   loses its followers.
//!
//! Tested by `tests.rs`.

use super::Heartbeats;
use super::message::Beat;
use crate::election_guard::ElectionGuard;
use crate::machine::Machine;
use crate::network::LocalAcks;
use crate::read_lease::ReadLease;
use crate::ticks::Ticks;
use crate::timing::Timing;
use crate::types::{Config, StoredMembership, Vote};
use meridian_base::{GroupId, NodeId};
use meridian_runtime as rt;
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::VoteRequest;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;

type RaftInstant = openraft::alias::InstantOf<Config>;

pub(crate) struct Participant {
    group: GroupId,
    node: NodeId,
    raft: openraft::Raft<Config, Machine>,
    ticks: Arc<Ticks>,
    election_guard: Arc<ElectionGuard>,
    timing: Timing,
    local_acks: Arc<LocalAcks>,
    read_lease: Arc<ReadLease>,
    heartbeats: OnceLock<Weak<Heartbeats>>,
    /// Each unfinished proposal holds a clone.
    proposals: Arc<()>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The applied log index at the last check, if the group was busy.
    busy_at: Option<u64>,
    following: Option<Following>,
    leading: Option<Leading>,
}

struct Following {
    vote: Vote,
    heard_at: rt::Instant,
    /// Zero once the leader has begun a transfer.
    lease: Duration,
    election_timeout: Duration,
}

impl Following {
    fn election_at(&self) -> rt::Instant {
        self.heard_at + self.lease + self.election_timeout
    }
}

struct Leading {
    vote: Vote,
    /// The result of the last check.
    listing: Option<Listing>,
    members: BTreeMap<NodeId, Member>,
    /// The time of the last acknowledgement that openraft received from [`LocalAcks`].
    renewed_at: Option<RaftInstant>,
}

/// What a leader knows of another member. The times are those at which the batches were sent.
#[derive(Default)]
struct Member {
    latest: Option<(rt::Instant, Reply)>,
    confirmed_at: Option<rt::Instant>,
}

/// A member's response to one heartbeat of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reply {
    /// It follows this leader and has applied what the heartbeat names.
    Confirmed,
    /// It needs the group's own heartbeats.
    Declined,
    /// The group's own heartbeats would not reach it either.
    Unreachable,
}

/// A group that this replica leads, and in which it has applied an entry of its own term.
#[derive(Clone)]
pub(super) struct Listing {
    group: GroupId,
    vote: Vote,
    applied: u64,
    /// The commit index that the members have been sent.
    reported: u64,
    /// Whether the whole log is applied, and no proposal is unfinished.
    is_idle: bool,
    membership: Arc<StoredMembership>,
}

impl Listing {
    /// The members of a busy group need not have applied anything, because entries are on their way.
    pub(super) fn beat(&self) -> Beat {
        let applied = if self.is_idle { self.applied.min(self.reported) } else { 0 };
        Beat { group: self.group, term: self.vote.leader_id.term, applied }
    }

    pub(super) fn others(&self) -> impl Iterator<Item = NodeId> {
        let members = self.membership.nodes().map(|(id, _)| *id);
        members.filter(|id| *id != self.vote.leader_id.voted_for).map(NodeId)
    }

    pub(super) fn is_voter(&self, node: NodeId) -> bool {
        voters(&self.membership).is_some_and(|voters| voters.contains(&node.0))
    }

    /// The number of other voters that form a quorum with the leader.
    pub(super) fn confirmations_needed(&self) -> usize {
        voters(&self.membership).map_or(usize::MAX, |voters| voters.len() / 2)
    }
}

/// `None` during a change of voters.
fn voters(membership: &StoredMembership) -> Option<&std::collections::BTreeSet<u64>> {
    let [voters] = membership.get_joint_config().as_slice() else { return None };
    Some(voters)
}

impl Leading {
    fn needs_timer(&self) -> bool {
        let is_content = |other| {
            let latest = self.members.get(&other).and_then(|member| member.latest);
            latest.is_some_and(|(_, reply)| reply != Reply::Declined)
        };
        !self.listing.as_ref().is_some_and(|listing| listing.others().all(is_content))
    }

    /// The members that confirmed a batch within the lease.
    fn confirmed_within(&self, lease: Duration) -> impl Iterator<Item = NodeId> {
        let is_recent =
            move |member: &Member| member.confirmed_at.is_some_and(|at| at.elapsed() < lease);
        self.members.iter().filter(move |(_, member)| is_recent(member)).map(|(id, _)| *id)
    }

    fn has_lease(&self, membership: &StoredMembership, lease: Duration) -> bool {
        voters(membership).is_some_and(|voters| {
            let confirmed = self.confirmed_within(lease).filter(|id| voters.contains(&id.0));
            confirmed.count() >= voters.len() / 2
        })
    }
}

impl Participant {
    pub(crate) fn new(
        (group, node): (GroupId, NodeId),
        raft: openraft::Raft<Config, Machine>,
        ticks: Arc<Ticks>,
        election_guard: Arc<ElectionGuard>,
        timing: Timing,
        (local_acks, read_lease): (Arc<LocalAcks>, Arc<ReadLease>),
    ) -> Arc<Participant> {
        let (heartbeats, proposals, state) = Default::default();
        Arc::new(Participant {
            group,
            node,
            raft,
            ticks,
            election_guard,
            timing,
            local_acks,
            read_lease,
            heartbeats,
            proposals,
            state,
        })
    }

    pub(super) fn join(&self, heartbeats: &Arc<Heartbeats>) {
        let _ = self.heartbeats.set(Arc::downgrade(heartbeats));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }

    fn vote(&self) -> Vote {
        self.raft.server_metrics().borrow_watched().vote
    }

    fn membership(&self) -> Arc<StoredMembership> {
        Arc::clone(&self.raft.server_metrics().borrow_watched().membership_config)
    }

    fn quorum_acked_at(&self) -> Option<RaftInstant> {
        self.raft.metrics().borrow_watched().last_quorum_acked.map(|at| at.into_inner())
    }

    pub(super) fn is_running(&self) -> bool {
        self.raft.metrics().borrow_watched().running_state.is_ok()
    }

    pub(crate) fn local_acks(&self) -> &LocalAcks {
        &self.local_acks
    }

    /// Stops or resumes openraft's timer after a change of the state.
    fn adjust_timer(&self, state: &State) {
        let leading = state.leading.as_ref().filter(|leading| !leading.needs_timer());
        let following = state.following.as_ref().map(|following| following.vote);
        self.ticks.replace_under(leading.map(|leading| leading.vote).or(following));
    }

    fn listing(&self) -> Option<Listing> {
        let (term_min, metrics) = (self.read_lease.term_min(), self.raft.metrics());
        let metrics = metrics.borrow_watched();
        let (vote, applied) = (metrics.vote, metrics.last_applied?);
        let term = vote.leader_id.term;
        let leads = metrics.state.is_leader()
            && metrics.running_state.is_ok()
            && vote == Vote::new_committed(term, self.node.0)
            && term >= term_min
            && applied.committed_leader_id().term == term;
        let listing = leads.then(|| Listing {
            group: self.group,
            vote,
            applied: applied.index,
            reported: self.read_lease.reported_commit().unwrap_or(0),
            is_idle: metrics.last_log_index == Some(applied.index)
                && Arc::strong_count(&self.proposals) == 1,
            membership: Arc::clone(&metrics.membership_config),
        });
        listing.filter(|listing| listing.is_voter(self.node) && listing.others().next().is_some())
    }

    /// The listing of a group in which a heartbeat can take the place of a ReadIndex round.
    pub(super) fn idle_listing(&self) -> Option<Listing> {
        self.listing().filter(|listing| listing.is_idle && !self.ticks.is_suspended())
    }

    /// Checks whether this replica belongs in the next regular batch, and resumes its own heartbeats if it does not.
    pub(super) fn check(&self) -> Option<Listing> {
        let mut state = self.state();
        let listing = self.listing().filter(|_| !self.ticks.is_suspended());
        let busy_at = listing.as_ref().filter(|it| !it.is_idle).map(|it| it.applied);
        let hangs = std::mem::replace(&mut state.busy_at, busy_at) == busy_at && busy_at.is_some();
        let listing = listing.filter(|_| !hangs);
        if let Some(Listing { vote, .. }) = listing
            && state.leading.as_ref().is_none_or(|leading| leading.vote != vote)
        {
            let members = BTreeMap::new();
            state.leading = Some(Leading { vote, listing: None, members, renewed_at: None });
            state.following = None;
        }
        state.leading.as_mut()?.listing.clone_from(&listing);
        self.adjust_timer(&state);
        listing
    }

    /// Extends the read lease, after a quorum has confirmed a heartbeat. `sent_at` is on [`rt::uptime`].
    pub(super) fn renew_read_lease(&self, sent: &Listing, sent_at: Duration) {
        self.read_lease.renew(sent.vote, *sent.membership.log_id(), sent_at);
    }

    pub(super) fn record(&self, sent: &Listing, from: NodeId, sent_at: rt::Instant, reply: Reply) {
        let mut state = self.state();
        let Some(leading) = state.leading.as_mut().filter(|one| one.vote == sent.vote) else {
            return;
        };
        let member = leading.members.entry(from).or_default();
        if reply == Reply::Confirmed {
            member.confirmed_at = member.confirmed_at.max(Some(sent_at));
        }
        if member.latest.is_none_or(|(at, _)| at <= sent_at)
            && member.latest.replace((sent_at, reply)).is_none_or(|(_, before)| before != reply)
        {
            self.adjust_timer(&state);
        }
    }

    /// Handles a heartbeat of a batch, and returns whether this replica confirms it.
    pub(super) fn follow(&self, from: NodeId, beat: &Beat, now: rt::Instant) -> bool {
        let (mut state, vote) = (self.state(), Vote::new_committed(beat.term, from.0));
        if self.vote() != vote || !self.read_lease.promise(from, beat.term) {
            return false;
        }
        match state.following.as_mut().filter(|following| following.vote == vote) {
            Some(following) => following.heard_at = following.heard_at.max(now),
            None => {
                let (lease, election_timeout) =
                    (self.timing.lease(), self.timing.election_timeout());
                state.following = Some(Following { vote, heard_at: now, lease, election_timeout });
                state.leading = None;
                self.adjust_timer(&state);
            }
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.running_state.is_ok()
            && metrics.last_applied.is_some_and(|id| id.index >= beat.applied)
    }

    /// Records one of the group's own messages from a leader.
    pub(crate) fn heard(&self, vote: &Vote) {
        if let Some(following) = self.state().following.as_mut().filter(|one| one.vote == *vote) {
            following.heard_at = rt::now();
        }
    }

    /// Sets a timer if the leader's silence calls for an election before `next_check`.
    pub(super) fn schedule_election(self: &Arc<Self>, next_check: rt::Instant) {
        let at = self.state().following.as_ref().map(Following::election_at);
        if let Some(at) = at.filter(|at| *at < next_check) {
            let participant = Arc::clone(self);
            rt::spawn(async move {
                rt::sleep_until(at).await;
                if participant.end_following() {
                    // A replica that has stopped holds no elections.
                    let _ = participant.raft.trigger().elect(true).await;
                }
            });
        }
    }

    /// Returns to openraft's timer if the leader is still silent. True if this replica must campaign.
    fn end_following(&self) -> bool {
        let mut state = self.state();
        let ended = state.following.take_if(|following| following.election_at() <= rt::now());
        self.adjust_timer(&state);
        ended.is_some_and(|following| following.vote == self.vote())
            && self.election_guard.allows_elections()
            && !self.ticks.is_suspended()
    }

    /// Returns this replica's vote if a lease or a promise forbids it to grant the request.
    pub(crate) fn refuses(&self, request: &VoteRequest<Config>, is_binding: bool) -> Option<Vote> {
        let (state, vote) = (self.state(), self.vote());
        let follows = |one: &Following| one.vote == vote && one.heard_at.elapsed() < one.lease;
        let leads = |one: &Leading| {
            one.vote == vote && one.has_lease(&self.membership(), self.timing.lease())
        };
        let is_leased = state.following.as_ref().is_some_and(follows)
            || state.leading.as_ref().is_some_and(leads);
        let is_refused = is_leased
            && request.leadership_transfer_from != Some(vote)
            && vote.leader_id.term >= self.read_lease.term_min();
        (is_refused || !self.read_lease.permits(request, is_binding)).then_some(vote)
    }

    /// Records that the leader of `term` is transferring its leadership, which ends its lease.
    pub(crate) fn note_transfer(&self, term: u64) {
        let mut state = self.state();
        self.read_lease.end_term(term);
        if let Some(following) = state.following.as_mut().filter(|f| f.vote.leader_id.term == term)
        {
            following.lease = Duration::ZERO;
        }
    }

    /// Prepares openraft for a proposal. The group counts as busy until the token is dropped. Returns `None` if the
    /// leader has lost its quorum.
    pub(crate) async fn begin_proposal(&self) -> Option<Arc<()>> {
        let token = Arc::clone(&self.proposals);
        let lease = self.timing.lease();
        let (vote, acked_at) = {
            let state = self.state();
            let Some(leading) = &state.leading else { return Some(token) };
            let acked_at = self.quorum_acked_at();
            let is_recent = acked_at.is_some_and(|at| at.elapsed() < lease / 2);
            let is_local = acked_at.is_some() && acked_at == leading.renewed_at;
            if (is_recent && !is_local) || leading.vote != self.vote() {
                return Some(token);
            }
            if !leading.has_lease(&self.membership(), lease) {
                // A local acknowledgement is younger than the batch that it stands for.
                return (!is_local).then_some(token);
            }
            if is_recent {
                return Some(token);
            }
            let offer = |member| (member, leading.vote);
            self.local_acks.offer(leading.confirmed_within(lease).map(offer).collect());
            (leading.vote, acked_at)
        };
        // Boxed, because it is rare and would enlarge the future of every proposal.
        Box::pin(self.renew_lease(vote, acked_at)).await;
        Some(token)
    }

    /// If this fails, openraft refuses the proposal.
    async fn renew_lease(&self, vote: Vote, acked_before: Option<RaftInstant>) {
        let mut metrics = self.raft.metrics();
        let renewal = async {
            self.raft.trigger().heartbeat().await.ok()?;
            while self.quorum_acked_at() == acked_before {
                metrics.changed().await.ok()?;
            }
            self.quorum_acked_at()
        };
        let renewed_at = rt::timeout(self.timing.lease(), renewal).await.ok().flatten();
        if let Some(leading) = self.state().leading.as_mut().filter(|one| one.vote == vote) {
            leading.renewed_at = renewed_at.or(leading.renewed_at);
        }
    }

    /// Confirms the leadership of an idle group with a batch. False if that is not possible now.
    pub(crate) async fn confirm_leadership(self: &Arc<Self>) -> bool {
        let Some(heartbeats) = self.heartbeats.get().and_then(Weak::upgrade) else { return false };
        let Some(Listing { vote, .. }) = self.idle_listing() else { return false };
        heartbeats.confirm(Arc::clone(self)).await && self.vote() == vote
    }
}
