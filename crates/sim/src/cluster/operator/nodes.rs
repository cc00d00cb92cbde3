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
use meridian_admin::backend::AdminCall;
use meridian_control::NodeState;
use meridian_runtime as rt;
use meridian_storage::{Control, Range};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// How long a node must run after the snapshot for a rollback to be detected, as documented, plus time for the report
/// to arrive.
pub const ROLLBACK_MIN: Duration = Duration::from_millis(5_500);
const BALANCING_TIME: Duration = Duration::from_secs(5);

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
        let _redundancy_guard = world.redundancy.lock().await;
        operator.await_redundancy().await;
        let hosts = world.hosts_where(|host| world.plan.nodes[host.site.region] > 1);
        let Some(host) = operator.random.pick(&hosts) else { continue };
        match action {
            Event::LogLost => lose_log(&mut operator, &host),
            Event::EngineDamaged => damage_engine(&mut operator, &host).await,
            Event::DiskRolledBack => roll_back(&mut operator, &host).await,
            Event::DiskEmptied if world.plan.auto_join => {
                world.journal.event(action, format_args!("node {}", host.id));
                ensure_running_seed(&world, &host);
                host.swap_disks(Disks::empty());
            }
            Event::AllNodesReplaced => replace_all(&mut operator, host.site.region).await,
            _ => drop(replace(&mut operator, &host).await),
        }
        operator.await_redundancy().await;
        world.hosts().iter().for_each(|host| host.disk_faults.has_lost_log.store(false, Relaxed));
    }
}

/// An empty node finds its cluster only through its seeds, so `docs/operations/lost-node.md` requires a running seed.
fn ensure_running_seed(world: &World, host: &Host) {
    let others = world.hosts_where(|other| other.id != host.id);
    let mut seeds = host.seeds();
    if !others.iter().any(|other| seeds.contains(&other.id)) {
        seeds.extend(others.iter().filter(|other| other.site == host.site).map(|other| other.id));
    }
}

/// Deletes a node's Raft log. Sometimes the next process also crashes during the recovery.
pub fn lose_log(operator: &mut Session, host: &Host) {
    operator.world.journal.event(Event::LogLost, format_args!("node {}", host.id));
    host.crash(true);
    erase(&host.disks().log).expect("no process uses the disk");
    host.disk_faults.has_lost_log.store(true, Relaxed);
    if operator.random.chance(300) {
        host.crash_next_start(u32::try_from(operator.random.below(12)).unwrap_or(0));
    }
}

async fn damage_engine(operator: &mut Session, host: &Host) {
    operator.world.journal.event(Event::EngineDamaged, format_args!("node {}", host.id));
    host.crash(true);
    host.disks().engine.damage(&mut operator.random);
    operator.await_redundancy().await;
    // Read all data, as the scrub eventually would, so that no undetected damage remains at the next data loss.
    if let Some(node) = host.node() {
        let _ = node.context.engine.scan(Range::all(), &mut |_, _| Control::Continue(()));
    }
}

/// Restores a node's disks from a snapshot, under the conditions in which the runbook promises
/// that this is detected: its region is up, and the node has since been restarted or has run for a while.
async fn roll_back(operator: &mut Session, host: &Host) {
    let world = Arc::clone(&operator.world);
    let snapshot = host.disks().snapshot();
    world.journal.note(format_args!("a snapshot is taken of the disks of node {}", host.id));
    operator.pause(0, 3_000).await;
    let _no_faults = world.fault_lock.write().await;
    operator.await_redundancy().await;
    if operator.random.chance(300) {
        host.crash(false);
        operator.await_redundancy().await;
    } else {
        rt::sleep(ROLLBACK_MIN).await;
    }
    world.journal.event(Event::DiskRolledBack, format_args!("node {}", host.id));
    host.prevent_restart();
    host.swap_disks(snapshot);
    host.disk_faults.has_lost_log.store(true, Relaxed);
    // New leaders do not know what the node has acknowledged.
    for peer in world.hosts_of(host.site.region) {
        peer.call(|node| async move { node.hand_over().await });
    }
    operator.pause(0, 3_000).await;
    if operator.random.chance(400) {
        host.crash_next_start(u32::try_from(operator.random.below(8)).unwrap_or(0));
    }
    let quarantines = world.journal.counts().remove(&Event::LogQuarantined);
    host.allow_restart();
    let node = loop {
        match host.node() {
            Some(node) => break node,
            None => operator.wait(format!("node {} does not start", host.id)).await,
        }
    };
    let is_quarantined = world.journal.counts().remove(&Event::LogQuarantined) > quarantines;
    if !is_quarantined && node.context.identity_file.log_loss_id().is_none() {
        let detail = format!("node {} runs on a disk that was rolled back", host.id);
        world.journal.violation("loss-reported", detail);
    }
}

/// Adds a node, removes an old one from the same region, and returns the new one.
async fn replace(operator: &mut Session, old: &Host) -> Arc<Host> {
    let world = Arc::clone(&operator.world);
    let new = loop {
        if let Some(new) = add(operator, old).await {
            break new;
        }
    };
    await_balancing(operator, &new).await;
    let is_peer = |host: &Host| host.site == old.site && ![old.id, new.id].contains(&host.id);
    if world.plan.enables(Event::NodeDrained) {
        world.journal.event(Event::NodeDrained, format_args!("node {}", old.id));
        operator.retry_until_ok(is_peer, AdminCall::NodeDrain { node: old.id.0 }).await;
    }
    operator.retry_until_ok(is_peer, AdminCall::NodeRemove { node: old.id.0, force: false }).await;
    world.retire(old);
    new
}

/// Gives the planner time to move a replica of a strong table to a new node, before any node has to leave.
async fn await_balancing(operator: &Session, new: &Host) {
    let world = &operator.world;
    let deadline = rt::now() + BALANCING_TIME;
    while world.placement.is_strong.load(Relaxed)
        && world.is_fault_phase.load(Relaxed)
        && rt::now() < deadline
    {
        let has_voter = world.region_state(new.site.region).is_some_and(|state| {
            let mut records = state.partitions().values();
            records.any(|it| state.is_strong(it.id) && it.replicas.voters.contains(&new.id))
        });
        if has_voter {
            return world.journal.count(Event::StrongReplicaBalanced);
        }
        operator.wait(format!("node {} has no strong replica", new.id)).await;
    }
}

/// Adds a node beside another. Returns none if its addition was cancelled, which removes it.
async fn add(operator: &mut Session, old: &Host) -> Option<Arc<Host>> {
    let world = Arc::clone(&operator.world);
    let seeds = world.hosts_of(old.site.region).iter().map(|host| host.id).collect();
    let new = world.add_host(old.site, seeds);
    world.journal.event(Event::NodeReplaced, format_args!("node {} by node {}", old.id, new.id));
    let is_peer = |host: &Host| host.site == old.site && ![old.id, new.id].contains(&host.id);
    let state = || state_of(&world, &new);
    let mut is_added = world.plan.auto_join;
    while !is_addition_cancelled(&world, &new) {
        if !is_added {
            match operator.call(is_peer, AdminCall::NodeAdd { node: new.id.0 }).await {
                Ok(_) => is_added = true,
                Err(reason) => operator.wait(reason).await,
            }
        } else if new.is_ready() && state() == Some(NodeState::Active) {
            // A node that is still joining can be ready, but its addition can be cancelled.
            return Some(new);
        } else {
            let readiness = new.node().map(|node| node.ready());
            operator.wait(format!("node {} is {:?}: {readiness:?}", new.id, state())).await;
        }
    }
    world.retire(&new);
    None
}

fn state_of(world: &World, host: &Host) -> Option<NodeState> {
    Some(world.region_state(host.site.region)?.nodes().get(&host.id)?.state)
}

/// Whether a cancellation has removed a node that was joining. Its id cannot be used again.
pub fn is_addition_cancelled(world: &World, host: &Host) -> bool {
    world.was_cancellation_requested(&format!("add-node/{}", host.id))
        && (state_of(world, host).is_some_and(NodeState::is_removed)
            || world.global().is_some_and(|global| global.was_node_removed(host.id, None)))
}

/// Waits until a node has joined. If its addition is cancelled instead, adds another node in its place.
pub async fn replace_if_cancelled(operator: &mut Session, host: &Host) {
    let world = Arc::clone(&operator.world);
    while state_of(&world, host) == Some(NodeState::Joining) {
        operator.wait(format!("node {} is joining", host.id)).await;
    }
    if is_addition_cancelled(&world, host) {
        world.retire(host);
        while add(operator, host).await.is_none() {}
    }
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
