//! Tracks the nodes of each region, so that the configuration need not list them all.
//!
//! # Invariants
//!
//! - Configured nodes are always kept, because the router may reach them at different addresses
//!   than the cluster reports.
//! - A stale node list is ignored.
//!
//! Tested by `router/tests.rs`.

use super::node::Node;
use super::{Shared, probe};
use crate::config::{Address, RouterConfig};
use meridian_runtime as rt;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};

/// The nodes that the cluster named beside those of the configuration.
#[derive(Default)]
pub(super) struct Membership {
    /// How new the list is.
    applied: u64,
    nodes: BTreeMap<(usize, String), Named>,
}

struct Named {
    admin: Option<Address>,
    node: Arc<Node>,
    probes: rt::JoinHandle<()>,
}

impl Drop for Named {
    fn drop(&mut self) {
        self.probes.abort();
    }
}

impl Membership {
    /// Takes the nodes of an answer of `/admin/regions`.
    pub(super) fn follow(&mut self, shared: &Arc<Shared>, answer: &Value) {
        let applied = answer.get("applied").and_then(Value::as_u64).unwrap_or(0);
        if applied <= self.applied {
            return;
        }
        self.applied = applied;
        let listed = listed(&shared.config, answer);
        self.nodes.retain(|name, _| listed.contains_key(name));
        for ((region, client), admin) in listed {
            let Ok(address) = client.parse::<Address>() else { continue };
            let named = self.nodes.entry((region, client)).or_insert_with(|| {
                tracing::info!(node = %address, "the cluster has a node that is missing from the router's configuration");
                let node = Arc::new(Node::in_region(&shared.config, address, region, shared.simulation.clone()));
                let probes = rt::spawn(probe::probe(Arc::clone(shared), Arc::clone(&node)));
                Named { admin: None, node, probes }
            });
            named.admin = admin.parse().ok();
        }
        let admins = self.nodes.iter().filter_map(|((of, _), n)| Some((*of, n.admin.clone()?)));
        *shared.named_admins.lock().unwrap_or_else(PoisonError::into_inner) = admins.collect();
        let removed = removed(&shared.config, answer);
        removed.iter().for_each(|at| shared.tables().forget(*at));
        *shared.removed() = removed;
        let mut nodes = shared.nodes.write().unwrap_or_else(PoisonError::into_inner);
        let configured = shared.config.regions.iter().map(|region| region.endpoints.len()).sum();
        nodes.truncate(configured);
        nodes.extend(self.nodes.values().map(|named| Arc::clone(&named.node)));
    }
}

/// The configured regions that were given up: the cluster still lists them, but without nodes.
fn removed(config: &RouterConfig, answer: &Value) -> Vec<usize> {
    let regions = answer.get("regions").and_then(Value::as_array).into_iter().flatten();
    let empty = regions.filter(|region| region["endpoints"].as_array().is_some_and(Vec::is_empty));
    empty.filter_map(|r| config.regions.iter().position(|known| r["name"] == known.name)).collect()
}

/// The client addresses that no configuration names, by the place of their region, with the admin addresses.
fn listed(config: &RouterConfig, answer: &Value) -> BTreeMap<(usize, String), String> {
    let regions = answer.get("regions").and_then(Value::as_array).into_iter().flatten();
    let mut listed = BTreeMap::new();
    for region in regions {
        let name = region.get("name").and_then(Value::as_str).unwrap_or_default();
        let Some(at) = config.regions.iter().position(|known| known.name == name) else { continue };
        for node in region.get("endpoints").and_then(Value::as_array).into_iter().flatten() {
            let text = |name: &str| node[name].as_str().unwrap_or_default().to_owned();
            let client = text("client");
            let mut known = config.regions.iter().flat_map(|region| &region.endpoints);
            if !known.any(|known| known.as_str() == client) {
                listed.insert((at, client), text("admin"));
            }
        }
    }
    listed
}
