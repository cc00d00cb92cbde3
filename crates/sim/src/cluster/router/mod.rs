//! A group of production routers, each a simulated process. Only their connections are simulated.
//!
//! `process` starts one router, `network` carries its requests to the `ports` of the nodes, and `properties` checks its
//! decisions. `responses` decodes what clients get.

mod network;
mod ports;
mod process;
mod properties;
mod responses;

pub use network::{Disturbance, Effect};
pub use ports::{addresses_of, announce_shutdown};
pub use properties::PROPERTY;

use crate::cluster::plan::{Plan, REGIONS};
use crate::cluster::world::World;
use meridian_router::simulation::Request;
use meridian_routing::region_selector::RegionSelector;
use meridian_runtime as rt;
use meridian_wire::{ApiError, Operation};
use ports::Ports;
use process::Machine;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// The number of routers. They all have the same region order.
pub const ROUTERS: usize = 2;

/// Interval between the replays of stale notices.
const REPLAY_INTERVAL: Duration = Duration::from_millis(500);

pub struct Routers {
    machines: [Machine; ROUTERS],
    ports: Ports,
}

/// A router's response to a client.
pub struct RoutedResponse {
    pub result: Result<Value, ApiError>,
    /// The region whose node responded.
    pub region: Option<usize>,
}

/// The faults that affect a request once the router has chosen its first node.
#[derive(Clone, Copy, Default)]
pub struct RequestFaults {
    pub delay: Option<Duration>,
    pub kill_after: Option<Duration>,
}

impl Routers {
    pub fn new(plan: &Plan) -> Routers {
        let machines = std::array::from_fn(|number| Machine::new(number, plan));
        Routers { machines, ports: Ports::default() }
    }

    /// Starts the routers of a world whose hosts exist.
    pub fn start(world: &Arc<World>) {
        world.routers.machines.iter().for_each(|machine| machine.start(world));
        let world = Arc::clone(world);
        rt::spawn(async move {
            loop {
                rt::sleep(REPLAY_INTERVAL).await;
                world.routers.machines.iter().for_each(|it| it.replay_notices(&world.journal));
            }
        });
    }

    /// Sends a request to a router. There is no response if its process ends first.
    pub async fn send(
        &self,
        router: usize,
        operation: Operation,
        body: &Value,
        request_faults: RequestFaults,
    ) -> Option<RoutedResponse> {
        let mut request = Request::new(body.to_string().into());
        self.ports.attach_faults(&mut request, request_faults);
        let response = self.machines[router].respond(operation, request).await.ok()?;
        Some(responses::decode(&response))
    }

    fn inspect<T>(&self, router: usize, read: impl FnOnce(&RegionSelector) -> T) -> T {
        self.machines[router].router().inspect(|selector, _| read(selector))
    }

    fn any(&self, holds: impl Fn(&RegionSelector) -> bool) -> bool {
        (0..ROUTERS).any(|router| self.inspect(router, &holds))
    }

    /// The region that all routers use, if they also agree on their tokens and on the regions that they have abandoned.
    /// If the tokens differ, one router has declined to return to a region to which another router is about to return.
    pub fn common_region(&self) -> Option<usize> {
        let view = |selector: &RegionSelector| {
            let abandoned = selector.abandoned_regions().into_iter().map(|it| it.region);
            (selector.current(), selector.tokens(), abandoned.collect::<Vec<_>>())
        };
        let views: Vec<_> = (0..ROUTERS).map(|router| self.inspect(router, view)).collect();
        let are_settled = self.machines.iter().all(Machine::is_settled);
        (are_settled && views.iter().all(|view| *view == views[0])).then(|| views[0].0)
    }

    /// The region that takes a router's traffic.
    pub fn current(&self, router: usize) -> usize {
        self.inspect(router, RegionSelector::current)
    }

    /// Disturbs the links of a router for a while.
    pub async fn disturb(&self, router: usize, disturbance: Disturbance, duration: Duration) {
        let machine = &self.machines[router];
        machine.state().disturbances.push(disturbance);
        rt::sleep(duration).await;
        let disturbances = &mut machine.state().disturbances;
        let index = disturbances.iter().position(|it| *it == disturbance);
        disturbances.remove(index.expect("only its own fault ends a disturbance"));
    }

    pub async fn pause(&self, router: usize, duration: Duration) {
        self.machines[router].pause(duration).await;
    }

    /// Ends a router's process until [`Routers::restart`].
    pub fn kill(&self, router: usize) {
        self.machines[router].kill();
    }

    /// What a load balancer's health check finds while the router runs.
    pub fn is_ready(&self, router: usize) -> bool {
        self.machines[router].router().is_ready()
    }

    /// Kills a router and starts another process, with or without its state file.
    pub fn restart(&self, world: &Arc<World>, router: usize, keeps_state: bool) {
        if !keeps_state {
            self.machines[router].lose_state(&world.journal);
        }
        self.machines[router].start(world);
    }

    /// Whether a node of the home region has listed a table to a router since the router last lost its state.
    pub fn knows_table(&self, router: usize, table: &str) -> bool {
        self.machines[router].state().listed.contains(table)
    }

    /// Whether some router waits for the end of a region's rebuild.
    pub fn is_awaiting_rebuild(&self) -> bool {
        self.any(|selector| selector.abandoned_regions().iter().any(|it| it.rebuilt))
    }

    /// Whether every router can forward requests.
    pub fn are_serving(&self) -> bool {
        self.machines.iter().all(Machine::is_serving)
    }

    /// Whether some router sends a region no traffic until its failback.
    pub fn has_abandoned(&self, region: usize) -> bool {
        self.any(|selector| {
            selector.abandoned_regions().iter().any(|it| it.region == REGIONS[region])
        })
    }

    /// Lets the traffic return to a region, as `meridian admin` does after a failback or rebuild.
    pub fn readmit(&self, region: usize) {
        self.machines.iter().for_each(|machine| machine.readmit(region));
    }
}
