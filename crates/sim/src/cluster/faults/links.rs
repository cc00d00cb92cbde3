//! Network faults.

use crate::cluster::hosts::host::Host;
use crate::cluster::hosts::pipe::Link;
use crate::cluster::plan::REGIONS;
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Route};
use crate::cluster::workload::global::wake;
use crate::cluster::workload::tables::COLD;
use crate::cluster::world::World;
use crate::random::Random;
use meridian_runtime as rt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The links between the hosts in service for which `is_chosen(from, to)` holds.
fn links(world: &World, mut is_chosen: impl FnMut(&Host, &Host) -> bool) -> Vec<Arc<Link>> {
    let hosts = world.hosts();
    let pairs = hosts.iter().flat_map(|from| hosts.iter().map(move |to| (from, to)));
    let chosen = pairs.filter(|(from, to)| from.id != to.id && is_chosen(from, to));
    chosen.map(|(from, to)| world.network.link(from.id, to.id)).collect()
}

/// Links that are cut until this is dropped.
pub struct Partition(Vec<Arc<Link>>);

impl Partition {
    pub fn new(world: &World, is_cut: impl FnMut(&Host, &Host) -> bool) -> Partition {
        let links = links(world, is_cut);
        links.iter().for_each(|link| link.cut());
        Partition(links)
    }
}

impl Drop for Partition {
    fn drop(&mut self) {
        self.0.iter().for_each(|link| link.repair());
    }
}

/// Cuts the links between two regions. The caller keeps the partition for `duration`.
pub fn separate_regions(world: &World, [one, other]: [usize; 2], duration: Duration) -> Partition {
    let description = format_args!("{} and {} for {duration:?}", REGIONS[one], REGIONS[other]);
    world.journal.event(Event::RegionsSeparated, description);
    Partition::new(world, |from, to| {
        [(one, other), (other, one)].contains(&(from.site.region, to.site.region))
    })
}

/// Injects a fault around a host, and returns when it has ended.
pub async fn inject(world: &Arc<World>, fault: Event, host: &Host, random: &mut Random) {
    let id = host.id;
    let region = host.site.region;
    let duration = random.millis(200, 8_000);
    let report = |what: String| world.journal.event(fault, format_args!("{what} for {duration:?}"));
    let touches = |from: &Host, to: &Host| from.id == id || to.id == id;
    let _partition = match fault {
        Event::NodeIsolated => {
            report(format!("node {id}"));
            // The other members then wake a partition while the replica on this host still considers it asleep.
            let mut client = Client::new(world, Route::Region(region));
            rt::spawn(async move {
                rt::sleep(duration / 2).await;
                if client.world.is_fault_phase.load(Relaxed) && client.world.plan.has_table(COLD) {
                    wake(&mut client).await;
                }
            });
            Partition::new(world, touches)
        }
        Event::OneWayPartition => {
            let is_outbound = random.chance(500);
            report(format!("{} node {id}", if is_outbound { "from" } else { "to" }));
            Partition::new(world, |from, to| id == if is_outbound { from.id } else { to.id })
        }
        Event::PartialPartition => {
            let mut others = world.hosts_where(|other| other.id != id);
            others.retain(|_| random.chance(500));
            let others: Vec<_> = others.iter().map(|other| other.id.0).collect();
            report(format!("between node {id} and {others:?}"));
            Partition::new(world, |from, to| {
                touches(from, to) && (others.contains(&from.id.0) || others.contains(&to.id.0))
            })
        }
        Event::RegionsSeparated => {
            let other = (region + 1) % world.plan.all_regions().len();
            separate_regions(world, [region, other], duration)
        }
        Event::Delay => {
            let ms = random.between(20, 700);
            report(format!("up to {ms} ms on the links of node {id}"));
            let slow = links(world, touches);
            slow.iter().for_each(|link| _ = link.jitter_ms.fetch_add(ms, Relaxed));
            rt::sleep(duration).await;
            return slow.iter().for_each(|link| _ = link.jitter_ms.fetch_sub(ms, Relaxed));
        }
        _ => {
            world.journal.event(fault, format_args!("node {id}"));
            return links(world, touches).iter().for_each(|link| link.reset());
        }
    };
    rt::sleep(duration).await;
}
