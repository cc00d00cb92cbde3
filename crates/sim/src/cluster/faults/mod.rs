//! Faults that end by themselves. They start when the script says so and may overlap, also with
//! operator actions. Faults that destroy data need an operator, and are in `operator`.

mod deposed_leader;
mod hosts;
mod links;
mod routers;
mod slow_disks;
pub mod targeted;

use crate::cluster::record::event::{Event, Kind};
use crate::cluster::world::World;
use crate::environment::disk;
use crate::random::Random;
use futures_util::future::join_all;
use meridian_runtime as rt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use targeted::TargetedFaults;

pub use hosts::inject as inject_at_host;
pub use links::{Partition, separate_regions};

/// Starts the faults of the present stage, and returns when the last one has ended.
pub async fn run(world: &Arc<World>, targeted: &TargetedFaults) {
    let one_wrong_clock = Arc::new(tokio::sync::Mutex::new(()));
    let mut started = Vec::new();
    disk::set_stalls(world.plan.has_sync_stalls);
    let is_fault = |event: Event| matches!(event.kind(), Kind::Fault | Kind::Targeted);
    while let Some(step) = world.agenda.next(is_fault).await {
        world.journal.begin_step(&step);
        let world = Arc::clone(world);
        let targeted = targeted.clone();
        let one_wrong_clock = Arc::clone(&one_wrong_clock);
        started.push(rt::spawn(async move {
            let fault = step.event;
            let random = &mut step.random();
            match fault.kind() {
                Kind::Targeted => targeted.inject(&world, fault, random).await,
                _ => inject(&world, fault, &one_wrong_clock, random).await,
            }
        }));
    }
    join_all(started).await;
    disk::set_stalls(false);
}

async fn inject(
    world: &Arc<World>,
    fault: Event,
    one_wrong_clock: &tokio::sync::Mutex<()>,
    random: &mut Random,
) {
    let Ok(_fault_guard) = world.fault_lock.try_read() else { return };
    let Some(host) = random.pick(&world.hosts()) else { return };
    match fault {
        Event::NodeIsolated
        | Event::OneWayPartition
        | Event::PartialPartition
        | Event::RegionsSeparated
        | Event::Delay
        | Event::ConnectionsReset => links::inject(world, fault, &host, random).await,
        Event::LeaderIsolated => deposed_leader::inject(world, random).await,
        Event::SlowDisk | Event::RegionSlowDisks => {
            slow_disks::inject(world, fault, &host, random).await
        }
        Event::RouterCutOff
        | Event::RouterPaused
        | Event::RouterRestarted
        | Event::RouterStateLost => routers::inject(world, fault, random).await,
        Event::StoreFailing | Event::StoreSlow => disturb_store(world, fault, random).await,
        // The nodes follow the majority of clocks, so only a minority may be wrong.
        Event::WrongClock => {
            let Ok(_only) = one_wrong_clock.try_lock() else { return };
            if world.plan.nodes.get(host.site.region).is_some_and(|count| *count > 1) {
                hosts::inject(world, fault, &host, random).await;
            }
        }
        _ => hosts::inject(world, fault, &host, random).await,
    }
}

async fn disturb_store(world: &World, fault: Event, random: &mut Random) {
    let is_vault = (world.plan.enables(Event::BackupPlan)
        || world.plan.enables(Event::OnDemandBackup))
        && random.chance(400);
    let store = if is_vault { &world.vault } else { &world.store };
    let faults = if fault == Event::StoreSlow { &store.slowdowns } else { &store.outages };
    let duration = random.millis(1_000, 10_000);
    world.journal.event(fault, format_args!("for {duration:?}"));
    faults.fetch_add(1, Relaxed);
    rt::sleep(duration).await;
    faults.fetch_sub(1, Relaxed);
}
