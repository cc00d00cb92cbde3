//! Parts of a status, for tests.

use crate::types::{ClusterStatus, NodeStatus, RegionState, RegionSummary};

pub fn node(id: u64, region: &str, alive: bool) -> NodeStatus {
    NodeStatus { id, region: region.to_owned(), alive, ..NodeStatus::default() }
}

pub fn view(node: u64, region: &str, nodes: Vec<NodeStatus>) -> ClusterStatus {
    ClusterStatus { node, region: region.to_owned(), nodes, ..ClusterStatus::default() }
}

pub fn with_regions(regions: &[(&str, RegionState)]) -> ClusterStatus {
    let regions = regions.iter().map(|(name, state)| RegionSummary {
        name: (*name).to_owned(),
        state: state.clone(),
        epoch: 1,
    });
    ClusterStatus { regions: regions.collect(), ..ClusterStatus::default() }
}
