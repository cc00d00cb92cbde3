//! Requests through a node whose catalog lags.

use meridian_control::region::Catalog;
use meridian_node::Node;
use meridian_replica::control::control_client::ControlClient;
use meridian_replica::items::Items;
use std::sync::Arc;
use tokio::sync::watch;

/// The node's request routing, with a catalog that never changes.
pub fn routing_by(node: &Node, catalog: Arc<Catalog>) -> Items {
    let global = node.context.control.watch_global();
    let region = node.context.control.watch_region();
    let hosting = node.context.hosting.clone();
    let peers = node.context.peers.clone();
    let catalog = watch::channel(catalog).1;
    let control = ControlClient::new(
        node.context.id(),
        hosting.clone(),
        peers.clone(),
        global,
        region,
        catalog,
    );
    let gate = node.replication.regions.clone();
    Items::new(&node.context.options, hosting, peers, control, gate, Arc::default(), Arc::default())
}
