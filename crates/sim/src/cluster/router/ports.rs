//! The client ports of the nodes, with the production HTTP endpoint behind them.

use super::RequestFaults;
use crate::cluster::hosts::host::Host;
use crate::cluster::hosts::network::address_of;
use crate::cluster::plan::Site;
use crate::cluster::world::World;
use meridian_api::RequestContext;
use meridian_base::NodeId;
use meridian_control::NodeAddresses;
use meridian_node::Node;
use meridian_router::simulation::{ClientPort, Request};
use meridian_runtime as rt;
use meridian_runtime::Process;
use meridian_server::ApiHandler;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

/// The header that holds the index of a request's [`RequestFaults`]. The router forwards it like any header.
const FAULTS_HEADER: &str = "x-simulation-mishaps";

/// The addresses that a node announces. No socket is ever opened.
pub fn addresses_of(node: NodeId) -> NodeAddresses {
    let peer = address_of(node).to_string();
    let client = format!("node-{}:8000", node.0);
    let admin = format!("node-{}:8001", node.0);
    NodeAddresses { peer, client, admin }
}

pub(super) fn node_at(address: &str) -> NodeId {
    let id = address.strip_prefix("node-").and_then(|it| it.split_once(':')?.0.parse().ok());
    NodeId(id.expect("routers know only the addresses of nodes"))
}

#[derive(Default)]
pub(super) struct Ports {
    open: Mutex<BTreeMap<Process, Weak<ClientPort>>>,
    request_faults: Mutex<Vec<RequestFaults>>,
}

impl Ports {
    /// The port of the node in whose process this is called.
    pub(super) fn of(&self, site: Site, node: Arc<Node>) -> Arc<ClientPort> {
        let mut open = self.open.lock().expect("the lock is not poisoned");
        let cached_port = open.entry(rt::current_process()).or_default();
        cached_port.upgrade().unwrap_or_else(|| {
            let region = site.to_string();
            let context = RequestContext {
                region: region.clone(),
                endpoint: String::new(),
                require_s3_permissions: false,
            };
            let port = Arc::new(ClientPort::new(&region, ApiHandler::new(node, context)));
            *cached_port = Arc::downgrade(&port);
            // A task of the process owns the port, so that the node is dropped when the process dies.
            let owned = Arc::clone(&port);
            rt::spawn(async move {
                let _owned = owned;
                std::future::pending::<()>().await;
            });
            port
        })
    }

    pub(super) fn attach_faults(&self, request: &mut Request, request_faults: RequestFaults) {
        if request_faults.delay.or(request_faults.kill_after).is_some() {
            let mut planned = self.request_faults.lock().expect("the lock is not poisoned");
            request.headers_mut().insert(FAULTS_HEADER, planned.len().into());
            planned.push(request_faults);
        }
    }

    /// Removes and returns the faults of a request, so that they do not recur when the request is resent.
    pub(super) fn take_faults(&self, request: &Request) -> RequestFaults {
        let index =
            request.headers().get(FAULTS_HEADER).and_then(|it| it.to_str().ok()?.parse().ok());
        let mut planned = self.request_faults.lock().expect("the lock is not poisoned");
        index.map(|index: usize| std::mem::take(&mut planned[index])).unwrap_or_default()
    }
}

/// Announces a node's shutdown to the routers, and returns when it may close its port.
pub async fn announce_shutdown(world: &Arc<World>, host: &Host) {
    let world = Arc::clone(world);
    let site = host.site;
    let announce =
        |node| async move { world.routers.ports.of(site, node).announce_shutdown().await };
    if let Some(announced) = host.call(announce) {
        // The process may end first.
        let _ = announced.await;
    }
}
