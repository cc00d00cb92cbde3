//! The views of individual nodes, which decide whether a dangerous remedy may be suggested.
//!
//! # Invariants
//!
//! - A remedy that can lose writes or split the cluster needs the view of every reachable node.
//!
//! Tested by `problems.rs`.

use crate::types::{ClusterStatus, GroupStatus, NodeStatus, Region, RegionState};
use std::collections::BTreeSet;

#[derive(Debug, Clone, Default)]
pub struct Evidence {
    /// The responses to `/admin/status`, without their partitions.
    views: Vec<ClusterStatus>,
    /// From `/admin/regions`, which has each region's votes in the global group.
    regions: Vec<Region>,
}

impl Evidence {
    pub fn of<'v>(statuses: impl IntoIterator<Item = &'v ClusterStatus>) -> Evidence {
        let mut evidence = Evidence::default();
        statuses.into_iter().for_each(|status| evidence.add(status));
        evidence
    }

    pub fn add(&mut self, status: &ClusterStatus) {
        self.views.push(ClusterStatus {
            node: status.node,
            region: status.region.clone(),
            groups: status.groups.clone(),
            nodes: status.nodes.clone(),
            regions: status.regions.clone(),
            ..ClusterStatus::default()
        });
    }

    pub fn set_regions(&mut self, regions: Vec<Region>) {
        self.regions = regions;
    }

    /// Whether some view lacks a leader or a node, so that every reachable node must be queried.
    pub fn needs_all_views(&self) -> bool {
        let is_missing = |node: &NodeStatus| !node.alive && node.is_member();
        self.views.iter().any(|view| {
            view.groups.iter().any(|group| group.leader.is_none())
                || view.nodes.iter().any(is_missing)
        })
    }

    pub(super) fn is_lost(&self, region: &str) -> bool {
        let records = self.views.iter().flat_map(|view| &view.regions);
        let newest = records.filter(|it| it.name == region).max_by_key(|it| it.epoch);
        newest.is_some_and(|it| it.state == RegionState::Lost)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.views.is_empty()
    }

    /// Whether the nodes have reported the global group, and none of them knows a leader.
    pub(super) fn lacks_global_leader(&self) -> bool {
        let groups = self.views.iter().flat_map(|view| &view.groups);
        let mut global = groups.filter(|group| group.region.is_none()).peekable();
        global.peek().is_some() && global.all(|group| group.leader.is_none())
    }

    pub(super) fn has_responded(&self, node: u64) -> bool {
        self.views.iter().any(|view| view.node == node)
    }

    pub(super) fn views_of<'e>(
        &'e self,
        region: &'e str,
    ) -> impl Iterator<Item = &'e ClusterStatus> {
        self.views.iter().filter(move |view| view.region == region)
    }

    /// A responding node that sees a live node for which `matches` is true. A node sees itself as alive.
    pub(super) fn observer_of(&self, matches: impl Fn(&NodeStatus) -> bool) -> Option<u64> {
        let is_live_match = |node: &NodeStatus| node.alive && matches(node);
        let view = self.views.iter().find(|view| view.nodes.iter().any(is_live_match))?;
        Some(view.node)
    }

    /// The leaders that the nodes report for a group, and the nodes that know no leader.
    pub(super) fn leaders_of(&self, group: &GroupStatus) -> (BTreeSet<u64>, BTreeSet<u64>) {
        let mut leaders = BTreeSet::new();
        let mut nodes_without_leader = BTreeSet::new();
        for view in &self.views {
            for reported in view.groups.iter().filter(|reported| reported.region == group.region) {
                match reported.leader {
                    Some(leader) => leaders.extend([leader]),
                    None => nodes_without_leader.extend([view.node]),
                }
            }
        }
        (leaders, nodes_without_leader)
    }

    /// The unreachable regions without which the global group certainly has no majority. The result is empty unless
    /// every node that another node sees as alive has responded itself.
    pub(super) fn regions_with_lost_majority(&self, status: &ClusterStatus) -> Vec<&str> {
        if self.observer_of(|node| !self.has_responded(node.id)).is_some() {
            return Vec::new();
        }
        let mut total = 0;
        let mut reachable_max = 0;
        let mut lost = Vec::new();
        for region in &self.regions {
            let name = region.name.as_str();
            let votes = region.votes.unwrap_or(0);
            let nodes = status.members(name).into_iter();
            let responding = nodes.filter(|node| self.has_responded(node.id)).count();
            total += votes;
            reachable_max += votes.min(responding);
            lost.extend((votes > 0 && responding == 0).then_some(name));
        }
        if reachable_max * 2 > total { Vec::new() } else { lost }
    }
}
