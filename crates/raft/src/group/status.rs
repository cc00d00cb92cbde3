//! The state of a group as one replica sees it.

use super::Group;
use crate::types::StoredMembership;
use meridian_base::{LogIndex, NodeId};
use openraft::async_runtime::WatchReceiver;
use std::collections::{BTreeMap, BTreeSet};

/// What a replica knows of its group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GroupStatus {
    pub term: u64,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The term in which this replica leads and may propose.
    pub leader_term: Option<u64>,
    /// The last applied log index.
    pub applied: Option<LogIndex>,
    /// The last log index in this replica's log.
    pub last: Option<LogIndex>,
    pub voters: Vec<NodeId>,
    /// The set of voters. During a change of voters, the old set and then the new set.
    pub configs: Vec<BTreeSet<NodeId>>,
    /// The members that do not vote.
    pub learners: Vec<NodeId>,
    /// Whether this replica has applied the latest membership, so that no membership change is in progress.
    pub is_membership_applied: bool,
    /// For the leader: the last log index that each member is known to have.
    pub matched: BTreeMap<NodeId, LogIndex>,
    /// For the leader: the members that are receiving a snapshot, or have just installed one.
    pub receiving_snapshot: BTreeSet<NodeId>,
    /// False once the replica has stopped permanently.
    pub running: bool,
}

impl Group {
    /// The sync latency of the node's Raft log.
    pub fn sync_times(&self) -> crate::log::SyncTimes {
        self.log.sync_times()
    }

    /// Whether a node is a voter or a learner.
    pub fn has_member(&self, node: NodeId) -> bool {
        let metrics = self.server_metrics.borrow_watched();
        metrics.membership_config.get_node(&node.0).is_some()
    }

    pub fn status(&self) -> GroupStatus {
        let metrics = self.metrics.borrow_watched().clone();
        let membership: &StoredMembership = &metrics.membership_config;
        let matched = metrics.replication.unwrap_or_default();
        GroupStatus {
            term: metrics.current_term,
            leader: metrics
                .current_leader
                .map(NodeId)
                .filter(|id| *id != self.node || !self.has_resigned()),
            leader_term: self.leader_term(),
            applied: metrics.last_applied.map(|id| LogIndex(id.index)),
            last: metrics.last_log_index.map(LogIndex),
            voters: membership.voter_ids().map(NodeId).collect(),
            configs: membership
                .get_joint_config()
                .iter()
                .map(|config| config.iter().copied().map(NodeId).collect())
                .collect(),
            learners: membership.membership().non_write_voter_ids().map(NodeId).collect(),
            is_membership_applied: *membership.log_id() <= metrics.last_applied,
            matched: matched
                .into_iter()
                .filter_map(|(node, id)| Some((NodeId(node), LogIndex(id?.index))))
                .collect(),
            receiving_snapshot: self.holds.receivers(),
            running: metrics.running_state.is_ok(),
        }
    }
}
