//! The operations of a group whose voters may be in several regions ([`crate::wide_area`]).

use super::{Group, ProposeError, raft_error};
use crate::rt;
use crate::types::{Config, Vote};
use crate::wide_area::is_quorum;
use meridian_base::{LogIndex, NodeId};
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::Precondition;
use std::collections::BTreeSet;

impl Group {
    /// Whether the replica was opened with [`crate::Timing::wide_area`].
    pub fn spans_regions(&self) -> bool {
        self.wide_area.is_some()
    }

    /// Whether the nodes that satisfy a condition can commit an entry.
    pub fn is_quorum(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let known = self.raft.server_metrics().borrow_watched().membership_config.clone();
        is_quorum(known.membership(), counts)
    }

    /// Waits until this replica has applied an index. Returns false if it stops first.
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
    pub async fn replica_read_barrier(&self) -> Result<(), ProposeError> {
        self.apply_read_index().await.map(drop).ok_or(ProposeError::NotLeader { hint: None })
    }

    pub(super) async fn confirm_leadership(&self) -> Result<(), ProposeError> {
        let refusal =
            || ProposeError::NotLeader { hint: self.leader().filter(|it| *it != self.node) };
        let own = Vote::new_committed(self.leading().ok_or_else(refusal)?, self.node.0);
        self.apply_read_index().await.filter(|vote| *vote == own).map(drop).ok_or_else(refusal)
    }

    async fn apply_read_index(&self) -> Option<Vote> {
        let (vote, index) = self.wide_area.as_ref()?.read_index().await?;
        let is_applied = rt::is_planted(rt::Planted::StrongReadBeforeApply)
            || self.await_applied(LogIndex(index)).await;
        is_applied.then_some(vote)
    }

    /// Derives new voters from the current ones, and proposes them only if no other change comes between.
    pub async fn update_voters(
        &self,
        update: impl FnOnce(&BTreeSet<NodeId>) -> Result<BTreeSet<NodeId>, String>,
    ) -> Result<(), ProposeError> {
        let known = self.raft.server_metrics().borrow_watched().membership_config.clone();
        let ids = |voters: &BTreeSet<u64>| voters.iter().copied().map(NodeId).collect();
        let voters = match known.get_joint_config().as_slice() {
            [voters] => update(&ids(voters)).map_err(ProposeError::Members)?,
            _ => return Err(ProposeError::Members("another change is in progress".to_owned())),
        };
        self.replace_voters_if(voters.iter().map(|node| node.0).collect(), *known.log_id()).await
    }

    /// Completes a joint change that its leader did not finish.
    pub async fn leave_joint_change(&self) -> Result<(), ProposeError> {
        let known = self.raft.server_metrics().borrow_watched().membership_config.clone();
        match known.get_joint_config().as_slice() {
            [_, voters] => self.replace_voters_if(voters.clone(), *known.log_id()).await,
            _ => Ok(()),
        }
    }

    async fn replace_voters_if(
        &self,
        voters: BTreeSet<u64>,
        last_membership_log_id: Option<crate::types::LogId>,
    ) -> Result<(), ProposeError> {
        self.has_proposed_voters.store(true, std::sync::atomic::Ordering::SeqCst);
        let _token = self.begin_proposal().await?;
        let unchanged = Precondition::<Config>::LastMembershipLogId { last_membership_log_id };
        let change = ChangeMembers::ReplaceAllVoters(voters);
        self.raft
            .change_membership_if(change, false, [unchanged])
            .await
            .map(drop)
            .map_err(raft_error)
    }
}
