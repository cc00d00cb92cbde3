//! The client ports of the nodes, with the production HTTP endpoint behind them.

use super::Mishaps;
use crate::cluster::hosts::host::Host;
use crate::cluster::hosts::network::address_of;
use crate::cluster::plan::Site;
use crate::cluster::world::World;
use meridian_api::RequestContext;
use meridian_base::NodeId;
use meridian_control::NodeAddresses;
use meridian_node::Node;
use meridian_runtime as rt;
use meridian_runtime::Process;
use meridian_server::ApiHandler;
use meridian_server::router::simulation::{ClientPort, Request};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

/// The position of a request's [`Mishaps`]. The router forwards it like any header.
const MISHAPS: &str = "x-simulation-mishaps";

/// The addresses that a node announces. No socket is ever opened.
pub fn addresses_of(node: NodeId) -> NodeAddresses {
    let peer = address_of(node).to_string();
    let (client, admin) = (format!("node-{}:8000", node.0), format!("node-{}:8001", node.0));
    NodeAddresses { peer, client, admin }
}

pub(super) fn node_at(address: &str) -> NodeId {
    let id = address.strip_prefix("node-").and_then(|it| it.split_once(':')?.0.parse().ok());
    NodeId(id.expect("routers know only the addresses of nodes"))
}

#[derive(Default)]
pub(super) struct Ports {
    open: Mutex<BTreeMap<Process, Weak<ClientPort>>>,
    mishaps: Mutex<Vec<Mishaps>>,
}

impl Ports {
    /// The port of the node in whose process this is called.
    pub(super) fn of(&self, site: Site, node: Arc<Node>) -> Arc<ClientPort> {
        let mut open = self.open.lock().expect("no holder panics");
        let known = open.entry(rt::current_process()).or_default();
        known.upgrade().unwrap_or_else(|| {
            let region = site.to_string();
            let context = RequestContext {
                region: region.clone(),
                endpoint: String::new(),
                require_s3_permissions: false,
            };
            let port = Arc::new(ClientPort::new(&region, ApiHandler::new(node, context)));
            *known = Arc::downgrade(&port);
            // A task of the process owns it, so that it does not keep the node of a dead one.
            let owned = Arc::clone(&port);
            rt::spawn(async move {
                let _owned = owned;
                std::future::pending::<()>().await;
            });
            port
        })
    }

    pub(super) fn plan_mishaps(&self, request: &mut Request, mishaps: Mishaps) {
        if mishaps.delay.or(mishaps.kill_after).is_some() {
            let mut planned = self.mishaps.lock().expect("no holder panics");
            request.headers_mut().insert(MISHAPS, planned.len().into());
            planned.push(mishaps);
        }
    }

    /// A request that is resent has none.
    pub(super) fn take_mishaps(&self, request: &Request) -> Mishaps {
        let at = request.headers().get(MISHAPS).and_then(|it| it.to_str().ok()?.parse().ok());
        let mut planned = self.mishaps.lock().expect("no holder panics");
        at.map(|at: usize| std::mem::take(&mut planned[at])).unwrap_or_default()
    }
}

/// Announces a node's shutdown to the routers, and returns when it may close its port.
pub async fn announce_shutdown(world: &Arc<World>, host: &Host) {
    let (world, site) = (Arc::clone(world), host.site);
    let announce =
        |node| async move { world.routers.ports.of(site, node).announce_shutdown().await };
    if let Some(announced) = host.call(announce) {
        // The process may end first.
        let _ = announced.await;
    }
}
