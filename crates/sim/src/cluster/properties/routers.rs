//! Connected routers converge, and return to a rebuilt region by themselves.

use crate::cluster::operator::failback::fail_back_others;
use crate::cluster::operator::session::Session;
use crate::cluster::plan::REGIONS;
use crate::cluster::record::event::Event;
use crate::cluster::router::{PROPERTY, ROUTERS};
use crate::cluster::world::World;
use meridian_control::global::operations::{Kind, Selection};
use meridian_control::global::{GlobalState, RegionStatus};
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// The timeout allows for a return to a preferred region, which waits for its nodes to start and for a handover.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Waits until the routers use one region. It runs after the faults have ended and before the operator's last
/// failbacks, which would reunite the routers anyway.
pub async fn await_convergence(world: &World) {
    let deadline = rt::now() + CONVERGENCE_TIMEOUT;
    while let Some(regions) = diverging_regions(world) {
        if rt::now() >= deadline {
            return world.journal.violation(PROPERTY, format!("the routers stay in {regions:?}"));
        }
        rt::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the routers' regions if they differ without a valid reason. Routers may differ during an evacuation, because
/// one can have missed its target, and after a rebuild, which the operator may have to report to each router.
fn diverging_regions(world: &World) -> Option<Vec<&'static str>> {
    let are_active =
        world.plan.regions().all(|region| world.status(region) == Some(RegionStatus::Active));
    let regions: Vec<_> =
        (0..ROUTERS).map(|router| REGIONS[world.routers.current(router)]).collect();
    let differ = regions.iter().any(|name| *name != regions[0]);
    (are_active && differ && !world.routers.is_awaiting_rebuild()).then_some(regions)
}

/// Waits until no router avoids a region because of its rebuild. The routers must notice its end by themselves if one
/// operation adds and fills the region. Otherwise, or if that operation fails, the operator tells them.
pub async fn await_return(operator: &mut Session, region: usize) {
    let world = Arc::clone(&operator.world);
    let name = REGIONS[region];
    let is_automatic = |global: Arc<GlobalState>| {
        let operation = global.operation(name, Kind::Add);
        operation.is_some_and(|it| it.is_running() || it.is_completed())
            && global.last_addition(name).is_some_and(|it| it.tables != Selection::None)
            && world.status(region) == Some(RegionStatus::Active)
    };
    while world.global().is_some_and(is_automatic) {
        if !world.routers.is_awaiting_rebuild() {
            return world.journal.count(Event::RebuildNoticed);
        }
        // The backfill of another table may need the other regions.
        fail_back_others(operator, region).await;
        operator.wait("a router does not return to the rebuilt region").await;
    }
    world.routers.readmit(region);
}
