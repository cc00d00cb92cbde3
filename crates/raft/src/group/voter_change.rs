//! Changes of voters that take effect only if the membership from which they were derived is still current.

use super::{Group, ProposeError, raft_error};
use crate::types::{Config, LogId};
use meridian_base::{NodeId, boxed};
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::Precondition;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

/// A change that has not been proposed yet. Any other change of members, including learners, invalidates it.
#[derive(Debug)]
pub struct VoterChange {
    before: BTreeSet<NodeId>,
    after: BTreeSet<NodeId>,
    membership: Option<LogId>,
}

impl VoterChange {
    /// The learners that become voters.
    pub fn promoted(&self) -> BTreeSet<NodeId> {
        &self.after - &self.before
    }
}

impl Group {
    /// Derives new voters from the current ones. Fails during a joint change.
    pub fn prepare_voters(
        &self,
        update: impl FnOnce(&BTreeSet<NodeId>) -> Result<BTreeSet<NodeId>, String>,
    ) -> Result<VoterChange, ProposeError> {
        let membership_config =
            self.raft.server_metrics().borrow_watched().membership_config.clone();
        let [voters] = membership_config.get_joint_config().as_slice() else {
            return Err(ProposeError::Members("another change is in progress".to_owned()));
        };
        let before = voters.iter().copied().map(NodeId).collect();
        let after = update(&before).map_err(ProposeError::Members)?;
        Ok(VoterChange { before, after, membership: *membership_config.log_id() })
    }

    /// Proposes a prepared change. The voters that it drops leave the group.
    #[boxed]
    pub async fn commit_voters(&self, change: VoterChange) -> Result<(), ProposeError> {
        let voters = change.after.iter().map(|node| node.0).collect();
        self.replace_voters_if(voters, false, change.membership).await
    }

    /// Completes a joint change that its leader did not finish.
    #[boxed]
    pub async fn leave_joint_change(&self) -> Result<(), ProposeError> {
        let membership_config =
            self.raft.server_metrics().borrow_watched().membership_config.clone();
        match membership_config.get_joint_config().as_slice() {
            [_, voters] => {
                self.replace_voters_if(voters.clone(), false, *membership_config.log_id()).await
            }
            _ => Ok(()),
        }
    }

    /// Replaces the voters if `check` accepts the current ones, or those of the joint change in progress. With
    /// `retain`, the voters that it drops stay as learners.
    pub async fn change_voters_if(
        &self,
        check: &(dyn Fn(&BTreeSet<NodeId>) -> Result<(), String> + Sync),
        voters: &BTreeSet<NodeId>,
        retain: bool,
    ) -> Result<(), ProposeError> {
        let membership_config =
            self.raft.server_metrics().borrow_watched().membership_config.clone();
        let current = membership_config
            .get_joint_config()
            .last()
            .into_iter()
            .flatten()
            .copied()
            .map(NodeId)
            .collect();
        check(&current).map_err(ProposeError::Members)?;
        let voters = voters.iter().map(|node| node.0).collect();
        self.replace_voters_if(voters, retain, *membership_config.log_id()).await
    }

    async fn replace_voters_if(
        &self,
        voters: BTreeSet<u64>,
        retain: bool,
        last_membership_log_id: Option<LogId>,
    ) -> Result<(), ProposeError> {
        self.has_proposed_voters.store(true, Ordering::SeqCst);
        let _token = self.begin_proposal().await?;
        let unchanged = Precondition::<Config>::LastMembershipLogId { last_membership_log_id };
        let change = ChangeMembers::ReplaceAllVoters(voters);
        self.raft
            .change_membership_if(change, retain, [unchanged])
            .await
            .map(drop)
            .map_err(raft_error)
    }
}
