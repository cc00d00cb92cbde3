//! What this node knows of the performance of nodes and regions. `monitors::performance` keeps it current.
//!
//! # Invariants
//!
//! - A report that is not renewed expires, so a node or region that stops reporting has no verdict.
//!
//! Tested below, and by `cluster_tests/faults/slow_disks.rs` of `meridian-node`.

use meridian_base::NodeId;
use meridian_control::health::{NodeHealth, NodeReport, ProbeHealth, RegionHealth, Verdict};
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;

/// How long the report of a node in this region stays valid.
const NODE_REPORT_AGE_MAX: Duration = Duration::from_secs(3);
/// How long the report of another region stays valid.
const REGION_REPORT_AGE_MAX: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct Performance {
    state: Mutex<State>,
    is_evicted: watch::Sender<bool>,
}

#[derive(Default)]
struct State {
    verdict: Verdict,
    /// None until the node belongs to a region.
    own_region: Option<RegionHealth>,
    peers: BTreeMap<NodeId, (rt::Instant, NodeReport)>,
    other_regions: BTreeMap<String, (rt::Instant, RegionHealth)>,
    lag_ms: BTreeMap<u16, u64>,
    cores_used: Option<f64>,
    /// The named keys that each node has reported. They do not expire, because an unreachable node still stores data
    /// with those keys.
    named_keys: BTreeMap<NodeId, Option<Vec<String>>>,
}

impl State {
    fn other_regions(&self) -> impl Iterator<Item = &RegionHealth> {
        let all = self.other_regions.values();
        all.filter(|(at, _)| at.elapsed() <= REGION_REPORT_AGE_MAX).map(|(_, region)| region)
    }
}

impl Performance {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }

    /// Records this node's verdict and its view of its region.
    pub fn publish(&self, own: &NodeReport, region: RegionHealth) {
        let mut state = self.state();
        state.verdict = own.verdict;
        state.own_region = Some(region);
        self.is_evicted
            .send_if_modified(|it| std::mem::replace(it, own.is_evicted) != own.is_evicted);
    }

    /// Returns once this node is evicted.
    pub async fn await_eviction(&self) {
        // The sender lives as long as `self`.
        let _ = self.is_evicted.subscribe().wait_for(|is_evicted| *is_evicted).await;
    }

    pub fn record_peer(&self, peer: NodeId, report: NodeReport) {
        let mut state = self.state();
        state.named_keys.insert(peer, report.named_keys.clone());
        state.peers.insert(peer, (rt::now(), report));
    }

    /// Records the named keys of this node, which its reports then list.
    pub fn record_named_keys(&self, own: NodeId, names: Vec<String>) {
        self.state().named_keys.insert(own, Some(names));
    }

    /// The named keys of a node of this region, if it has reported them.
    pub fn named_keys(&self, node: NodeId) -> Option<Vec<String>> {
        self.state().named_keys.get(&node).cloned().flatten()
    }

    pub fn record_region(&self, region: RegionHealth) {
        self.state().other_regions.insert(region.region.clone(), (rt::now(), region));
    }

    /// Replaces the replication lags that this node has measured, given as pairs of an origin region and a lag.
    pub fn record_lags(&self, lags_ms: impl Iterator<Item = (u16, u64)>) {
        let mut greatest = BTreeMap::new();
        for (origin, ms) in lags_ms {
            greatest.entry(origin).and_modify(|known| *known = ms.max(*known)).or_insert(ms);
        }
        self.state().lag_ms = greatest;
    }

    /// The greatest lag from each origin region.
    pub fn lag_ms(&self) -> BTreeMap<u16, u64> {
        self.state().lag_ms.clone()
    }

    pub fn record_cores_used(&self, cores: f64) {
        self.state().cores_used = Some(cores);
    }

    /// The average CPU load of this process in the last minute, if it is measured.
    pub fn cores_used(&self) -> Option<f64> {
        self.state().cores_used
    }

    /// The recent reports of the other nodes of this region.
    pub fn peers(&self) -> BTreeMap<NodeId, NodeReport> {
        let mut state = self.state();
        state.peers.retain(|_, (at, _)| at.elapsed() <= NODE_REPORT_AGE_MAX);
        state.peers.iter().map(|(id, (_, report))| (*id, report.clone())).collect()
    }

    pub fn own_region(&self) -> Option<RegionHealth> {
        self.state().own_region.clone()
    }

    /// The other regions that have reported recently.
    pub fn other_regions(&self) -> Vec<RegionHealth> {
        self.state().other_regions().cloned().collect()
    }

    /// This node's region, followed by the others.
    pub fn regions(&self) -> Vec<RegionHealth> {
        self.own_region().into_iter().chain(self.other_regions()).collect()
    }

    /// A node of any region, if it has reported recently.
    pub fn node(&self, id: NodeId) -> Option<NodeHealth> {
        let state = self.state();
        let regions = state.own_region.iter().chain(state.other_regions());
        regions.flat_map(|region| &region.nodes).find(|node| node.node == id.0).copied()
    }

    pub fn is_evicted(&self, id: NodeId) -> bool {
        self.evicted_nodes().contains(&id) || self.node(id).is_some_and(|node| node.is_evicted)
    }

    /// The evicted nodes of this region. It includes reports that arrived after the last sample, because a planner
    /// that has just taken over from an evicted node would otherwise give leaderships back to it.
    pub fn evicted_nodes(&self) -> BTreeSet<NodeId> {
        let state = self.state();
        let nodes = state.own_region.iter().flat_map(|region| &region.nodes);
        let sampled = nodes.filter(|node| node.is_evicted).map(|node| NodeId(node.node));
        let reported = state.peers.iter().filter(|(_, (_, report))| report.is_evicted);
        sampled.chain(reported.map(|(id, _)| *id)).collect()
    }

    pub fn probe(&self) -> ProbeHealth {
        let state = self.state();
        let region = state.own_region.as_ref();
        region.map(|region| ProbeHealth::new(state.verdict, region)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_eviction_counts_as_soon_as_it_is_reported() {
        let performance = Performance::default();
        let report = NodeReport { is_evicted: true, ..NodeReport::default() };
        performance.record_peer(NodeId(2), report);
        assert_eq!(performance.evicted_nodes(), BTreeSet::from([NodeId(2)]));
        assert!(performance.is_evicted(NodeId(2)) && !performance.is_evicted(NodeId(3)));
    }
}
