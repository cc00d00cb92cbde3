//! Faults of a host: its process, disks and clock.

use crate::cluster::hosts::host::Host;
use crate::cluster::plan::{CLOCK_OFFSET_MS_MAX, WRONG_CLOCK_MS_MAX};
use crate::cluster::record::event::Event;
use crate::cluster::router::announce_shutdown;
use crate::cluster::world::World;
use crate::random::Dice;
use meridian_runtime as rt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// For how long after its disk was full a node may still report that. It may have been paused meanwhile.
const DISK_FULL_GRACE: Duration = Duration::from_secs(7);

/// Injects a fault, and returns when it has ended.
pub async fn inject(world: &Arc<World>, fault: Event, host: &Arc<Host>, dice: &mut Dice) {
    let duration = dice.millis(100, 6_000);
    world.journal.event(fault, format_args!("node {} of {}, {duration:?}", host.id, host.site));
    match fault {
        Event::Kill => keep_down(&[Arc::clone(host)], false, duration).await,
        Event::PowerLoss => keep_down(&[Arc::clone(host)], true, duration).await,
        Event::RegionPowerLoss => {
            keep_down(&world.hosts_of(host.site.region), true, duration).await
        }
        Event::CrashAtDiskOperation => {
            host.excuse();
            host.life().inspect(|life| life.light_fuse(operations(dice, 60)));
            end_fuse(host, duration).await;
        }
        Event::CrashDuringStart => {
            host.crash_next_start(operations(dice, 30));
            host.crash(dice.chance(500));
            end_fuse(host, duration + Duration::from_secs(1)).await;
        }
        Event::GracefulRestart => {
            announce_shutdown(world, host).await;
            host.terminate();
            let Some(life) = host.life() else { return };
            while host.node().is_some() && !life.is_dead() {
                rt::sleep(Duration::from_millis(100)).await;
            }
        }
        Event::Pause => {
            host.set_paused(true);
            rt::sleep(duration).await;
            host.set_paused(false);
        }
        Event::SyncFailure => {
            let (disks, life) = (host.disks(), host.life());
            host.excuse();
            let disk = if dice.chance(500) { disks.log } else { disks.engine.disk };
            disk.fail_syncs_after(dice.below(6));
            rt::sleep(duration).await;
            // An engine that has not synced since would otherwise fail after the last fault.
            life.inspect(|life| life.die());
        }
        Event::DiskShort => {
            host.disk_faults.short.fetch_add(1, Relaxed);
            rt::sleep(duration).await;
            host.disk_faults.short.fetch_sub(1, Relaxed);
        }
        Event::DiskFull => {
            let (disks, full) = (host.disks(), &host.disk_faults.full);
            world.journal.excuse_for(host.id.0, duration + DISK_FULL_GRACE);
            full.fetch_add(1, Relaxed);
            disks.set_full(true);
            rt::sleep(duration).await;
            full.fetch_sub(1, Relaxed);
            disks.set_full(false);
        }
        Event::ClockStep => host.clock.jump(dice.around_zero(CLOCK_OFFSET_MS_MAX)),
        Event::WrongClock => {
            host.clock.jump(dice.around_zero(WRONG_CLOCK_MS_MAX));
            rt::sleep(duration).await;
            host.clock.jump(dice.around_zero(CLOCK_OFFSET_MS_MAX));
        }
        Event::LogPurge => purge_logs(world, host),
        _ => drop(host.call(|node| async move { node.hand_over().await })),
    }
}

fn operations(dice: &mut Dice, bound: u64) -> u32 {
    u32::try_from(dice.below(bound)).unwrap_or(0)
}

async fn end_fuse(host: &Host, after: Duration) {
    rt::sleep(after).await;
    host.life().inspect(|life| life.put_out());
}

/// Crashes hosts and keeps them from restarting for a while.
async fn keep_down(hosts: &[Arc<Host>], is_power_loss: bool, duration: Duration) {
    for host in hosts {
        host.hold();
        host.crash(is_power_loss);
    }
    rt::sleep(duration).await;
    hosts.iter().for_each(|host| host.release());
}

/// Purges the Raft logs in a host's region, as the limit on their size does. Members that lag then
/// need snapshots.
fn purge_logs(world: &World, host: &Host) {
    for host in world.hosts_of(host.site.region) {
        host.call(|node| async move {
            for group in node.hosting.groups() {
                if let Some(applied) = group.applied() {
                    // A replica that closes meanwhile refuses.
                    let _ = group.release(applied).await;
                }
            }
        });
    }
}
