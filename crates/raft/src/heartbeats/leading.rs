//! What a leader lists in a batch of heartbeats, and what it concludes from the responses.
//!
//! Tested by `tests.rs`.

use super::message::GroupHeartbeat;
use crate::types::{Config, StoredMembership, Vote};
use meridian_base::{GroupId, NodeId};
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// A member's response to one heartbeat of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reply {
    /// The member follows this leader, and has or expects the entry that the heartbeat names.
    Confirmed,
    /// The member needs one of the group's own heartbeats.
    Declined,
    /// The member's release does not support batches, so it needs all of the group's own heartbeats.
    Unsupported,
    /// The group's own heartbeats would not reach the member either.
    Unreachable,
}

/// A group that this replica leads, and in which it has applied an entry of its own term.
#[derive(Clone)]
pub(super) struct LeaderSummary {
    pub(super) group: GroupId,
    pub(super) vote: Vote,
    pub(super) applied: u64,
    /// The log index of the applied entry that the members must have.
    pub(super) announced_index: u64,
    /// Whether the whole log is applied, and no proposal is unfinished.
    pub(super) is_idle: bool,
    /// The time since which a declining member has been waiting for one of the group's own heartbeats.
    pub(super) declined_since: Option<rt::Instant>,
    pub(super) membership: Arc<StoredMembership>,
}

impl LeaderSummary {
    pub(super) fn beat(&self) -> GroupHeartbeat {
        debug_assert!(
            self.announced_index <= self.applied,
            "a heartbeat must name an applied entry"
        );
        GroupHeartbeat {
            group: self.group,
            term: self.vote.leader_id.term,
            applied: self.announced_index,
        }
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
fn voters(membership: &StoredMembership) -> Option<&BTreeSet<u64>> {
    let [voters] = membership.get_joint_config().as_slice() else { return None };
    Some(voters)
}

pub(super) struct LeaderState {
    pub(super) vote: Vote,
    /// The result of the last check.
    pub(super) listing: Option<LeaderSummary>,
    /// The time of the last acknowledgement that openraft received from [`crate::network::LocalAcks`].
    pub(super) renewed_at: Option<openraft::alias::InstantOf<Config>>,
    members: BTreeMap<NodeId, Member>,
    own_heartbeat_at: rt::Instant,
    /// The applied log index that [`LeaderState::delayed_commit`] last returned.
    announceable_index: u64,
    /// The next such index, and when it was first seen.
    delayed: Option<(u64, rt::Instant)>,
}

/// What a leader knows of another member.
#[derive(Default)]
struct Member {
    /// The reply to the latest batch, and when that batch was sent.
    latest: Option<(rt::Instant, Reply)>,
    /// When its last confirmation arrived. Read leases do not depend on it.
    confirmed_at: Option<rt::Instant>,
}

impl LeaderState {
    pub(super) fn new(vote: Vote) -> LeaderState {
        LeaderState {
            vote,
            listing: None,
            renewed_at: None,
            members: BTreeMap::new(),
            own_heartbeat_at: rt::now(),
            announceable_index: 0,
            delayed: None,
        }
    }

    /// Returns a log index that was applied at least `delay` ago, or zero. Called in every round.
    pub(super) fn delayed_commit(
        &mut self,
        applied: u64,
        now: rt::Instant,
        delay: Duration,
    ) -> u64 {
        if let Some((index, _)) = self.delayed.take_if(|(_, since)| *since + delay <= now) {
            self.announceable_index = index;
        }
        if applied > self.announceable_index {
            self.delayed.get_or_insert((applied, now));
        }
        self.announceable_index
    }

    /// Returns true if the member's latest reply has changed.
    pub(super) fn record(&mut self, from: NodeId, call: Range<rt::Instant>, reply: Reply) -> bool {
        let member = self.members.entry(from).or_default();
        if reply == Reply::Confirmed {
            member.confirmed_at = Some(call.end);
        }
        member.latest.is_none_or(|(at, _)| at <= call.start)
            && member.latest.replace((call.start, reply)).is_none_or(|(_, before)| before != reply)
    }

    fn reply_of(&self, member: NodeId) -> Option<Reply> {
        Some(self.members.get(&member)?.latest?.1)
    }

    fn is_declined(&self, listing: &LeaderSummary) -> bool {
        listing.others().any(|other| self.reply_of(other) == Some(Reply::Declined))
    }

    /// Whether the group must send all its own heartbeats.
    pub(super) fn needs_timer(&self) -> bool {
        let Some(listing) = &self.listing else { return true };
        let is_unbatched = |other| matches!(self.reply_of(other), None | Some(Reply::Unsupported));
        let confirms = |other: &NodeId| {
            self.reply_of(*other) == Some(Reply::Confirmed) && listing.is_voter(*other)
        };
        listing.others().any(is_unbatched)
            || self.is_declined(listing)
                && listing.others().filter(confirms).count() < listing.confirmations_needed()
    }

    /// See [`LeaderSummary::declined_since`].
    pub(super) fn declined_since(&self) -> Option<rt::Instant> {
        let waits = self.is_declined(self.listing.as_ref()?) && !self.needs_timer();
        waits.then_some(self.own_heartbeat_at)
    }

    pub(super) fn note_own_heartbeat(&mut self) {
        self.own_heartbeat_at = rt::now();
    }

    /// Whether each member has confirmed a batch within the lease.
    pub(super) fn confirmations(&self, lease: Duration) -> impl Iterator<Item = (NodeId, bool)> {
        let is_recent =
            move |member: &Member| member.confirmed_at.is_some_and(|at| at.elapsed() < lease);
        self.members.iter().map(move |(id, member)| (*id, is_recent(member)))
    }

    pub(super) fn has_lease(&self, membership: &StoredMembership, lease: Duration) -> bool {
        voters(membership).is_some_and(|voters| {
            let counts = |(id, confirmed): &(NodeId, bool)| *confirmed && voters.contains(&id.0);
            self.confirmations(lease).filter(counts).count() >= voters.len() / 2
        })
    }
}
