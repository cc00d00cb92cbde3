//! The machine of one router: its settings, its state file and its current process.

use super::network::{Connections, Disturbance};
use super::ports::addresses_of;
use super::properties::Checks;
use crate::cluster::plan::{Plan, REGIONS};
use crate::cluster::record::event::Event;
use crate::cluster::record::journal::Journal;
use crate::cluster::world::World;
use crate::environment::lifeline::process_of;
use crate::random::Random;
use meridian_config::{Address, LogFormat, RouterConfig, RouterRegion};
use meridian_router::SimulatedRouter;
use meridian_router::simulation::{Request, Response};
use meridian_routing::region_selector::{Move, Reason, RegionSelector, Status};
use meridian_runtime as rt;
use meridian_runtime::Process;
use meridian_wire::Operation;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::oneshot;

/// The log shows the first router as the node with this id.
const FIRST_ID: u64 = 900;
/// How long a router may take to read the records after it has started or resumed.
const CATCH_UP_TIME: Duration = Duration::from_millis(500);

pub(super) struct Machine {
    number: usize,
    pub(super) region: usize,
    /// Whether the router runs beside the first node of its region, so that the faults of that node's links affect it too.
    pub(super) shares_links: bool,
    probe_interval: Duration,
    detects_crashes: bool,
    state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    router: Option<Arc<SimulatedRouter>>,
    process: Process,
    starts: u64,
    pub(super) file: Option<String>,
    /// The home region's tables that nodes have listed to the router since it last lost its state file.
    pub(super) listed: BTreeSet<String>,
    pub(super) disturbances: Vec<Disturbance>,
    /// The number of faults that pause the process.
    pauses: u32,
    running_since: Option<rt::Instant>,
    declined_returns: u64,
    checks: Checks,
}

impl Machine {
    pub(super) fn new(number: usize, plan: &Plan) -> Machine {
        let mut random = Random::of(plan.seed, "router").fork(number as u64);
        Machine {
            number,
            region: random.index(plan.regions().len()),
            shares_links: random.chance(300),
            // Few seeds use the default probe interval, because probes dominate the cost of simulating a router.
            probe_interval: Duration::from_millis(if random.chance(100) { 100 } else { 300 }),
            detects_crashes: random.chance(500),
            state: Mutex::default(),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }

    pub(super) fn router(&self) -> Arc<SimulatedRouter> {
        self.state().router.clone().expect("the routers start with the world")
    }

    /// The settings of a new topology, with the nodes that are in service now.
    fn config(&self, world: &World) -> RouterConfig {
        let address =
            |text: String| text.parse::<Address>().expect("a node's address has a host and a port");
        let region = |at: usize| {
            let nodes = world.hosts_of(at).into_iter().map(|host| addresses_of(host.id));
            let (endpoints, admin_endpoints) =
                nodes.map(|it| (address(it.client), address(it.admin))).unzip();
            RouterRegion { name: REGIONS[at].to_owned(), endpoints, admin_endpoints }
        };
        let unbound = SocketAddr::from(([127, 0, 0, 1], 0));
        RouterConfig {
            listen: unbound,
            listen_regional: None,
            listen_admin: unbound,
            regions: world.plan.regions().map(region).collect(),
            probe_interval: self.probe_interval,
            leave_after: Duration::from_secs(1),
            leave_refused_after: self.detects_crashes.then_some(RouterConfig::LEAVE_REFUSED_AFTER),
            leave_degraded: true,
            follow_routers: true,
            request_timeout: Duration::from_secs(5),
            latency: Duration::ZERO,
            state_file: None,
            cluster_secret_file: None,
            cluster_secret: None,
            traces: None,
            log_format: LogFormat::Text,
            log_level: String::new(),
            tls: Default::default(),
        }
    }

    /// Replaces the process by one that has only the state file.
    pub(super) fn start(&self, world: &Arc<World>) {
        if self.state().router.is_some() {
            self.check_decisions(&world.journal);
            rt::kill(self.state().process);
        }
        let process = process_of(FIRST_ID + self.number as u64, self.state().starts);
        let connections = Arc::new(Connections::new(world, self.number));
        let router = SimulatedRouter::start(self.config(world), connections, process);
        let mut state = self.state();
        (state.router, state.process) = (Some(Arc::new(router)), process);
        (state.pauses, state.running_since, state.declined_returns) = (0, Some(rt::now()), 0);
        state.starts += 1;
        state.checks.record_restart();
    }

    pub(super) fn kill(&self) {
        let mut state = self.state();
        rt::kill(state.process);
        state.running_since = None;
    }

    /// The next process starts in the first region. If the traffic is elsewhere, that is a move without a handover.
    pub(super) fn lose_state(&self, journal: &Journal) {
        if self.router().inspect(|selector, _| selector.current()) != 0 {
            let number = self.number;
            journal
                .event(Event::RouterFailedOver, format_args!("router {number} forgets its region"));
        }
        let mut state = self.state();
        (state.file, state.listed, state.checks) = Default::default();
    }

    pub(super) async fn pause(&self, duration: Duration) {
        let process = self.state().process;
        self.state().pauses += 1;
        rt::pause(process);
        rt::sleep(duration).await;
        let mut state = self.state();
        if state.process == process {
            state.pauses -= 1;
            state.running_since = Some(rt::now());
            if state.pauses == 0 {
                rt::resume(process);
            }
        }
    }

    /// The router continues a request whose client has given up.
    pub(super) fn respond(
        &self,
        operation: Operation,
        request: Request,
    ) -> oneshot::Receiver<Response> {
        let router = self.router();
        let process = self.state().process;
        let (respond, response) = oneshot::channel();
        rt::spawn_in(
            process,
            async move { _ = respond.send(router.respond(operation, request).await) },
        );
        response
    }

    pub(super) fn readmit(&self, region: usize) {
        let router = self.router();
        router.readmit(REGIONS[region]);
        router.inspect(|selector, _| self.state().checks.check_decisions(selector));
    }

    /// Inspects the decisions that the router does not report. Called before each of the router's requests.
    pub(super) fn check_decisions(&self, journal: &Journal) {
        let has_declined = self.router().inspect(|selector, _| {
            let mut state = self.state();
            let declined = selector.declined_returns();
            state.checks.check_decisions(selector);
            std::mem::replace(&mut state.declined_returns, declined) < declined
        });
        if has_declined {
            let number = self.number;
            journal.event(Event::RouterFailedOver, format_args!("router {number} does not return"));
        }
    }

    pub(super) fn replay_notices(&self, journal: &Journal) {
        self.router()
            .inspect(|selector, now| self.state().checks.replay_notices(selector, now, journal));
    }

    pub(super) fn moved(&self, world: &World, step: Move) {
        let journal = &world.journal;
        let newest = world.global();
        let previous_region =
            newest.as_ref().and_then(|state| state.regions().get(REGIONS[step.from]));
        let target = previous_region.and_then(|region| region.handover.evacuated_to.as_deref());
        let is_evacuation =
            matches!(step.reason, Reason::Recorded(Status::Evacuated | Status::Recovering))
                && target == Some(REGIONS[step.to]);
        if step.reason != Reason::Preference && !is_evacuation {
            journal.count(Event::RouterFailedOver);
        }
        let number = self.number;
        let to = REGIONS[step.to];
        let reason = step.reason;
        journal.event(Event::RouterMoved, format_args!("router {number} to {to}, {reason:?}"));
        if reason == Reason::Notice {
            journal.count(Event::RouterFollowed);
        }
        self.router()
            .inspect(|selector, now| self.state().checks.moved(step, selector, now, journal));
    }

    /// Whether the router has up-to-date region records, and a token for every region to which it may return.
    pub(super) fn is_settled(&self) -> bool {
        let has_tokens = |selector: &RegionSelector, _: Duration| {
            let tokens = selector.tokens().to_string();
            REGIONS[..selector.current()].iter().all(|region| tokens.contains(region))
        };
        let has_caught_up = {
            let state = self.state();
            state.pauses == 0 && state.running_since.is_some_and(|at| at.elapsed() >= CATCH_UP_TIME)
        };
        has_caught_up && self.is_serving() && self.router().inspect(has_tokens)
    }

    pub(super) fn is_serving(&self) -> bool {
        let router = self.router();
        router.is_ready()
            && router.inspect(|selector, now| selector.hold_source_region(now).is_none())
    }
}
