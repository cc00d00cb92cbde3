//! What the individual nodes see, which decides whether a dangerous remedy may be suggested.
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

    /// Whether some view lacks a leader or a node, so that every reachable node must be asked.
    pub fn is_doubtful(&self) -> bool {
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

    pub(super) fn has_responded(&self, node: u64) -> bool {
        self.views.iter().any(|view| view.node == node)
    }

    pub(super) fn views_of<'e>(
        &'e self,
        region: &'e str,
    ) -> impl Iterator<Item = &'e ClusterStatus> {
        self.views.iter().filter(move |view| view.region == region)
    }

    /// A responding node that hears a node for which `matches` is true; a node hears itself.
    pub(super) fn witness(&self, matches: impl Fn(&NodeStatus) -> bool) -> Option<u64> {
        let is_heard = |node: &NodeStatus| node.alive && matches(node);
        let view = self.views.iter().find(|view| view.nodes.iter().any(is_heard))?;
        Some(view.node)
    }

    /// The leaders that the nodes name for a group, and the nodes that know none.
    pub(super) fn leaders_of(&self, group: &GroupStatus) -> (BTreeSet<u64>, BTreeSet<u64>) {
        let (mut leaders, mut unaware) = (BTreeSet::new(), BTreeSet::new());
        for view in &self.views {
            for one in view.groups.iter().filter(|one| one.region == group.region) {
                match one.leader {
                    Some(leader) => leaders.extend([leader]),
                    None => unaware.extend([view.node]),
                }
            }
        }
        (leaders, unaware)
    }

    /// The unreachable regions without which the global group certainly has no majority. Empty unless every node
    /// that any other node hears has responded itself.
    pub(super) fn regions_with_lost_majority(&self, status: &ClusterStatus) -> Vec<&str> {
        if self.witness(|node| !self.has_responded(node.id)).is_some() {
            return Vec::new();
        }
        let (mut total, mut reachable_max, mut lost) = (0, 0, Vec::new());
        for region in &self.regions {
            let (name, votes) = (region.name.as_str(), region.votes.unwrap_or(0));
            let nodes = status.members(name).into_iter();
            let responding = nodes.filter(|node| self.has_responded(node.id)).count();
            total += votes;
            reachable_max += votes.min(responding);
            lost.extend((votes > 0 && responding == 0).then_some(name));
        }
        if reachable_max * 2 > total { Vec::new() } else { lost }
    }
}
