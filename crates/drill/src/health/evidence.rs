//! What the individual nodes see, which decides whether a dangerous remedy may be suggested.
//!
//! # Invariants
//!
//! - One node's view never suffices for a remedy that can lose writes or split the cluster.
//!
//! Tested by `problems.rs`.

use super::report::{list, members, text};
use serde_json::Value;
use std::collections::BTreeSet;

#[derive(Debug, Clone, Default)]
pub struct Evidence {
    /// The responses to `/admin/status`, without their partitions.
    views: Vec<Value>,
    /// A response to `/admin/regions`, which has each region's votes in the global group.
    regions: Value,
}

impl Evidence {
    pub fn of<'v>(statuses: impl IntoIterator<Item = &'v Value>) -> Evidence {
        let mut evidence = Evidence::default();
        statuses.into_iter().for_each(|status| evidence.add(status));
        evidence
    }

    pub fn add(&mut self, status: &Value) {
        let kept = ["node", "region", "groups", "nodes"].map(|name| (name, status[name].clone()));
        self.views.push(kept.into_iter().collect());
    }

    pub fn set_regions(&mut self, regions: Value) {
        self.regions = regions;
    }

    /// Whether some view lacks a leader or a node, so that every reachable node must be asked.
    pub fn is_doubtful(&self) -> bool {
        let is_missing = |node: &Value| node["alive"] == false && node["state"] != "Removed";
        self.views.iter().any(|view| {
            list(view, "groups").iter().any(|group| group["leader"].is_null())
                || list(view, "nodes").iter().any(is_missing)
        })
    }

    pub(super) fn has_responded(&self, node: &Value) -> bool {
        self.views.iter().any(|view| view["node"] == *node)
    }

    pub(super) fn views_of<'e>(&'e self, region: &'e str) -> impl Iterator<Item = &'e Value> {
        self.views.iter().filter(move |view| view["region"] == region)
    }

    /// A responding node that hears a node for which `matches` is true; a node hears itself.
    pub(super) fn witness(&self, matches: impl Fn(&Value) -> bool) -> Option<&Value> {
        let is_heard = |node: &Value| node["alive"] == true && matches(node);
        let view = self.views.iter().find(|view| list(view, "nodes").iter().any(is_heard))?;
        Some(&view["node"])
    }

    /// The leaders that the nodes name for a group, and the nodes that know none.
    pub(super) fn leaders_of(&self, group: &Value) -> (BTreeSet<u64>, BTreeSet<u64>) {
        let (mut leaders, mut unaware) = (BTreeSet::new(), BTreeSet::new());
        for view in &self.views {
            for one in list(view, "groups").iter().filter(|one| one["region"] == group["region"]) {
                match one["leader"].as_u64() {
                    Some(leader) => leaders.extend([leader]),
                    None => unaware.extend(view["node"].as_u64()),
                }
            }
        }
        (leaders, unaware)
    }

    /// The unreachable regions without which the global group certainly has no majority. Empty unless every node
    /// that any other node hears has responded itself.
    pub(super) fn regions_with_lost_majority(&self, status: &Value) -> Vec<&str> {
        if self.witness(|node| !self.has_responded(&node["id"])).is_some() {
            return Vec::new();
        }
        let (mut total, mut reachable_max, mut lost) = (0, 0, Vec::new());
        for region in list(&self.regions, "regions") {
            let (name, votes) = (text(region, "name"), region["votes"].as_u64().unwrap_or(0));
            let nodes = members(status, name).into_iter();
            let responding = nodes.filter(|node| self.has_responded(&node["id"])).count() as u64;
            total += votes;
            reachable_max += votes.min(responding);
            lost.extend((votes > 0 && responding == 0).then_some(name));
        }
        if reachable_max * 2 > total { Vec::new() } else { lost }
    }
}
