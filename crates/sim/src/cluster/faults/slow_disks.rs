//! Disks that stay slow or hang for long enough to evict their nodes or degrade their region.
//!
//! A verdict outlasts its cause by at least 30 s, so the final checks of a run also cover healthy nodes that are still
//! evicted.

use crate::cluster::hosts::host::Host;
use crate::cluster::record::event::Event;
use crate::cluster::world::World;
use crate::random::Random;
use meridian_runtime as rt;
use std::sync::Arc;

/// Injects a fault, and returns when it has ended.
pub async fn inject(world: &World, fault: Event, host: &Arc<Host>, random: &mut Random) {
    let hosts = match fault {
        Event::RegionSlowDisks => world.hosts_of(host.site.region),
        _ => vec![Arc::clone(host)],
    };
    let duration = random.millis(1_000, 8_000);
    let delay = if random.chance(500) { duration } else { random.millis(150, 1_500) };
    let description =
        format!("node {} of {}, {delay:?} per sync for {duration:?}", host.id, host.site);
    world.journal.event(fault, description);
    // The disks of a region slow down one after the other, so that its nodes disagree for a while.
    let end = rt::now() + duration;
    for host in hosts {
        host.disk_faults.slow_down(delay, end);
        rt::sleep(random.millis(0, 300)).await;
    }
    rt::sleep_until(end).await;
}
