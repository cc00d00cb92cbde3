//! The global endpoint: forwards each request to a healthy node of one region, and fails over to
//! the next region when that one is unavailable. An optional second listener routes by the region
//! that a request is signed for, and never fails over (`regional`).
//!
//! # Invariants
//!
//! - A write that may have been received is never sent again; its outcome is unknown.
//! - A write goes to another node or region only when no byte of it was sent, or when a node refused it because
//!   of an RPO limit.
//! - A router that has just started forwards nothing before it has queried the state of the regions (`startup`).
//! - The router needs no control group: its own probes are enough to leave a region.
//! - An abandoned region takes no traffic of the global listener before it is restored or is the last
//!   resort, also after a restart of the router when it has a state file.
//!
//! The crate `routing` makes the decisions, and this crate does the I/O. Tested by `tests.rs` over sockets.

mod listeners;
mod nodes;
mod requests;
pub mod simulation;
mod state_file;
mod steering;
mod tables;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod tls_tests;
mod traffic;

pub use listeners::edge::simulated::SimulatedRouter;

use crate::simulation::Environment;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::HeaderValue;
use listeners::{admin, edge};
use meridian_base::{NodeId, boxed};
use meridian_client::open_files::Budget;
use meridian_config::{Address, RouterConfig};
use meridian_derive::ThreadSafe;
use meridian_routing::region_selector::{self, Move, Policy, Reason, RegionSelector};
use meridian_server::admin::Guard;
use meridian_server::certificate_watch;
use meridian_server::listener::{Binding, HttpServer, ListenLimits};
use meridian_server::metering::MetricsPage;
use meridian_transport::Switch;
use nodes::ejection::RegionPath;
use nodes::leaders::Leaders;
use nodes::node::Node;
use nodes::{slow_nodes, warm_connections};
use requests::{forward, table_routes};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;
use steering::{decision, handover, outages, probe, publisher, records};
use tables::Inventory;
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

const READY_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Where the traffic goes. Requests in flight watch this state.
#[derive(Debug, Clone, PartialEq, Eq)]
struct RoutingState {
    /// The index in the configuration of the region that takes the traffic.
    region: usize,
    /// The region that was abandoned because it failed. Requests in flight to that region are aborted.
    failed_region: Option<usize>,
    /// While writes and strong reads are held: the region whose last writes they wait for.
    held_for_region: Option<usize>,
    /// The fencing tokens of requests to `region`. They change atomically with `region`.
    tokens: Option<HeaderValue>,
}

/// The state that a router's listeners and tasks share.
#[derive(ThreadSafe)]
struct Shared {
    config: RouterConfig,
    /// In a simulation, this replaces the connections to the nodes and the state file.
    simulation: Option<Arc<dyn Environment>>,
    /// The configured nodes, followed by those that the cluster has reported.
    nodes: RwLock<Vec<Arc<Node>>>,
    /// The admin addresses of the nodes that the cluster has reported, each with its region.
    discovered_admins: Mutex<Vec<(usize, Address)>>,
    /// The names of the configured regions and of all others that the cluster has reported.
    cluster_regions: Mutex<BTreeSet<String>>,
    /// The configured regions that were removed from the cluster.
    removed: Mutex<Vec<usize>>,
    selector: Mutex<RegionSelector>,
    /// The network latency to each region, by region index.
    paths: Mutex<Vec<RegionPath>>,
    notices_changed: Notify,
    /// Notified when region records arrive, so that the selector runs before its next regular interval.
    records_read: Notify,
    tables: Mutex<Inventory>,
    table_checks: tables::Checks,
    table_routes: Mutex<table_routes::TableRoutes>,
    /// The cached partition leaders, by region index.
    leaders: Vec<RwLock<Leaders>>,
    /// Held while the state file is written, so that the newest state is written last.
    saving: Mutex<()>,
    routing_state: watch::Sender<RoutingState>,
    /// Whether the router has queried the regions at startup, and has chosen the region for its traffic.
    has_decided: watch::Sender<bool>,
    /// Changes whenever a node turns healthy.
    node_recovered: watch::Sender<u64>,
    /// When a node last asked this router to hold a request.
    last_held: watch::Sender<Option<Instant>>,
    /// Rotates the choice among the nodes.
    request_count: AtomicUsize,
    traffic: traffic::Traffic,
    /// Whether a node has said that the cluster records its outages.
    records_outages: AtomicBool,
    started: Instant,
}

impl Shared {
    fn new(config: RouterConfig) -> Self {
        Self::with_environment(config, None)
    }

    fn with_environment(config: RouterConfig, simulation: Option<Arc<dyn Environment>>) -> Self {
        let names = config.regions.iter().map(|r| r.name.clone());
        let mut policy = Policy {
            leave_after: config.leave_after,
            leave_degraded: config.leave_degraded,
            follow_routers: config.follow_routers,
            catch_up_grace: probe::hold_time_max(&config).max(config.leave_after),
            protects_serving_region: true,
        };
        meridian_runtime::planted!(
            RouterFollowsAutomaticLoss,
            policy.protects_serving_region = false
        );
        let mut selector = RegionSelector::new(names.clone(), policy);
        let state = match &simulation {
            Some(simulation) => simulation.load().as_deref().and_then(state_file::parse),
            None => config.state_file.as_deref().map(state_file::read),
        };
        let mut state = state.unwrap_or_default();
        selector.restore(state.abandoned, state.notices);
        if let Some(waiting) = state.waiting.filter(|_| handover::reads_records(&config)) {
            selector.resume(waiting);
        }
        let mut tables = Inventory::default();
        for (index, region) in config.regions.iter().enumerate() {
            let names = state.tables.remove(&region.name).unwrap_or_default();
            let removed = state.removed_tables.remove(&region.name).unwrap_or_default();
            tables.restore(index, names, removed);
        }
        let region = selector.current();
        let tokens = handover::header(&config, &selector);
        let nodes = config.regions.iter().enumerate().flat_map(|(index, region)| {
            let node = |address: &Address| {
                Arc::new(Node::in_region(&config, address.clone(), index, simulation.clone()))
            };
            region.endpoints.iter().map(node).collect::<Vec<_>>()
        });
        let shared = Shared {
            nodes: RwLock::new(nodes.collect()),
            discovered_admins: Mutex::default(),
            cluster_regions: Mutex::new(names.collect()),
            removed: Mutex::default(),
            selector: Mutex::new(selector),
            paths: Mutex::new(vec![RegionPath::default(); config.regions.len()]),
            notices_changed: Notify::new(),
            records_read: Notify::new(),
            tables: Mutex::new(tables),
            table_checks: tables::Checks::default(),
            table_routes: Mutex::default(),
            leaders: config.regions.iter().map(|_| RwLock::default()).collect(),
            saving: Mutex::default(),
            routing_state: watch::channel(RoutingState {
                region,
                failed_region: None,
                held_for_region: None,
                tokens,
            })
            .0,
            has_decided: watch::Sender::new(false),
            node_recovered: watch::channel(0).0,
            last_held: watch::Sender::new(None),
            request_count: AtomicUsize::new(0),
            traffic: traffic::Traffic::new(simulation.is_some()),
            records_outages: AtomicBool::new(false),
            started: Instant::now(),
            config,
            simulation,
        };
        // Saving now reveals an unwritable state file before a failover depends on it.
        shared.save_state();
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
            decision::decide(self.clone()).boxed(),
            publisher::publish(self.clone()).boxed(),
            slow_nodes::eject(self.clone()).boxed(),
            records::poll(self.clone()).boxed(),
            outages::report(self.clone()).boxed(),
        ]);
        tasks
    }

    fn selector(&self) -> MutexGuard<'_, RegionSelector> {
        self.selector.lock().unwrap_or_else(PoisonError::into_inner)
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

    /// The admin addresses of a region's nodes, both configured and discovered.
    fn admin_endpoints(&self, region: usize) -> Vec<Address> {
        let configured = self.config.regions.get(region).into_iter();
        let configured = configured.flat_map(|region| &region.admin_endpoints);
        let discovered = self.discovered_admins.lock().unwrap_or_else(PoisonError::into_inner);
        let discovered =
            discovered.iter().filter(|(index, _)| *index == region).map(|(_, address)| address);
        configured.chain(discovered).cloned().collect()
    }

    fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    fn nodes(&self) -> RwLockReadGuard<'_, Vec<Arc<Node>>> {
        self.nodes.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn has_healthy_node(&self, region: usize) -> bool {
        self.nodes().iter().any(|node| node.region == region && node.is_healthy())
    }

    /// Whether a node of the current region has reported that it is catching up.
    fn has_node_catching_up(&self) -> bool {
        let region = self.routing_state.borrow().region;
        self.nodes().iter().any(|node| node.region == region && node.is_catching_up())
    }

    /// Picks a healthy node of the region that is not in `tried`, in round-robin order. A node that is catching up or
    /// ejected is picked only if no other remains. If the region has no healthy node, picks one that is shutting down
    /// but still serves.
    fn pick(&self, region: usize, tried: &[Arc<Node>]) -> Option<Arc<Node>> {
        let has_healthy = self.has_healthy_node(region);
        let nodes = self.nodes();
        let serves = |node: &&Arc<Node>| {
            node.region == region
                && (node.is_healthy() || (!has_healthy && node.is_draining(self.uptime())))
                && !tried.iter().any(|t| Arc::ptr_eq(t, node))
        };
        let rank = |node: &Node| (node.is_catching_up(), node.is_ejected());
        let best = nodes.iter().filter(serves).map(|node| rank(node)).min()?;
        let usable = |node: &&Arc<Node>| serves(node) && rank(node) <= best;
        let count = nodes.iter().filter(usable).count();
        let turn = self.request_count.fetch_add(1, Ordering::Relaxed).checked_rem(count)?;
        nodes.iter().filter(usable).nth(turn).cloned()
    }

    /// The node with this id, if it is a healthy one of the region and is neither ejected nor in `tried`.
    fn pick_leader(&self, region: usize, id: NodeId, tried: &[Arc<Node>]) -> Option<Arc<Node>> {
        let serves = |node: &&Arc<Node>| {
            node.region == region
                && node.id() == id
                && node.is_healthy()
                && !node.is_ejected()
                && !node.is_catching_up()
                && !tried.iter().any(|t| Arc::ptr_eq(t, node))
        };
        self.nodes().iter().find(serves).cloned()
    }

    fn move_traffic(
        &self,
        step: Move,
        held_for_region: Option<usize>,
        tokens: Option<HeaderValue>,
    ) {
        let from = self.name(step.from);
        let to = self.name(step.to);
        let failed_region = match step.reason {
            Reason::Silent
            | Reason::Refused
            | Reason::Degraded
            | Reason::Recorded(region_selector::Status::Lost) => Some(step.from),
            // The region may still be healthy, so requests in flight may continue until the hold ends.
            Reason::Notice => held_for_region.is_none().then_some(step.from),
            Reason::Behind | Reason::Recorded(_) | Reason::Preference | Reason::Unproven => None,
        };
        // The reason is `Unproven` without a change of region only if the router timed out while rejoining its group.
        if step.reason == Reason::Unproven && step.to == self.routing_state.borrow().region {
            handover::overrides().increment(1);
            tracing::warn!(
                region = to,
                missed = from,
                "cannot rejoin the other routers; the traffic continues without the protection of a handover"
            );
        }
        // A failover needs an operator's attention, whereas an evacuation or a return was requested.
        if failed_region.is_some()
            || matches!(step.reason, Reason::Behind | Reason::Notice | Reason::Unproven)
        {
            let last_resort = step.is_last_resort;
            tracing::warn!(from, to, reason = ?step.reason, last_resort, "moving traffic to another region");
        } else {
            tracing::info!(from, to, reason = ?step.reason, "moving traffic to another region");
        }
        metrics::counter!("meridian_router_moves_total").increment(1);
        self.simulation.iter().for_each(|it| it.moved(step));
        self.record_traffic_move(step.from);
        self.routing_state.send_replace(RoutingState {
            region: step.to,
            failed_region,
            held_for_region,
            tokens,
        });
        self.announce();
    }

    /// Resumes the held requests, and aborts those that are still in flight to the previous region.
    fn end_hold(&self) {
        self.routing_state.send_if_modified(|routing_state| {
            let left = routing_state.held_for_region.take();
            routing_state.failed_region = left.or(routing_state.failed_region);
            left.is_some()
        });
    }

    /// Makes a region eligible for traffic again. Returns false for an unknown name.
    fn readmit(&self, region: &str) -> bool {
        let is_known = self.selector().readmit(region);
        if is_known {
            tracing::info!(region, "region is eligible for traffic again");
            self.announce();
        }
        is_known
    }

    /// Publishes and saves a change of the abandoned regions or the notices.
    fn announce(&self) {
        self.notices_changed.notify_one();
        self.save_state();
    }

    /// Writes the state file, if there is one.
    fn save_state(&self) {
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
            let selector = self.selector();
            (selector.abandoned_regions(), selector.notices(), selector.pending_return())
        };
        let mut state = state_file::State { abandoned, notices, waiting, ..Default::default() };
        let inventory = self.tables();
        for (index, region) in self.config.regions.iter().enumerate() {
            state.tables.insert(region.name.clone(), inventory.names(index));
            state.removed_tables.insert(region.name.clone(), inventory.removed(index));
        }
        state
    }
}

/// A running router.
pub struct Router {
    shared: Arc<Shared>,
    /// Both client listeners.
    clients: HttpServer,
    local_regional: Option<SocketAddr>,
    admin: HttpServer,
    /// Whether the listening socket was inherited, so that connections queue for the next process after this one exits.
    has_inherited_socket: bool,
    /// Dropping the router aborts these tasks.
    _tasks: JoinSet<()>,
}

impl Router {
    /// Binds the listeners of `config` and starts the router.
    ///
    /// Fails if an address cannot be bound. The error names the address.
    #[boxed]
    pub async fn start(config: RouterConfig) -> std::io::Result<Self> {
        let clients = meridian_server::process::bind(config.listen).await?;
        Self::start_on(clients, config).await
    }

    /// Like [`Router::start`], but with an inherited client socket that the next process will also inherit.
    ///
    /// Also fails if the socket's address differs from the configured one.
    #[boxed]
    pub async fn start_inherited(
        clients: TcpListener,
        config: RouterConfig,
    ) -> std::io::Result<Self> {
        let address = clients.local_addr()?;
        let expected = config.listen;
        if address != expected {
            return Err(std::io::Error::other(format!(
                "the inherited socket listens on {address}, and `listen` is {expected}: give both the \
                 same address (ListenStream= of meridian-router.socket)"
            )));
        }
        let router = Self::start_on(clients, config).await?;
        Ok(Router { has_inherited_socket: true, ..router })
    }

    async fn start_on(clients: TcpListener, config: RouterConfig) -> std::io::Result<Self> {
        let metrics = MetricsPage::install();
        let admin = meridian_server::process::bind(config.listen_admin).await?;
        let regional = match config.listen_regional {
            Some(address) => Some(meridian_server::process::bind(address).await?),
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
        // Prometheus detects an increase only in a series that it has already scraped.
        metrics::counter!("meridian_router_moves_total").increment(0);
        forward::resend::counter().increment(0);
        handover::overrides().increment(0);
        let guard = Guard::new(config.cluster_secret.clone());
        let tls = config.tls.clone();
        let shared = Arc::new(Shared::new(config));
        let limits = ListenLimits::for_clients(Budget::current().router_clients);
        let edge = Arc::new(edge::RouterEdge::new(shared.clone()));
        let serving = |listener, is_regional| {
            let handler = Arc::new(edge::ClientListener { edge: edge.clone(), is_regional });
            Binding { listener, handler }
        };
        let local_regional = regional.as_ref().map(TcpListener::local_addr).transpose()?;
        let global = serving(clients, false);
        let regional = regional.map(|it| serving(it, true));
        let mut clients =
            HttpServer::start_pair(global, regional, tls.for_clients(), Switch::new(), limits)?;
        let (exhaustion, exhausted) = watch::channel(None);
        clients.report_exhaustion(exhaustion);
        let edge = Arc::new(admin::RouterAdmin::new(shared.clone(), guard, metrics, exhausted));
        let limits = ListenLimits::for_admin();
        let admin = HttpServer::start_with(admin, tls.for_admin(), Switch::new(), limits, edge)?;
        let mut tasks = JoinSet::new();
        if let Some(tls) = tls.tls {
            tasks.spawn(certificate_watch::follow(tls));
        }
        for task in shared.tasks() {
            tasks.spawn(task);
        }
        tasks.spawn(warm_connections::keep_warm(shared.clone()));
        Ok(Router {
            shared,
            clients,
            local_regional,
            admin,
            has_inherited_socket: false,
            _tasks: tasks,
        })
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

    /// Stops accepting connections, and lets requests in flight finish within `grace`. With an inherited socket, no
    /// request fails.
    pub async fn stop(self, grace: Duration) {
        if self.has_inherited_socket {
            self.clients.wind_down().await;
        }
        tokio::join!(self.clients.stop(grace), self.admin.stop(grace));
    }
}
