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
    /// The leader, where one is known.
    pub leader: Option<NodeId>,
    /// The term in which this replica leads and may propose.
    pub leading: Option<u64>,
    /// The last applied log index.
    pub applied: Option<LogIndex>,
    /// The last log index in this replica's log.
    pub last: Option<LogIndex>,
    pub voters: Vec<NodeId>,
    /// The voters; twice, old then new, while a change of voters is under way.
    pub configs: Vec<BTreeSet<NodeId>>,
    /// Members that do not.
    pub learners: Vec<NodeId>,
    /// True when these members are committed and applied here: a change of them is not under way.
    pub members_settled: bool,
    /// For the leader: what each member has, by log index.
    pub matched: BTreeMap<NodeId, LogIndex>,
    /// For the leader: the members that are receiving a snapshot, or have just installed one.
    pub receiving_snapshot: BTreeSet<NodeId>,
    /// False when the replica has stopped for good.
    pub running: bool,
}

impl Group {
    /// How the disk of the node's Raft log performs.
    pub fn sync_times(&self) -> crate::log::SyncTimes {
        self.log.sync_times()
    }

    /// Whether a node is a voter or a learner.
    pub fn has_member(&self, node: NodeId) -> bool {
        let metrics = self.server_metrics.borrow_watched();
        metrics.membership_config.get_node(&node.0).is_some()
    }

    /// What this replica knows now.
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
            leading: self.leading(),
            applied: metrics.last_applied.map(|id| LogIndex(id.index)),
            last: metrics.last_log_index.map(LogIndex),
            voters: membership.voter_ids().map(NodeId).collect(),
            configs: membership
                .get_joint_config()
                .iter()
                .map(|config| config.iter().copied().map(NodeId).collect())
                .collect(),
            learners: membership.membership().non_write_voter_ids().map(NodeId).collect(),
            members_settled: *membership.log_id() <= metrics.last_applied,
            matched: matched
                .into_iter()
                .filter_map(|(node, id)| Some((NodeId(node), LogIndex(id?.index))))
                .collect(),
            receiving_snapshot: self.holds.receivers(),
            running: metrics.running_state.is_ok(),
        }
    }
}
