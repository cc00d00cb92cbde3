//! Uses the leader's [read lease](crate::read_lease), and ends openraft's lease on a follower early.
//!
//! openraft starts a full lease whenever a follower opens, and refuses pre-votes meanwhile. Read leases do not rely on
//! that, and it would delay the first write to every sleeping partition.
//!
//! Tested by `heartbeats/tests/lease.rs` and `heartbeats/tests/read_lease.rs`.

use super::Group;
use crate::types::{Config, Vote};
use meridian_base::GroupId;
use meridian_runtime as rt;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{TransferLeaderRequest, VoteRequest};
use std::time::Duration;

impl Group {
    /// Whether a strong read may begin without [`Group::read_barrier`]. Its result is valid only if
    /// [`Group::holds_read_lease`] is true afterwards.
    pub fn read_lease_covers_read(&self) -> bool {
        !self.ticks.is_suspended() && self.read_lease.covers_read(&self.metrics.borrow_watched())
    }

    pub fn holds_read_lease(&self) -> bool {
        self.read_lease.is_held(&self.metrics.borrow_watched())
    }

    /// Ends openraft's lease if the log is fully purged, which shows that the partition has slept and has no leader.
    /// If its leader did stay awake, batched
    /// heartbeats provide the lease for the rest of the term.
    pub(super) async fn end_lease_after_sleep(&self) {
        let can_sleep = matches!(self.id, GroupId::Partition(_)) && !self.spans_regions();
        if can_sleep && self.log.last() == self.log.purged() {
            let vote = self.vote();
            let opened = rt::now();
            self.end_lease(vote).await;
            // An ended lease still covers the instant at which it began. With a coarse or virtual clock, the pre-vote
            // that woke this replica would arrive in that instant and be refused.
            if vote.committed && rt::now() == opened {
                rt::sleep(Duration::from_millis(1)).await;
            }
        }
    }

    /// A leader that campaigns for a later term has restarted or stepped down.
    pub(super) async fn end_lease_of_candidate(&self, request: &VoteRequest<Config>) {
        let vote = self.vote();
        let candidate = request.vote.leader_id;
        if candidate.voted_for == vote.leader_id.voted_for && candidate.term > vote.leader_id.term {
            self.end_lease(vote).await;
        }
    }

    /// A transfer overrides only the lease of the leader that began it, which a message identifies by its term.
    pub(super) fn resolve_transfer(&self, request: &mut VoteRequest<Config>) {
        let vote = self.vote();
        let from = request.leadership_transfer_from;
        request.leadership_transfer_from =
            from.filter(|from| from.leader_id.term == vote.leader_id.term).and(Some(vote));
    }

    pub(super) fn vote(&self) -> Vote {
        self.server_metrics.borrow_watched().vote
    }

    /// Only a transfer ends a lease in openraft. A transfer from the leader to itself has no other effect.
    async fn end_lease(&self, vote: Vote) {
        let leader = vote.leader_id.voted_for;
        if vote.committed && leader != self.node.0 {
            let transfer = TransferLeaderRequest::new(vote, leader, None);
            // A replica that has stopped holds no lease.
            let _ = self.raft.handle_transfer_leader(transfer).await;
        }
    }
}
