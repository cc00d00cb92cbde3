//! The operations of a group whose voters may be in several regions ([`crate::wide_area`]).

use super::{Group, ProposeError};
use crate::types::Vote;
use crate::wide_area::is_quorum;
use meridian_base::{LogIndex, NodeId, boxed};
use meridian_runtime as rt;
use openraft::async_runtime::WatchReceiver;

impl Group {
    /// Whether the replica was opened with [`crate::Timing::wide_area`].
    pub fn spans_regions(&self) -> bool {
        self.wide_area.is_some()
    }

    /// Whether the nodes that satisfy a condition can commit an entry.
    pub fn is_quorum(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let membership_config =
            self.raft.server_metrics().borrow_watched().membership_config.clone();
        is_quorum(membership_config.membership(), counts)
    }

    /// Waits until this replica has applied an index. Returns false if it stops first.
    #[boxed]
    pub async fn await_applied(&self, index: LogIndex) -> bool {
        let mut metrics = self.raft.metrics();
        while self.applied() < Some(index) {
            if metrics.changed().await.is_err() {
                return false;
            }
        }
        true
    }

    /// As [`Group::read_barrier`], on any replica of a group that spans regions, in one round trip.
    #[boxed]
    pub async fn replica_read_barrier(&self) -> Result<(), ProposeError> {
        self.apply_read_index().await.map(drop).ok_or(ProposeError::NotLeader { hint: None })
    }

    pub(super) async fn confirm_leadership(&self) -> Result<(), ProposeError> {
        let refusal =
            || ProposeError::NotLeader { hint: self.leader().filter(|it| *it != self.node) };
        let own_vote = Vote::new_committed(self.leader_term().ok_or_else(refusal)?, self.node.0);
        self.apply_read_index().await.filter(|vote| *vote == own_vote).map(drop).ok_or_else(refusal)
    }

    async fn apply_read_index(&self) -> Option<Vote> {
        let (vote, index) = self.wide_area.as_ref()?.read_index().await?;
        rt::planted!(StrongReadBeforeApply, return Some(vote));
        self.await_applied(LogIndex(index)).await.then_some(vote)
    }
}
