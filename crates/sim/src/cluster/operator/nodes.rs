//! Replacing nodes, and losing the data of one node at a time.
//!
//! Both happen only in regions of three nodes, and only while the cluster has its full redundancy.
//! The nodes must then recover by themselves, as `docs/operations/damaged-data.md` promises.

use crate::cluster::hosts::host::Host;
use crate::cluster::hosts::volume::Disks;
use crate::cluster::operator::session::Session;
use crate::cluster::record::event::Event;
use crate::cluster::world::World;
use crate::environment::disk::erase;
use meridian_api::admin::AdminCall;
use meridian_storage::{Control, Range};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

const ACTIONS: [Event; 6] = [
    Event::LogLost,
    Event::EngineDamaged,
    Event::DiskRolledBack,
    Event::DiskEmptied,
    Event::NodeReplaced,
    Event::AllNodesReplaced,
];

pub async fn run(world: Arc<World>) {
    let mut operator = Session::new(&world, "nodes");
    while let Some(action) = operator.next_action(&ACTIONS).await {
        let _only_loss = world.redundancy.lock().await;
        operator.await_redundancy().await;
        let hosts = world.hosts_where(|host| world.plan.nodes[host.site.region] > 1);
        let Some(host) = operator.dice.pick(&hosts) else { continue };
        match action {
            Event::LogLost => lose_log(&mut operator, &host),
            Event::EngineDamaged => damage_engine(&mut operator, &host).await,
            Event::DiskRolledBack => roll_back(&mut operator, &host).await,
            Event::DiskEmptied if world.plan.auto_join => {
                world.journal.event(action, format_args!("node {}", host.id));
                host.swap_disks(Disks::empty());
            }
            Event::AllNodesReplaced => replace_all(&mut operator, host.site.region).await,
            _ => drop(replace(&mut operator, &host).await),
        }
        operator.await_redundancy().await;
        world.hosts().iter().for_each(|host| host.disk_faults.has_lost_log.store(false, Relaxed));
    }
}

/// Deletes a node's Raft log. Sometimes the next process also crashes while it deals with that.
pub fn lose_log(operator: &mut Session, host: &Host) {
    operator.world.journal.event(Event::LogLost, format_args!("node {}", host.id));
    host.crash(true);
    erase(&host.disks().log).expect("no process uses the disk");
    host.disk_faults.has_lost_log.store(true, Relaxed);
    if operator.dice.chance(300) {
        host.crash_next_start(u32::try_from(operator.dice.below(12)).unwrap_or(0));
    }
}

async fn damage_engine(operator: &mut Session, host: &Host) {
    operator.world.journal.event(Event::EngineDamaged, format_args!("node {}", host.id));
    host.crash(true);
    host.disks().engine.damage(&mut operator.dice);
    operator.await_redundancy().await;
    // Reads everything, as the scrub would in time, so that no damage stays for the next loss.
    if let Some(node) = host.node() {
        let _ = node.engine.scan(Range::all(), &mut |_, _| Control::Continue(()));
    }
}

/// Restores a node's disks from a snapshot, under the conditions in which the runbook promises
/// that this is detected: the node has been restarted since, and its region is up and has a leader.
async fn roll_back(operator: &mut Session, host: &Host) {
    let (world, snapshot) = (Arc::clone(&operator.world), host.disks().snapshot());
    world.journal.note(format_args!("a snapshot is taken of the disks of node {}", host.id));
    operator.pause(1_000, 3_000).await;
    let _calm = world.calm.write().await;
    operator.await_redundancy().await;
    host.crash(false);
    operator.await_redundancy().await;
    world.journal.event(Event::DiskRolledBack, format_args!("node {}", host.id));
    host.hold();
    host.swap_disks(snapshot);
    host.disk_faults.has_lost_log.store(true, Relaxed);
    operator.pause(2_000, 3_000).await;
    host.release();
    while host.node().is_none() {
        operator.wait(format!("node {} does not start", host.id)).await;
    }
}

/// Adds a node, removes an old one from the same region, and returns the new one.
async fn replace(operator: &mut Session, old: &Host) -> Arc<Host> {
    let world = Arc::clone(&operator.world);
    let seeds = world.hosts_of(old.site.region).iter().map(|host| host.id).collect();
    let new = world.add_host(old.site, seeds);
    world.journal.event(Event::NodeReplaced, format_args!("node {} by node {}", old.id, new.id));
    let is_peer = |host: &Host| host.site == old.site && ![old.id, new.id].contains(&host.id);
    if !world.plan.auto_join {
        operator.insist(is_peer, AdminCall::NodeAdd { node: new.id.0 }).await;
    }
    while !new.is_ready() {
        operator.wait(format!("node {}: {:?}", new.id, new.node().map(|node| node.ready()))).await;
    }
    if world.plan.enables(Event::NodeDrained) {
        world.journal.event(Event::NodeDrained, format_args!("node {}", old.id));
        operator.insist(is_peer, AdminCall::NodeDrain { node: old.id.0 }).await;
    }
    operator.insist(is_peer, AdminCall::NodeRemove { node: old.id.0, force: false }).await;
    world.retire(old);
    new
}

/// Replaces every node of a region. The first new node then loses its log, when none of the nodes
/// that it knew at first is left.
async fn replace_all(operator: &mut Session, region: usize) {
    let mut new = Vec::new();
    for old in operator.world.hosts_of(region) {
        new.push(replace(operator, &old).await);
        operator.await_redundancy().await;
    }
    operator.world.journal.event(Event::AllNodesReplaced, new[0].site);
    lose_log(operator, &new[0]);
}
