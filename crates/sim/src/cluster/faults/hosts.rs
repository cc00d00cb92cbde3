//! Faults of a host: its process, disks and clock.

use crate::cluster::hosts::host::Host;
use crate::cluster::plan::{CLOCK_OFFSET_MS_MAX, WRONG_CLOCK_MS_MAX};
use crate::cluster::record::event::Event;
use crate::cluster::router::announce_shutdown;
use crate::cluster::world::World;
use crate::random::Random;
use meridian_runtime as rt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// How long a node may still report a full disk after the fault has ended. The node may have been paused meanwhile.
const DISK_FULL_GRACE: Duration = Duration::from_secs(7);

/// Injects a fault, and returns when it has ended.
pub async fn inject(world: &Arc<World>, fault: Event, host: &Arc<Host>, random: &mut Random) {
    let duration = random.millis(100, 6_000);
    world.journal.event(fault, format_args!("node {} of {}, {duration:?}", host.id, host.site));
    match fault {
        Event::Kill => keep_down(&[Arc::clone(host)], false, duration).await,
        Event::PowerLoss => keep_down(&[Arc::clone(host)], true, duration).await,
        Event::RegionPowerLoss => {
            keep_down(&world.hosts_of(host.site.region), true, duration).await
        }
        Event::CrashAtDiskOperation => {
            host.allow_failure();
            host.lifeline().inspect(|lifeline| lifeline.crash_after(operations(random, 60)));
            cancel_crash_after(host, duration).await;
        }
        Event::CrashDuringStart => {
            host.crash_next_start(operations(random, 30));
            host.crash(random.chance(500));
            cancel_crash_after(host, duration + Duration::from_secs(1)).await;
        }
        Event::GracefulRestart => {
            announce_shutdown(world, host).await;
            host.terminate();
            let Some(lifeline) = host.lifeline() else { return };
            while host.node().is_some() && !lifeline.is_dead() {
                rt::sleep(Duration::from_millis(100)).await;
            }
        }
        Event::Pause => {
            host.set_paused(true);
            rt::sleep(duration).await;
            host.set_paused(false);
        }
        Event::SyncFailure => {
            let disks = host.disks();
            let lifeline = host.lifeline();
            host.allow_failure();
            let disk = if random.chance(500) { disks.log } else { disks.engine.disk };
            disk.fail_syncs_after(random.below(6));
            rt::sleep(duration).await;
            // Otherwise an engine that has not synced since the injection would fail after the fault phase.
            lifeline.inspect(|lifeline| lifeline.die());
        }
        Event::DiskShort => {
            host.disk_faults.short.fetch_add(1, Relaxed);
            rt::sleep(duration).await;
            host.disk_faults.short.fetch_sub(1, Relaxed);
        }
        Event::DiskFull => {
            let disks = host.disks();
            let full = &host.disk_faults.full;
            world.journal.allow_failure_for(host.id.0, duration + DISK_FULL_GRACE);
            full.fetch_add(1, Relaxed);
            disks.set_full(true);
            rt::sleep(duration).await;
            full.fetch_sub(1, Relaxed);
            disks.set_full(false);
        }
        Event::ClockStep => host.clock.set_offset_ms(random.around_zero(CLOCK_OFFSET_MS_MAX)),
        Event::WrongClock => {
            host.clock.set_offset_ms(random.around_zero(WRONG_CLOCK_MS_MAX));
            rt::sleep(duration).await;
            host.clock.set_offset_ms(random.around_zero(CLOCK_OFFSET_MS_MAX));
        }
        Event::LogPurge => purge_logs(world, host),
        _ => drop(host.call(|node| async move { node.hand_over().await })),
    }
}

fn operations(random: &mut Random, bound: u64) -> u32 {
    u32::try_from(random.below(bound)).unwrap_or(0)
}

async fn cancel_crash_after(host: &Host, after: Duration) {
    rt::sleep(after).await;
    host.lifeline().inspect(|lifeline| lifeline.cancel_crash());
}

/// Crashes hosts and keeps them from restarting for a while.
async fn keep_down(hosts: &[Arc<Host>], is_power_loss: bool, duration: Duration) {
    for host in hosts {
        host.prevent_restart();
        host.crash(is_power_loss);
    }
    rt::sleep(duration).await;
    hosts.iter().for_each(|host| host.allow_restart());
}

/// Purges the Raft logs in a host's region, as the limit on their size does. Members that lag then
/// need snapshots.
fn purge_logs(world: &World, host: &Host) {
    for host in world.hosts_of(host.site.region) {
        host.call(|node| async move {
            for group in node.context.hosting.groups() {
                if let Some(applied) = group.applied() {
                    // The call fails if the replica closes meanwhile.
                    let _ = group.purge_log(applied).await;
                }
            }
        });
    }
}
