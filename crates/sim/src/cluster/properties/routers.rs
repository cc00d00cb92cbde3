//! Connected routers converge, and return to a rebuilt region by themselves.

use crate::cluster::operator::failback::return_others;
use crate::cluster::operator::session::Session;
use crate::cluster::plan::REGIONS;
use crate::cluster::record::event::Event;
use crate::cluster::router::{PROPERTY, ROUTERS};
use crate::cluster::world::World;
use meridian_control::feature_level::Feature;
use meridian_control::global::RegionStatus;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// It allows for a return to a preferred region, which waits for its nodes to start and for a handover.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Waits until the routers use one region. It runs after the faults have ended and before the operator's last
/// failbacks, which would reunite the routers anyway.
pub async fn await_convergence(world: &World) {
    let deadline = rt::now() + CONVERGENCE_TIMEOUT;
    while let Some(regions) = split(world) {
        if rt::now() >= deadline {
            return world.journal.violation(PROPERTY, format!("the routers stay in {regions:?}"));
        }
        rt::sleep(POLL_INTERVAL).await;
    }
}

/// The routers' regions, if they differ although they must not. They may during an evacuation, whose target a router
/// can have missed, and after a rebuild, which the operator may have to end at each router.
fn split(world: &World) -> Option<Vec<&'static str>> {
    let are_active = world.plan.regions().all(|at| world.status(at) == Some(RegionStatus::Active));
    let regions: Vec<_> =
        (0..ROUTERS).map(|router| REGIONS[world.routers.current(router)]).collect();
    let differ = regions.iter().any(|name| *name != regions[0]);
    (are_active && differ && !world.routers.await_rebuild()).then_some(regions)
}

/// Waits until no router keeps away from a region because of its rebuild. A cluster that does not record the rebuild,
/// or had no table to fill, needs the operator for that.
pub async fn await_return(operator: &mut Session, region: usize) {
    let world = Arc::clone(&operator.world);
    if !world.plan.feature_level.allows(Feature::Fencing)
        || world.plan.global_tables().next().is_none()
    {
        return world.routers.readmit(region);
    }
    while world.routers.await_rebuild() {
        // The backfill of another table may need them.
        return_others(operator, region).await;
        operator.wait("a router does not return to the rebuilt region").await;
    }
    world.journal.count(Event::RebuildNoticed);
}
