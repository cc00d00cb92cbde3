//! The groups in which a node votes.

use crate::context::NodeContext;
use crate::health::observe::{RegionObservation, Scope, request_report};
use crate::messages::control::ControlResponse;
use futures_util::future::join_all;
use meridian_base::{GroupId, NodeId};
use meridian_control::region::RegionState;
use meridian_raft::Group;
use std::collections::BTreeSet;

impl NodeContext {
    /// The nodes that have no vote and did not respond as members. Their addition may have been interrupted, and `node
    /// add` must reject a node with an empty data directory once that node is a voter.
    pub fn unconfirmed_members(
        &self,
        state: &RegionState,
        seen: &RegionObservation,
    ) -> BTreeSet<NodeId> {
        let has_responded =
            |node| seen.spare_bytes.contains_key(node) && !seen.without_cluster.contains(node);
        let nodes = state
            .nodes()
            .iter()
            .filter(|(id, known)| known.state.takes_replicas() && !has_responded(*id));
        nodes.map(|(id, _)| *id).filter(|id| !self.has_vote(*id)).collect()
    }

    /// Whether a node votes in a partition or a control group, as far as this node knows.
    pub fn has_vote(&self, node: NodeId) -> bool {
        let state = self.control.region_state();
        self.control_group_with_voter(node).is_some()
            || state.partitions().values().any(|one| one.replicas.voters.contains(&node))
    }

    /// A control group in which a node votes.
    pub fn control_group_with_voter(&self, node: NodeId) -> Option<GroupId> {
        let votes = |group: &Group| group.status().configs.iter().any(|c| c.contains(&node));
        let groups = [self.hosting.group(GroupId::Region), self.hosting.global()].into_iter();
        groups.flatten().find(votes).map(|group| group.id())
    }

    /// A control group in which a removed node may still vote.
    pub async fn group_where_removed_node_may_vote(&self, node: NodeId) -> Option<GroupId> {
        let region = self.control.region_state();
        let global = self.control.global_state();
        let groups = [
            (GroupId::Region, region.nodes().get(&node).map(|it| it.state)),
            (self.identity_file.global_group().id(), global.nodes().get(&node).map(|it| it.state)),
        ];
        for (group, state) in groups {
            let shows_removal = state.is_none_or(|state| state.is_removed());
            if !self.is_vote_removal_confirmed(group, node, shows_removal).await {
                return Some(group);
            }
        }
        None
    }

    /// Whether a removed node has certainly lost its vote in a group. The local replica proves that only if it has
    /// applied both the removal and the change of members. The removed node's own replica may never receive them, so
    /// the leader is asked too.
    async fn is_vote_removal_confirmed(
        &self,
        group: GroupId,
        node: NodeId,
        shows_removal: bool,
    ) -> bool {
        let Some(status) = self.hosting.status(group) else { return false };
        let votes = status.configs.iter().any(|voters| voters.contains(&node));
        if shows_removal && status.is_membership_applied && !status.configs.is_empty() && !votes {
            return true;
        }
        let members = status.voters.iter().chain(&status.learners).copied();
        let members: Vec<NodeId> = members.filter(|id| *id != node && self.is_alive(*id)).collect();
        let scope = Scope::Some(vec![group]);
        let asked = members.into_iter().map(|member| request_report(self, member, &scope));
        let mut reports = Vec::new();
        for response in join_all(asked).await {
            if let Some(ControlResponse::Observed { groups, .. }) = response {
                reports.extend(groups.into_iter().filter(|it| it.group == group.to_u64()));
            }
        }
        let latest = reports.into_iter().max_by_key(|report| report.term);
        latest.is_some_and(|it| !it.configs.iter().flatten().any(|voter| *voter == node.0))
    }
}
