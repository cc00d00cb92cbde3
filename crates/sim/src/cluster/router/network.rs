//! The connections of a router's process to the nodes. They behave like TCP, but carry whole requests.
//!
//! # Invariants
//!
//! - A request that was sent arrives once its link works, even if the router has given up or has ended.
//! - A host without power neither closes nor refuses connections.

use super::ports::node_at;
use super::process::Machine;
use crate::cluster::hosts::host::Host;
use crate::cluster::hosts::pipe::Link;
use crate::cluster::plan::REGIONS;
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::kill_during_request;
use crate::cluster::world::World;
use async_trait::async_trait;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_base::NodeId;
use meridian_node::Node;
use meridian_router::simulation::{Environment, Request, Response};
use meridian_routing::fencing::Hold;
use meridian_routing::region_selector::Move;
use meridian_runtime as rt;
use meridian_runtime::Process;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

/// The same timeout as in the production router.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const RETRANSMIT_INTERVAL: Duration = Duration::from_millis(200);

/// A fault of the links between a router and a region.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Disturbance {
    pub region: usize,
    /// If set, the fault affects only this node.
    pub node: Option<NodeId>,
    pub effect: Effect,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    Cut,
    /// Requests still arrive over open connections.
    ResponsesCut,
    /// One connection in three is reset instead of delivering a response.
    Resets,
    /// The greatest extra delay of a message.
    Delay {
        ms: u64,
    },
}

/// One direction between a router and a node.
struct Path {
    world: Arc<World>,
    router: usize,
    node: NodeId,
    region: usize,
    is_return: bool,
    /// The link of the node beside which the router runs, if they share their links.
    shared: Option<Arc<Link>>,
}

impl Path {
    fn new(world: &Arc<World>, router: usize, node: NodeId, is_return: bool) -> Path {
        let machine = &world.routers.machines[router];
        let neighbours = machine.shares_links.then(|| world.hosts_of(machine.region));
        let shared = neighbours.and_then(|hosts| Some(hosts.first()?.id)).map(|own| {
            if is_return { world.network.link(node, own) } else { world.network.link(own, node) }
        });
        let region = world.region_of(node);
        Path { world: Arc::clone(world), router, node, region, is_return, shared }
    }

    fn effects(&self) -> Vec<Effect> {
        let state = self.world.routers.machines[self.router].state();
        let applies = |it: &&Disturbance| {
            it.region == self.region && it.node.is_none_or(|node| node == self.node)
        };
        state.disturbances.iter().filter(applies).map(|it| it.effect).collect()
    }

    fn is_cut(&self) -> bool {
        let cuts = |it: Effect| it == Effect::Cut || it == Effect::ResponsesCut && self.is_return;
        self.effects().into_iter().any(cuts) || self.shared.as_deref().is_some_and(Link::is_cut)
    }

    fn delay(&self) -> Duration {
        let is_near = self.world.routers.machines[self.router].region == self.region;
        let latency = Duration::from_millis(if is_near {
            0
        } else {
            self.world.plan.inter_region_latency_ms
        });
        let extra =
            |effect| if let Effect::Delay { ms } = effect { rt::random_below(ms) } else { 0 };
        let extra = Duration::from_millis(self.effects().into_iter().map(extra).sum());
        self.shared.as_deref().map_or(latency, Link::delay) + extra
    }

    /// Waits for the transit time of a message, and for as long as the link is cut.
    async fn travel(&self) {
        let delay = self.delay();
        if !delay.is_zero() {
            rt::sleep(delay).await;
        }
        while self.is_cut() {
            rt::sleep(RETRANSMIT_INTERVAL).await;
        }
    }
}

pub(super) struct Connections {
    world: Weak<World>,
    router: usize,
    /// For each address, the processes at the other ends of the idle connections.
    idle: Mutex<BTreeMap<String, Vec<Process>>>,
}

impl Connections {
    pub(super) fn new(world: &Arc<World>, router: usize) -> Connections {
        Connections { world: Arc::downgrade(world), router, idle: Mutex::default() }
    }

    fn world(&self) -> Arc<World> {
        self.world.upgrade().expect("the world outlives its routers")
    }

    fn machine<'w>(&self, world: &'w World) -> &'w Machine {
        &world.routers.machines[self.router]
    }

    fn idle(&self) -> MutexGuard<'_, BTreeMap<String, Vec<Process>>> {
        self.idle.lock().expect("the lock is not poisoned")
    }

    /// Runs `work` in the process of the node at `address`, and brings its result back.
    async fn exchange<T, F>(
        &self,
        address: &str,
        is_sent: &AtomicBool,
        work: impl FnOnce(Arc<Host>, Arc<Node>) -> F + Send + 'static,
    ) -> io::Result<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let world = self.world();
        let id = node_at(address);
        self.machine(&world).check_decisions(&world.journal);
        let [out, back] =
            [false, true].map(|is_return| Path::new(&world, self.router, id, is_return));
        let host = world.hosts().into_iter().find(|host| host.id == id);
        let listener = || {
            let host = host.as_ref().filter(|host| host.node().is_some())?;
            Some(host.lifeline()?.process())
        };
        let is_silent = || back.is_cut() || !world.network.has_power(id);

        // The router knows that a connection was closed only if the node's host could tell it.
        let idle_connection = self.idle().get_mut(address).and_then(|idle| {
            idle.retain(|peer| Some(*peer) == listener() || is_silent());
            idle.pop()
        });
        let peer = match idle_connection {
            Some(peer) => peer,
            None => {
                let handshake = async {
                    rt::sleep(out.delay() + back.delay()).await;
                    while out.is_cut() || is_silent() {
                        rt::sleep(RETRANSMIT_INTERVAL).await;
                    }
                };
                rt::timeout(CONNECT_TIMEOUT, handshake).await.map_err(|_| ErrorKind::TimedOut)?;
                listener().ok_or(ErrorKind::ConnectionRefused)?
            }
        };

        is_sent.store(true, Relaxed);
        let response = host.as_ref().filter(|_| listener() == Some(peer)).and_then(|host| {
            let target_host = Arc::clone(host);
            host.call(|node| async move {
                out.travel().await;
                work(target_host, node).await
            })
        });
        let response = match response {
            Some(response) => response.await.ok(),
            None => None,
        };
        while response.is_none() && is_silent() {
            rt::sleep(RETRANSMIT_INTERVAL).await;
        }
        back.travel().await;
        let is_reset = back.effects().contains(&Effect::Resets) && rt::random_below(3) == 0;
        let response = response.filter(|_| !is_reset).ok_or(ErrorKind::ConnectionReset)?;
        self.idle().entry(address.to_owned()).or_default().push(peer);
        Ok(response)
    }
}

#[async_trait]
impl Environment for Connections {
    async fn send(
        &self,
        address: &str,
        request: Request,
        is_sent: &AtomicBool,
    ) -> io::Result<Response> {
        let world = self.world();
        let respond = move |host: Arc<Host>, node: Arc<Node>| async move {
            let request_faults = world.routers.ports.take_faults(&request);
            if let Some(delay) = request_faults.delay {
                rt::sleep(delay).await;
            }
            if let Some(after) = request_faults.kill_after {
                kill_during_request(&world, &host, after);
            }
            let port = world.routers.ports.of(host.site, node);
            let response = Box::pin(port.respond(request)).await;
            if response.headers().get("x-meridian-hold").is_some_and(|it| it == Hold::Fence.name())
            {
                world.journal.count(Event::RequestFenced);
            }
            if response.headers().contains_key("x-meridian-resend-to")
                && String::from_utf8_lossy(response.body()).contains("RPO limit")
            {
                world.journal.count(Event::ResentBeyondRpoLimit);
            }
            if response.headers().contains_key("x-meridian-expired") {
                world.journal.count(Event::DelayedWriteRefused);
            }
            response
        };
        self.exchange(address, is_sent, respond).await
    }

    async fn call(&self, address: &str, call: AdminCall) -> io::Result<Result<Value, AdminError>> {
        let world = self.world();
        if let AdminCall::RegionHandover { region, .. } = &call {
            let router = self.router;
            world
                .journal
                .event(Event::HandoverRequested, format_args!("router {router} to {region}"));
        }
        let sent = call.clone();
        let is_sent = AtomicBool::new(false);
        let respond = move |_, node: Arc<Node>| async move { node.call(sent).await };
        let result = self.exchange(address, &is_sent, respond).await?;
        if let Ok(response) = &result {
            world.journal.count_admin_call(&call);
            if matches!(call, AdminCall::Tables)
                && world.region_of(node_at(address)) == world.plan.home
            {
                let tables = response["tables"].as_array().into_iter().flatten();
                let names = tables.filter_map(|it| Some(it["name"].as_str()?.to_owned()));
                self.machine(&world).state().listed.extend(names);
            }
        }
        Ok(result)
    }

    async fn is_ready(&self, address: &str) -> bool {
        let respond = |_, node: Arc<Node>| async move { AdminBackend::ready(&*node).await.is_ok() };
        self.exchange(address, &AtomicBool::new(false), respond).await.unwrap_or(false)
    }

    fn load(&self) -> Option<String> {
        let world = self.world();
        self.machine(&world).state().file.clone()
    }

    fn save(&self, state: String) {
        let world = self.world();
        self.machine(&world).state().file = Some(state);
    }

    fn moved(&self, step: Move) {
        let world = self.world();
        self.machine(&world).moved(&world, step);
    }

    fn overrode_fence(&self) {
        let world = self.world();
        let router = self.router;
        let region = REGIONS[world.routers.current(router)];
        let description = format!("router {router} overrides the fence of {region}");
        world.journal.event(Event::RouterFailedOver, description);
    }
}
