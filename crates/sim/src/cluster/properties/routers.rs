//! Connected routers converge.

use crate::cluster::plan::REGIONS;
use crate::cluster::router::{PROPERTY, ROUTERS};
use crate::cluster::world::World;
use meridian_control::global::RegionStatus;
use meridian_runtime as rt;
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
/// can have missed, and after a rebuild, which the operator ends at each router.
fn split(world: &World) -> Option<Vec<&'static str>> {
    let are_active = world.plan.regions().all(|at| world.status(at) == Some(RegionStatus::Active));
    let regions: Vec<_> =
        (0..ROUTERS).map(|router| REGIONS[world.routers.current(router)]).collect();
    let differ = regions.iter().any(|name| *name != regions[0]);
    (are_active && differ && !world.routers.await_rebuild()).then_some(regions)
}
