//! Tracks the nodes of each region, so that the configuration need not list them all.
//!
//! # Invariants
//!
//! - Configured nodes are always kept, because the router may reach them at different addresses
//!   than the cluster reports.
//! - A stale node list is ignored.
//!
//! Tested by `tests.rs`.

use crate::Shared;
use crate::nodes::node::Node;
use crate::steering::probe;
use meridian_config::{Address, RouterConfig};
use meridian_runtime as rt;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};

/// The nodes that the cluster has reported in addition to the configured ones.
#[derive(Default)]
pub(crate) struct Membership {
    /// The applied log index of the response that listed the nodes.
    applied: u64,
    nodes: BTreeMap<(usize, String), DiscoveredNode>,
}

struct DiscoveredNode {
    admin: Option<Address>,
    node: Arc<Node>,
    probes: rt::JoinHandle<()>,
}

impl Drop for DiscoveredNode {
    fn drop(&mut self) {
        self.probes.abort();
    }
}

impl Membership {
    /// Updates the nodes from a response of `/admin/regions`.
    pub(crate) fn update(&mut self, shared: &Arc<Shared>, response: &Value) {
        let applied = response.get("applied").and_then(Value::as_u64).unwrap_or(0);
        if applied <= self.applied {
            return;
        }
        self.applied = applied;
        let listed = unconfigured_nodes(&shared.config, response);
        self.nodes.retain(|name, _| listed.contains_key(name));
        for ((region, client), admin) in listed {
            let Ok(address) = client.parse::<Address>() else { continue };
            let discovered = self.nodes.entry((region, client)).or_insert_with(|| {
                tracing::info!(node = %address, "the cluster has a node that is missing from the router's configuration");
                let node = Arc::new(Node::in_region(&shared.config, address, region, shared.simulation.clone()));
                let probes = rt::spawn(probe::probe(Arc::clone(shared), Arc::clone(&node)));
                DiscoveredNode { admin: None, node, probes }
            });
            discovered.admin = admin.parse().ok();
        }
        let admins = self
            .nodes
            .iter()
            .filter_map(|((of_region, _), n)| Some((*of_region, n.admin.clone()?)));
        *shared.discovered_admins.lock().unwrap_or_else(PoisonError::into_inner) = admins.collect();
        let removed = removed(&shared.config, response);
        removed.iter().for_each(|index| shared.tables().forget(*index));
        *shared.removed() = removed;
        let mut nodes = shared.nodes.write().unwrap_or_else(PoisonError::into_inner);
        let configured = shared.config.regions.iter().map(|region| region.endpoints.len()).sum();
        nodes.truncate(configured);
        nodes.extend(self.nodes.values().map(|discovered| Arc::clone(&discovered.node)));
    }
}

/// The configured regions that were removed. The cluster still lists them, but without nodes.
fn removed(config: &RouterConfig, response: &Value) -> Vec<usize> {
    let regions = response.get("regions").and_then(Value::as_array).into_iter().flatten();
    let empty = regions.filter(|region| region["endpoints"].as_array().is_some_and(Vec::is_empty));
    empty.filter_map(|r| config.regions.iter().position(|known| r["name"] == known.name)).collect()
}

/// Maps the region index and client address of each node that is not configured to its admin address.
fn unconfigured_nodes(
    config: &RouterConfig,
    response: &Value,
) -> BTreeMap<(usize, String), String> {
    let regions = response.get("regions").and_then(Value::as_array).into_iter().flatten();
    let mut listed = BTreeMap::new();
    for region in regions {
        let name = region.get("name").and_then(Value::as_str).unwrap_or_default();
        let Some(index) = config.regions.iter().position(|known| known.name == name) else {
            continue;
        };
        for node in region.get("endpoints").and_then(Value::as_array).into_iter().flatten() {
            let text = |name: &str| node[name].as_str().unwrap_or_default().to_owned();
            let client = text("client");
            let mut known = config.regions.iter().flat_map(|region| &region.endpoints);
            if !known.any(|known| known.as_str() == client) {
                listed.insert((index, client), text("admin"));
            }
        }
    }
    listed
}
