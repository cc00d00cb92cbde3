//! Destroys a region's data and rebuilds the region from the others, as in
//! `docs/operations/new-region.md`.
//!
//! It also checks the property `loss-reported`: a region that has lost the logs of a majority of its
//! nodes is beyond the fault tolerance, and must say so instead of serving incomplete data. Neither may a region vote in a strong
//! table after all its disks were rolled back.

use crate::cluster::hosts::host::Host;
use crate::cluster::operator::failback::{fail_back_all, fail_back_others};
use crate::cluster::operator::nodes::{
    ROLLBACK_MIN, is_addition_cancelled, lose_log, replace_if_cancelled,
};
use crate::cluster::operator::session::{Session, decode};
use crate::cluster::plan::{REGIONS, Site};
use crate::cluster::properties::{health, routers};
use crate::cluster::record::event::Event;
use crate::cluster::record::strong_steps;
use crate::cluster::workload::client::{Client, Route};
use crate::cluster::workload::tables::ITEMS;
use crate::cluster::world::World;
use meridian_admin::backend::{AdminCall, AdminError};
use meridian_admin::types::{Fill, RegionAdded, ReplicaState};
use meridian_base::NodeId;
use meridian_control::global::RegionStatus;
use meridian_control::global::operations::Selection;
use meridian_runtime as rt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const FAILBACK_TIMEOUT: Duration = Duration::from_secs(5);

pub async fn destroy_and_rebuild(operator: &mut Session, region: usize) {
    let world = Arc::clone(&operator.world);
    let _redundancy_guard = world.redundancy.lock().await;
    await_all_active(operator).await;
    if !may_destroy(&world, region) {
        return;
    }
    let old = world.hosts_of(region);
    give_up(&world, old[0].site);
    let stays_strong = world.plan.strong.is_some_and(|plan| !plan.changes_mode);
    if stays_strong && world.plan.enables(Event::RegionRolledBack) {
        roll_back(operator, &old).await;
    } else if old.len() > 1 && world.plan.enables(Event::MajorityOfLogsLost) {
        lose_majority(operator, &old[1..]).await;
    }
    replace_region(operator, region).await;
}

/// Whether a region of a fully redundant cluster is within the fault tolerance.
pub fn may_destroy(world: &World, region: usize) -> bool {
    region != world.placement.keeper.load(Relaxed)
        && (world.plan.enables(Event::TwoRegions)
            || has_global_majority_without(&world.hosts_of(region)))
}

/// Tells the properties that the data of a site is lost.
fn give_up(world: &World, site: Site) {
    world.changes.destroy(site);
    world.ever_lost.lock().expect("the lock is not poisoned").insert(site.region);
}

/// Destroys a region at once, and rebuilds it. The caller holds `World::redundancy`.
pub async fn replace_region(operator: &mut Session, region: usize) {
    let world = Arc::clone(&operator.world);
    let name = REGIONS[region].to_owned();
    let old = world.hosts_of(region);
    let without_majority = world.plan.enables(Event::TwoRegions);
    give_up(&world, old[0].site);
    strong_steps::current(&world).into_iter().for_each(|step| world.journal.event(step, &name));
    world.journal.event(Event::RegionDestroyed, &name);
    old.iter().for_each(|host| world.retire(host));

    let survives = |host: &Host| host.site.region != region;
    operator.pause(1_000, 4_000).await;
    while let Err(reason) = operator.mark_lost(region, without_majority).await {
        // If the policy `auto` has left no other region Active, a failback must begin first. That failback cannot
        // finish.
        let _ = rt::timeout(FAILBACK_TIMEOUT, fail_back_others(operator, region)).await;
        operator.wait(reason).await;
    }
    let is_last_other_replica = world.plan.regions().len() == 2;
    world.lacks_rpo_limit.store(is_last_other_replica, Relaxed);
    let seeds: Vec<_> = world.hosts().iter().map(|host| host.id).collect();
    let site = Site { region, generation: old[0].site.generation + 1 };
    let mut new: Vec<_> = old.iter().map(|_| world.add_host(site, seeds.clone()).id).collect();
    let wanted: Vec<_> = world.plan.global_tables().map(str::to_owned).collect();
    let fills = operator.random.chance(600);
    loop {
        operator.pause(500, 2_500).await;
        fail_back_others(operator, region).await;
        fail_back_if_lost(operator, region, &new).await;
        let add = if fills {
            let tables = Selection::Named(wanted.clone());
            AdminCall::RegionAddAndFill { region: name.clone(), rebuild: true, tables }
        } else {
            AdminCall::RegionAdd { region: name.clone(), rebuild: true }
        };
        let added = operator.call(survives, add).await.map(|added| decode::<RegionAdded>(&added));
        let (output, used_ids) = match added {
            // A node that was down at the time is left out.
            Ok(added) if added.nodes.len() == new.len() => break,
            Ok(added) => (format!("{added:?}"), added.used_node_ids),
            Err(failure) => match &failure.error {
                Some(AdminError::NodeIdsUsed { nodes, .. }) => (failure.to_string(), nodes.clone()),
                _ => (failure.to_string(), Vec::new()),
            },
        };
        for host in world.hosts_of(region) {
            if used_ids.contains(&host.id.0) || is_addition_cancelled(&world, &host) {
                world.retire(&host);
                new.retain(|id| *id != host.id);
                new.push(world.add_host(site, seeds.clone()).id);
            }
        }
        operator.wait(output).await;
    }
    loop {
        fail_back_if_lost(operator, region, &new).await;
        let fill = AdminCall::RegionFill { region: name.clone(), tables: Some(wanted.clone()) };
        let filled = operator.retry_until_ok(survives, fill).await;
        let tables = decode::<Fill>(&filled).tables.into_iter();
        if tables.filter(|table| table.replica == Some(ReplicaState::Active)).count()
            == wanted.len()
        {
            break;
        }
        operator.wait(filled).await;
        operator.pause(500, 1_500).await;
    }
    if is_last_other_replica && world.plan.rpo_limit.is_some() {
        await_rpo_limit(operator).await;
        world.lacks_rpo_limit.store(false, Relaxed);
    }
    routers::await_return(operator, region).await;
    world.journal.event(Event::RegionRebuilt, &name);
    for host in world.hosts_of(region) {
        replace_if_cancelled(operator, &host).await;
    }
    operator.await_redundancy().await;
}

/// A table that was left with one replica keeps its RPO limit, which applies again when a replica is added.
async fn await_rpo_limit(operator: &Session) {
    let world = &operator.world;
    for name in world.plan.bounded_tables() {
        let is_limited = |host: &Arc<Host>| {
            let limit =
                host.node().and_then(|node| node.context.catalog().table(name)?.rpo_limit());
            limit == world.plan.rpo_limit || !world.plan.regions().contains(&host.site.region)
        };
        while !world.hosts().iter().all(is_limited) {
            operator.wait(format!("the RPO limit of {name} has not returned")).await;
        }
    }
}

/// Waits until all regions are Active and fully redundant.
pub async fn await_all_active(operator: &mut Session) {
    loop {
        fail_back_all(operator).await;
        let Err(reason) = health::check_redundancy(&operator.world) else { return };
        operator.wait(reason).await;
    }
}

/// A region that is Lost gains no vote in the global group when its voter is replaced. The group then needs both other
/// regions.
fn has_global_majority_without(hosts: &[Arc<Host>]) -> bool {
    let group = hosts.iter().find_map(|host| host.node()?.context.hosting.global());
    let voters = group.map(|group| group.status().voters).unwrap_or_default();
    hosts.iter().filter(|host| voters.contains(&host.id)).count() * 2 < voters.len()
}

/// Fails the region back if the policy `auto` has marked it Lost since its new nodes joined.
pub async fn fail_back_if_lost(operator: &mut Session, region: usize, new: &[NodeId]) {
    let world = Arc::clone(&operator.world);
    let has_joined = |host: &Arc<Host>| {
        new.contains(&host.id)
            && host
                .node()
                .is_some_and(|node| node.context.identity_file.bootstrap_record().is_some())
    };
    let is_lost =
        matches!(world.status(region), Some(RegionStatus::Lost | RegionStatus::Recovering));
    if is_lost && world.hosts().iter().any(has_joined) {
        // The caller tries again.
        let _ = operator.fail_back(region).await;
    }
}

/// Restores all disks of a region from snapshots, which only the voters in other regions can detect.
async fn roll_back(operator: &mut Session, hosts: &[Arc<Host>]) {
    let world = Arc::clone(&operator.world);
    let snapshots: Vec<_> = hosts.iter().map(|host| host.disks().snapshot()).collect();
    let _no_faults = world.fault_lock.write().await;
    await_all_active(operator).await;
    rt::sleep(ROLLBACK_MIN).await;
    world.journal.event(Event::RegionRolledBack, hosts[0].site);
    for (host, snapshot) in hosts.iter().zip(snapshots) {
        host.swap_disks(snapshot);
        world.journal.allow_failure_for(host.id.0, 2 * ROLLBACK_MIN);
    }
    rt::sleep(ROLLBACK_MIN).await;
    for host in hosts {
        if host.node().is_some_and(|node| node.context.identity_file.log_loss_id().is_none()) {
            let detail = format!("node {} runs although its region was rolled back", host.id);
            world.journal.violation("loss-reported", detail);
        }
    }
}

async fn lose_majority(operator: &mut Session, hosts: &[Arc<Host>]) {
    let world = Arc::clone(&operator.world);
    world.journal.event(Event::MajorityOfLogsLost, hosts[0].site);
    hosts.iter().for_each(|host| lose_log(operator, host));
    operator.pause(4_000, 8_000).await;
    let mut client = Client::new(&world, Route::Region(hosts[0].site.region));
    if let Ok(items) = client.scan(ITEMS, None).await {
        let detail = format!("a strong Scan returned {} items without a majority", items.len());
        world.journal.violation("loss-reported", detail);
    }
    for node in hosts.iter().filter_map(|host| host.node()) {
        let readiness = node.ready();
        if readiness.is_ok() || !node.readiness.is_waiting_to_rejoin() {
            let detail =
                format!("node {} lost its log, but reports {readiness:?}", node.context.id());
            world.journal.violation("loss-reported", detail);
        }
    }
}
