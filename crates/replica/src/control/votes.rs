//! The groups in which a node votes.

use crate::context::NodeContext;
use crate::health::observe::Seen;
use meridian_base::{GroupId, NodeId};
use meridian_control::region::RegionState;
use meridian_raft::Group;
use std::collections::BTreeSet;

impl NodeContext {
    /// The nodes that have no vote and did not respond as members. Their addition may have been interrupted, and
    /// `node add` must refuse an empty process once it has a vote.
    pub fn unconfirmed_members(&self, state: &RegionState, seen: &Seen) -> BTreeSet<NodeId> {
        let has_responded =
            |node| seen.room_bytes.contains_key(node) && !seen.without_cluster.contains(node);
        let nodes = state
            .nodes()
            .iter()
            .filter(|(id, known)| known.state.takes_replicas() && !has_responded(*id));
        nodes.map(|(id, _)| *id).filter(|id| !self.has_vote(*id)).collect()
    }

    /// Whether a node votes in a partition or a control group, as far as this one knows.
    pub fn has_vote(&self, node: NodeId) -> bool {
        let state = self.control.region_state();
        self.voted_group(node).is_some()
            || state.partitions().values().any(|one| one.replicas.voters.contains(&node))
    }

    /// A control group in which a node votes.
    pub fn voted_group(&self, node: NodeId) -> Option<GroupId> {
        let votes = |group: &Group| group.status().configs.iter().any(|c| c.contains(&node));
        let groups = [self.hosting.group(GroupId::Region), self.hosting.global()].into_iter();
        groups.flatten().find(votes).map(|group| group.id())
    }
}
