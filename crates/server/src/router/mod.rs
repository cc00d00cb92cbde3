//! The global endpoint: forwards each request to a healthy node of one region, and fails over to
//! the next region when that one is unavailable. An optional second listener routes by the region
//! that a request is signed for, and never fails over (`regional`).
//!
//! # Invariants
//!
//! - A write that may have been received is never sent again; its outcome is unknown.
//! - A write goes to another node or region only when no byte of it was sent, or when a node refused it because
//!   of an RPO limit.
//! - A router that has just started forwards nothing before it has asked the regions (`startup`).
//! - The router needs no control group: its own probes are enough to leave a region.
//! - An abandoned region takes no traffic of the global listener before it is restored or is the last
//!   resort, also after a restart of the router when it has a state file.
//!
//! `region_selector`, `liveness` and `ejection` make the decisions as pure functions. `probe` monitors the
//! nodes, `slow_nodes` ejects some, and `publisher` posts notices to them. `membership` tracks the nodes and `tables` the tables. `node` holds connections and
//! `standby` opens them in advance. `forward` forwards requests, preferably to the node that `leaders` names. `edge` serves clients, and `admin`
//! serves operators. Tested by `router/tests.rs` over sockets.

mod admin;
mod edge;
mod ejection;
mod forward;
mod handover;
mod leaders;
mod liveness;
mod membership;
mod node;
mod node_admin;
mod probe;
mod publisher;
mod reads;
pub mod region_selector;
mod regional;
mod rotation;
pub mod simulation;
mod slow_nodes;
mod standby;
mod startup;
mod state_file;
mod streams;
mod table_routes;
mod tables;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod tls_tests;

use crate::admin::Guard;
use crate::certificate_watch;
use crate::config::{Address, RouterConfig};
use crate::listener::{HttpServer, ListenLimits};
use crate::metering::MetricsPage;
use crate::router::simulation::Environment;
use ejection::RegionPath;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::HeaderValue;
use leaders::Leaders;
use meridian_base::{NodeId, boxed};
use meridian_client::open_files::Budget;
use meridian_derive::ThreadSafe;
use meridian_transport::Switch;
use node::Node;
use region_selector::{Move, Policy, Reason, RegionSelector};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;
use tables::Inventory;
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

const READY_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Where the traffic goes, as requests in flight see it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Course {
    /// Position of the region that takes the traffic.
    region: usize,
    /// The region that was left because it is gone: requests in flight to it have no hope.
    gone: Option<usize>,
    /// While writes and strong reads are held: the region whose last writes they wait for.
    held_for: Option<usize>,
    /// The fencing tokens of requests to `region`. They change together with it.
    tokens: Option<HeaderValue>,
}

/// What the parts of a router share.
#[derive(ThreadSafe)]
struct Shared {
    config: RouterConfig,
    /// Replaces the connections to the nodes and the state file.
    simulation: Option<Arc<dyn Environment>>,
    /// Those of the configuration, then those that the cluster named.
    nodes: RwLock<Vec<Arc<Node>>>,
    /// The admin addresses of the nodes that the cluster named, each with its region.
    named_admins: Mutex<Vec<(usize, Address)>>,
    /// The names of the configured regions and of all others that the cluster has reported.
    cluster_regions: Mutex<BTreeSet<String>>,
    /// The configured regions that were removed from the cluster.
    removed: Mutex<Vec<usize>>,
    choice: Mutex<RegionSelector>,
    /// One for each region.
    paths: Mutex<Vec<RegionPath>>,
    notices_changed: Notify,
    /// Prompts a decision without waiting for the next regular one.
    records_read: Notify,
    tables: Mutex<Inventory>,
    table_checks: tables::Checks,
    table_routes: Mutex<table_routes::TableRoutes>,
    /// One for each region.
    leaders: Vec<RwLock<Leaders>>,
    /// Held while the state file is written, so that the newest state is written last.
    saving: Mutex<()>,
    course: watch::Sender<Course>,
    /// Whether the router has asked the regions, and has decided where its traffic goes.
    has_decided: watch::Sender<bool>,
    /// Changes whenever a node turns healthy.
    risen: watch::Sender<u64>,
    /// When a node last asked this router to hold a request.
    last_held: watch::Sender<Option<Instant>>,
    turn: AtomicUsize,
    begin: Instant,
}

impl Shared {
    fn new(config: RouterConfig) -> Self {
        Self::within(config, None)
    }

    fn within(config: RouterConfig, simulation: Option<Arc<dyn Environment>>) -> Self {
        let names = config.regions.iter().map(|r| r.name.clone());
        let policy = Policy {
            leave_after: config.leave_after,
            leave_degraded: config.leave_degraded,
            follow_routers: config.follow_routers,
            catch_up_grace: probe::grace(&config).max(config.leave_after),
        };
        let mut choice = RegionSelector::new(names.clone(), policy);
        let state = match &simulation {
            Some(simulation) => simulation.load().as_deref().and_then(state_file::parse),
            None => config.state_file.as_deref().map(state_file::read),
        };
        let mut state = state.unwrap_or_default();
        choice.restore(state.abandoned, state.notices);
        if let Some(waiting) = state.waiting.filter(|_| handover::reads_records(&config)) {
            choice.resume(waiting);
        }
        let mut tables = Inventory::default();
        for (at, region) in config.regions.iter().enumerate() {
            let names = state.tables.remove(&region.name).unwrap_or_default();
            tables.listed(at, names, Duration::ZERO);
        }
        let (region, tokens) = (choice.current(), handover::header(&config, &choice));
        let nodes = config.regions.iter().enumerate().flat_map(|(at, region)| {
            let node = |address: &Address| {
                Arc::new(Node::in_region(&config, address.clone(), at, simulation.clone()))
            };
            region.endpoints.iter().map(node).collect::<Vec<_>>()
        });
        let shared = Shared {
            nodes: RwLock::new(nodes.collect()),
            named_admins: Mutex::default(),
            cluster_regions: Mutex::new(names.collect()),
            removed: Mutex::default(),
            choice: Mutex::new(choice),
            paths: Mutex::new(vec![RegionPath::default(); config.regions.len()]),
            notices_changed: Notify::new(),
            records_read: Notify::new(),
            tables: Mutex::new(tables),
            table_checks: tables::Checks::default(),
            table_routes: Mutex::default(),
            leaders: config.regions.iter().map(|_| RwLock::default()).collect(),
            saving: Mutex::default(),
            course: watch::channel(Course { region, gone: None, held_for: None, tokens }).0,
            has_decided: watch::Sender::new(false),
            risen: watch::channel(0).0,
            last_held: watch::Sender::new(None),
            turn: AtomicUsize::new(0),
            begin: Instant::now(),
            config,
            simulation,
        };
        // That it cannot be written is to be known before it is needed.
        shared.remember();
        shared
    }

    /// The tasks that follow the cluster and steer the traffic.
    fn tasks(self: &Arc<Self>) -> Vec<BoxFuture<'static, ()>> {
        let mut tasks = Vec::new();
        for node in self.nodes().iter() {
            tasks.push(probe::probe(self.clone(), node.clone()).boxed());
        }
        for region in 0..self.config.regions.len() {
            tasks.push(tables::poll(self.clone(), region).boxed());
            tasks.push(handover::poll_while_held(self.clone(), region).boxed());
        }
        tasks.extend([
            handover::request(self.clone()).boxed(),
            probe::decide(self.clone()).boxed(),
            publisher::publish(self.clone()).boxed(),
            slow_nodes::eject(self.clone()).boxed(),
            probe::learn(self.clone()).boxed(),
        ]);
        tasks
    }

    fn choice(&self) -> MutexGuard<'_, RegionSelector> {
        self.choice.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn tables(&self) -> MutexGuard<'_, Inventory> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn cluster_regions(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.cluster_regions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn removed(&self) -> MutexGuard<'_, Vec<usize>> {
        self.removed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn name(&self, region: usize) -> &str {
        self.config.regions.get(region).map_or("", |region| &region.name)
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.config.regions.iter().position(|region| region.name == name)
    }

    /// Where a region is asked for what the cluster knows.
    fn admin_endpoints(&self, region: usize) -> Vec<Address> {
        let configured = self.config.regions.get(region).into_iter();
        let configured = configured.flat_map(|region| &region.admin_endpoints);
        let named = self.named_admins.lock().unwrap_or_else(PoisonError::into_inner);
        let named = named.iter().filter(|(of, _)| *of == region).map(|(_, address)| address);
        configured.chain(named).cloned().collect()
    }

    fn since_begin(&self) -> Duration {
        self.begin.elapsed()
    }

    fn nodes(&self) -> RwLockReadGuard<'_, Vec<Arc<Node>>> {
        self.nodes.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn has_healthy_node(&self, region: usize) -> bool {
        self.nodes().iter().any(|node| node.region == region && node.is_healthy())
    }

    /// Whether a node of the current region has reported that it is catching up.
    fn has_node_behind(&self) -> bool {
        let region = self.course.borrow().region;
        self.nodes().iter().any(|node| node.region == region && node.is_behind())
    }

    /// A healthy node of the region, other than those in `tried`; each in turn, and one that is catching up or ejected
    /// only if no other remains. If the region has no healthy node, one that is shutting down but still serves.
    fn pick(&self, region: usize, tried: &[Arc<Node>]) -> Option<Arc<Node>> {
        let (has_healthy, nodes) = (self.has_healthy_node(region), self.nodes());
        let serves = |node: &&Arc<Node>| {
            node.region == region
                && (node.is_healthy() || (!has_healthy && node.is_draining(self.since_begin())))
                && !tried.iter().any(|t| Arc::ptr_eq(t, node))
        };
        let rank = |node: &Node| (node.is_behind(), node.is_ejected());
        let best = nodes.iter().filter(serves).map(|node| rank(node)).min()?;
        let usable = |node: &&Arc<Node>| serves(node) && rank(node) <= best;
        let count = nodes.iter().filter(usable).count();
        let turn = self.turn.fetch_add(1, Ordering::Relaxed).checked_rem(count)?;
        nodes.iter().filter(usable).nth(turn).cloned()
    }

    /// The node with this id, if it is a healthy one of the region and is neither ejected nor in `tried`.
    fn pick_leader(&self, region: usize, id: NodeId, tried: &[Arc<Node>]) -> Option<Arc<Node>> {
        let serves = |node: &&Arc<Node>| {
            node.region == region
                && node.id() == id
                && node.is_healthy()
                && !node.is_ejected()
                && !node.is_behind()
                && !tried.iter().any(|t| Arc::ptr_eq(t, node))
        };
        self.nodes().iter().find(serves).cloned()
    }

    fn steer(&self, step: Move, held_for: Option<usize>, tokens: Option<HeaderValue>) {
        let (from, to) = (self.name(step.from), self.name(step.to));
        let gone = match step.reason {
            Reason::Silent
            | Reason::Refused
            | Reason::Degraded
            | Reason::Recorded(region_selector::Status::Lost) => Some(step.from),
            // The region may be well, so requests in flight have until the end of the hold.
            Reason::Notice => held_for.is_none().then_some(step.from),
            Reason::Behind | Reason::Recorded(_) | Reason::Preference | Reason::Unproven => None,
        };
        // Only a rejoin that has timed out is unproven and leaves the traffic where it is.
        if step.reason == Reason::Unproven && step.to == self.course.borrow().region {
            handover::overrides().increment(1);
            tracing::warn!(
                region = to,
                missed = from,
                "cannot rejoin the other routers; the traffic continues without the protection of a handover"
            );
        }
        // A failover needs attention; an evacuation or a return was asked for.
        if gone.is_some()
            || matches!(step.reason, Reason::Behind | Reason::Notice | Reason::Unproven)
        {
            let last_resort = step.is_last_resort;
            tracing::warn!(from, to, reason = ?step.reason, last_resort, "moving traffic to another region");
        } else {
            tracing::info!(from, to, reason = ?step.reason, "moving traffic to another region");
        }
        metrics::counter!("meridian_router_moves_total").increment(1);
        self.simulation.iter().for_each(|it| it.moved(step));
        self.course.send_replace(Course { region: step.to, gone, held_for, tokens });
        self.announce();
    }

    /// Releases the held requests, and gives up those that are still in flight to the region that was left.
    fn end_hold(&self) {
        self.course.send_if_modified(|course| {
            let left = course.held_for.take();
            course.gone = left.or(course.gone);
            left.is_some()
        });
    }

    /// Makes a region eligible for traffic again. False for an unknown name.
    fn readmit(&self, region: &str) -> bool {
        let is_known = self.choice().readmit(region);
        if is_known {
            tracing::info!(region, "region is eligible for traffic again");
            self.announce();
        }
        is_known
    }

    /// Publishes and saves a change of the abandoned regions or the notices.
    fn announce(&self) {
        self.notices_changed.notify_one();
        self.remember();
    }

    /// Writes the state file, if there is one.
    fn remember(&self) {
        if let Some(simulation) = &self.simulation {
            return simulation.save(state_file::text(&self.state()));
        }
        let Some(file) = &self.config.state_file else { return };
        let _saving = self.saving.lock().unwrap_or_else(PoisonError::into_inner);
        if let Err(error) = state_file::write(file, &self.state()) {
            tracing::warn!(file = %file.display(), %error, "cannot persist the abandoned regions");
        }
    }

    fn state(&self) -> state_file::State {
        let (abandoned, notices, waiting) = {
            let choice = self.choice();
            (choice.abandoned(), choice.notices(), choice.waiting())
        };
        let regions = 0..self.config.regions.len();
        let tables =
            regions.map(|at| (self.name(at).to_owned(), self.tables().names(at))).collect();
        state_file::State { abandoned, notices, waiting, tables }
    }
}

/// A running router.
pub struct Router {
    shared: Arc<Shared>,
    /// Both client listeners.
    clients: HttpServer,
    local_regional: Option<SocketAddr>,
    admin: HttpServer,
    /// Whether connections wait for the next process when this one has ended.
    is_followed: bool,
    /// Dropped with the router, which ends them.
    _tasks: JoinSet<()>,
}

impl Router {
    /// Binds the listeners of `config` and starts.
    ///
    /// Fails when an address cannot be bound, naming it.
    #[boxed]
    pub async fn start(config: RouterConfig) -> std::io::Result<Self> {
        let clients = crate::process::bind(config.listen).await?;
        Self::start_on(clients, config).await
    }

    /// The same, with a socket for the clients that the next process gets too.
    ///
    /// Fails also when it listens elsewhere than `config` says.
    #[boxed]
    pub async fn start_handed_over(
        clients: TcpListener,
        config: RouterConfig,
    ) -> std::io::Result<Self> {
        let (address, expected) = (clients.local_addr()?, config.listen);
        if address != expected {
            return Err(std::io::Error::other(format!(
                "the inherited socket listens on {address}, and `listen` is {expected}: give both the \
                 same address (ListenStream= of meridian-router.socket)"
            )));
        }
        let router = Self::start_on(clients, config).await?;
        Ok(Router { is_followed: true, ..router })
    }

    async fn start_on(clients: TcpListener, config: RouterConfig) -> std::io::Result<Self> {
        let metrics = MetricsPage::install();
        let admin = crate::process::bind(config.listen_admin).await?;
        let regional = match config.listen_regional {
            Some(address) => Some(crate::process::bind(address).await?),
            None => None,
        };
        Self::serve(config, clients, regional, admin, metrics)
    }

    fn serve(
        config: RouterConfig,
        clients: TcpListener,
        regional: Option<TcpListener>,
        admin: TcpListener,
        metrics: MetricsPage,
    ) -> std::io::Result<Self> {
        // Prometheus sees an increase only of what it has read before.
        metrics::counter!("meridian_router_moves_total").increment(0);
        forward::resend::counter().increment(0);
        handover::overrides().increment(0);
        let guard = Guard::new(config.cluster_secret.clone());
        let tls = config.tls.clone();
        let shared = Arc::new(Shared::new(config));
        let limits = ListenLimits::for_clients(Budget::current().router_clients);
        let edge = Arc::new(edge::RouterEdge::new(shared.clone()));
        let serving = |listener, is_regional| {
            (listener, Arc::new(edge::ClientListener { edge: edge.clone(), is_regional }))
        };
        let local_regional = regional.as_ref().map(TcpListener::local_addr).transpose()?;
        let (global, regional) = (serving(clients, false), regional.map(|it| serving(it, true)));
        let clients =
            HttpServer::start_pair(global, regional, tls.for_clients(), Switch::new(), limits)?;
        let edge = Arc::new(admin::RouterAdmin::new(shared.clone(), guard, metrics));
        let limits = ListenLimits::for_admin();
        let admin = HttpServer::start_with(admin, tls.for_admin(), Switch::new(), limits, edge)?;
        let mut tasks = JoinSet::new();
        if let Some(tls) = tls.tls {
            tasks.spawn(certificate_watch::follow(tls));
        }
        for task in shared.tasks() {
            tasks.spawn(task);
        }
        tasks.spawn(standby::keep_warm(shared.clone()));
        Ok(Router { shared, clients, local_regional, admin, is_followed: false, _tasks: tasks })
    }

    /// The address that clients use.
    pub fn local(&self) -> SocketAddr {
        self.clients.local()
    }

    /// The address of the regional listener, if there is one.
    pub fn local_regional(&self) -> Option<SocketAddr> {
        self.local_regional
    }

    /// The address that operators use.
    pub fn local_admin(&self) -> SocketAddr {
        self.admin.local()
    }

    /// Waits until a region takes requests.
    pub async fn ready(&self) {
        while self.shared.readiness().is_err() {
            tokio::time::sleep(READY_POLL_INTERVAL).await;
        }
    }

    /// Stops accepting, lets requests in flight finish within `grace`, then ends. Where another process follows, no
    /// request fails.
    pub async fn stop(self, grace: Duration) {
        if self.is_followed {
            self.clients.wind_down().await;
        }
        tokio::join!(self.clients.stop(grace), self.admin.stop(grace));
    }
}
