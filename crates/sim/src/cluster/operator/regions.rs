//! Evacuations, outages and failbacks of one region at a time, with two properties:
//!
//! - `evacuation`: when an evacuation succeeds, every Active region has the region's writes.
//! - `stranded-writes`: a failback lists the writes that it brought from the region.

use crate::cluster::faults::{Partition, separate_regions};
use crate::cluster::hosts::host::Host;
use crate::cluster::operator::failback::{abort, fail_back_all};
use crate::cluster::operator::procedures::guest;
use crate::cluster::operator::rebuild::{await_all_active, destroy_and_rebuild};
use crate::cluster::operator::session::Session;
use crate::cluster::operator::strong::{Modes, losses};
use crate::cluster::operator::{kept_table, returns, rpo_limit, two_regions};
use crate::cluster::plan::REGIONS;
use crate::cluster::record::changes::Change;
use crate::cluster::record::event::Event;
use crate::cluster::workload::tables::{COLD, ITEMS};
use crate::cluster::world::World;
use futures_util::future::OptionFuture;
use meridian_admin::backend::AdminCall;
use meridian_admin::types::{Failback, StrandedWrite};
use meridian_base::TableId;
use meridian_control::global::RegionStatus;
use meridian_runtime as rt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const ACTIONS: [Event; 12] = [
    Event::RegionReturns,
    Event::ColdStart,
    Event::Evacuation,
    Event::TableKept,
    Event::RegionOutage,
    Event::RegionDestroyed,
    Event::IsolationBeyondRpoLimit,
    Event::ReachableRegionFailed,
    Event::FailedWithoutMajority,
    Event::BothRegionsFailed,
    Event::GuestRegion,
    Event::LastRegionFailed,
];

pub async fn run(world: Arc<World>, modes: Arc<Modes>) {
    let mut operator = Session::new(&world, "regions");
    let mut actions = ACTIONS.to_vec();
    let mut guests = 0;
    let items = world.plan.has_table(ITEMS).then(|| world.await_table(ITEMS));
    let items = OptionFuture::from(items).await;
    // This comes first, because the other actions often last until the fault phase has ended.
    if world.plan.enables(Event::RegionDestroyedAtStep) {
        losses::destroy_at_step(&mut operator, &modes).await;
        fail_back_all(&mut operator).await;
    }
    while let Some(action) = operator.next_action(&actions).await {
        if action == Event::GuestRegion {
            guest::add_and_remove_region(&mut operator, guests).await;
            guests += 1;
            continue;
        }
        let away = world.plan.random_other_region(&mut operator.random);
        match action {
            Event::Evacuation => evacuate(&mut operator, away, items).await,
            Event::RegionReturns => returns::fail_and_return(&mut operator).await,
            Event::ColdStart => returns::cold_start(&mut operator).await,
            Event::TableKept => {
                actions.retain(|it| *it != action);
                kept_table::run(&mut operator, away).await;
            }
            Event::RegionOutage => {
                let region = operator.random.index(world.plan.all_regions().len());
                outage(&mut operator, region, items, false).await;
            }
            Event::FailedWithoutMajority | Event::BothRegionsFailed => {
                let _redundancy_guard = world.redundancy.lock().await;
                await_all_active(&mut operator).await;
                if action == Event::BothRegionsFailed {
                    two_regions::fail_both(&mut operator).await;
                } else {
                    let region = operator.random.index(2);
                    outage(&mut operator, region, items, true).await;
                }
                fail_back_all(&mut operator).await;
            }
            Event::LastRegionFailed => {
                let _redundancy_guard = world.redundancy.lock().await;
                await_all_active(&mut operator).await;
                fail_last_region(&mut operator, away, items).await;
                fail_back_all(&mut operator).await;
            }
            Event::IsolationBeyondRpoLimit => {
                rpo_limit::isolate(&world, operator.random.index(world.plan.regions().len())).await;
            }
            Event::ReachableRegionFailed => rpo_limit::fail_reachable(&mut operator, away).await,
            _ => destroy_and_rebuild(&mut operator, away).await,
        }
        fail_back_all(&mut operator).await;
    }
}

async fn evacuate(operator: &mut Session, region: usize, items: Option<TableId>) {
    let world = Arc::clone(&operator.world);
    let name = REGIONS[region];
    if operator.random.chance(500) {
        build_backlog(operator, region).await;
    }
    world.journal.event(Event::Evacuation, name);
    let aborts = world.plan.enables(Event::EvacuationAborted) && operator.random.chance(700);
    let mut other = Session::new(&world, "abort");
    let aborting = rt::spawn(async move {
        if aborts {
            let deadline = rt::now() + Duration::from_secs(3);
            while other.world.status(region) == Some(RegionStatus::Active) && rt::now() < deadline {
                other.pause(10, 50).await;
            }
            // The abort may come too early or too late.
            let _ = abort(&mut other, region).await;
        }
    });
    let target = Some(REGIONS[world.plan.home].to_owned());
    let call = AdminCall::RegionEvacuate {
        region: name.to_owned(),
        target,
        abort: false,
        keep_regional: false,
        force: true,
    };
    if operator.call(|host| host.site.region != region, call).await.is_ok() {
        world.journal.count(Event::RegionEvacuated);
        let cold = world.table(world.plan.home, COLD).map(|table| table.id);
        items.into_iter().chain(cold).for_each(|table| check_evacuated(&world, region, table));
        operator.pause(0, 4_000).await;
    }
    // A panic of the task is reported by the runtime.
    let _ = aborting.await;
}

/// Evacuates one of two data regions, and then takes the other down. A witness must not count as a third.
async fn fail_last_region(operator: &mut Session, away: usize, items: Option<TableId>) {
    let world = Arc::clone(&operator.world);
    let home = world.plan.home;
    if let Some(witness) = world.plan.witness().map(|region| REGIONS[region])
        && world.global().is_some_and(|global| global.is_witness(witness))
    {
        // The property `witness` checks that this has no effect.
        let fill = AdminCall::RegionFill { region: witness.to_owned(), tables: None };
        let _ = operator.call(|host| host.site.region == home, fill).await;
    }
    evacuate(operator, away, items).await;
    if world.status(away) == Some(RegionStatus::Evacuated) {
        world.journal.event(Event::LastRegionFailed, REGIONS[home]);
        outage(operator, home, items, world.plan.witness().is_none()).await;
    }
}

/// Separates the region from another for a time, if possible not from the target, so that the evacuation can begin.
/// Otherwise its writes arrive before an evacuation has to wait for them.
async fn build_backlog(operator: &mut Session, region: usize) {
    let world = Arc::clone(&operator.world);
    let duration = operator.random.millis(1_000, 5_000);
    let third = world.plan.regions().find(|other| ![region, world.plan.home].contains(other));
    rt::spawn(async move {
        let Ok(_fault_guard) = world.fault_lock.try_read() else { return };
        let partition =
            separate_regions(&world, [region, third.unwrap_or(world.plan.home)], duration);
        rt::sleep(duration).await;
        drop(partition);
        // The policy `auto` can still act on a report that the partition has delayed. The recovery waits for the guard.
        if !world.is_fault_phase.load(Relaxed) {
            rt::sleep(Duration::from_secs(2)).await;
        }
    });
    operator.pause(300, 800).await;
}

/// Checks the writes of the region to a table that no later write has superseded.
fn check_evacuated(world: &World, region: usize, table: TableId) {
    let changes = world.changes.of(table);
    let lost = world.ever_lost.lock().expect("the lock is not poisoned").clone();
    let winners = world.changes.winners(table).into_values();
    // The evacuation's guarantee does not apply to a region that the policy `auto` has temporarily marked Lost.
    let was_active = |other: &usize| world.plan.auto_fail_ms.is_none() || !lost.contains(other);
    // An earlier `region fail` whose proposal was delayed can have the same effect.
    let is_failed_late = |other: &usize| {
        world.journal.has_occurred(Event::ProposalHeld)
            && world.status(*other) == Some(RegionStatus::Lost)
    };
    // An earlier evacuation whose outcome was unknown may have taken effect after all.
    let is_leaving = |other: &usize| {
        let status = world.status(*other).filter(|_| *other != region);
        matches!(status, Some(RegionStatus::Draining { .. } | RegionStatus::Evacuated))
    };
    let is_active =
        |other: &usize| was_active(other) && !is_failed_late(other) && !is_leaving(other);
    for write in winners.filter(|write| write.is_local && write.site.region == region) {
        for other in world.plan.regions().filter(is_active) {
            let mut other_region_changes =
                changes.iter().filter(|change| change.site.region == other);
            let has_arrived = if write.value.is_some() {
                other_region_changes.any(|change| is_same(change, &write))
            } else {
                // The delete of an item that a region does not have leaves no change record there.
                let site = world.hosts_of(other)[0].site;
                let last = other_region_changes
                    .rfind(|change| change.site == site && change.key == write.key);
                last.is_none_or(|last| last.value.is_none())
            };
            if !has_arrived {
                let detail =
                    format!("{} is evacuated, but {} lacks {write:?}", write.site, REGIONS[other]);
                return world.journal.violation("evacuation", detail);
            }
        }
    }
}

fn is_same(one: &Change, other: &Change) -> bool {
    one.version == other.version && one.key == other.key
}

/// Cuts a region off, so that its clients' writes are stranded, and sometimes also cuts its power.
/// The operator marks it Lost, and fails back when the outage has ended.
async fn outage(
    operator: &mut Session,
    region: usize,
    items: Option<TableId>,
    without_majority: bool,
) {
    let world = Arc::clone(&operator.world);
    let newest_host = || world.hosts().last().map(|host| host.id);
    let fault_guard = world.fault_lock.read().await;
    let newest = newest_host();
    world.journal.event(Event::RegionOutage, REGIONS[region]);
    let is_inside = |host: &Host| host.site.region == region;
    let partition = Partition::new(&world, |from, to| is_inside(from) != is_inside(to));
    let changes = || items.map(|items| world.changes.of(items)).unwrap_or_default();
    let before = changes().len();
    operator.pause(1_000, 7_000).await;
    let down = if operator.random.chance(500) { world.hosts_of(region) } else { Vec::new() };
    for host in &down {
        host.prevent_restart();
        host.crash(true);
    }
    let is_failed = if without_majority {
        two_regions::fail_without_majority(operator, region).await
    } else {
        // One attempt only: the global group may lack a majority until the outage ends.
        operator.random.chance(800) && operator.fail_region(region).await.is_ok()
    };
    operator.pause(2_000, 5_000).await;
    let during = changes().split_off(before);
    world.journal.note(format_args!("the outage of {} ends", REGIONS[region]));
    down.iter().for_each(|host| host.allow_restart());
    // The links of a node that was added meanwhile are not cut, so no write need be stranded.
    let is_listed = is_failed && newest == newest_host() && world.plan.auto_fail_ms.is_none();
    drop((partition, fault_guard));
    operator.pause(0, 3_000).await;
    if is_listed
        && let Ok(returned) = operator.fail_back(region).await
        && let Some(items) = items
    {
        let stranded =
            during.into_iter().filter(|change| change.is_local && change.site.region == region);
        check_listed(&world, items, stranded, &returned);
    }
}

/// Checks the stranded writes that were merged. The others were coalesced with a later write, or
/// overwritten, and leave no change record.
fn check_listed(
    world: &World,
    items: TableId,
    stranded: impl Iterator<Item = Change>,
    returned: &Failback,
) {
    // Only a region in service can list them.
    let is_out_of_service = |region: usize| {
        REGIONS[region] == returned.region || world.status(region) != Some(RegionStatus::Active)
    };
    if world.plan.regions().all(is_out_of_service)
        && returned.warnings.iter().any(|warning| warning.contains("are not listed"))
    {
        return;
    }
    let changes = world.changes.of(items);
    for write in stranded
        .filter(|write| changes.iter().any(|other| !other.is_local && is_same(other, write)))
    {
        let is_entry = |entry: &StrandedWrite| {
            entry.table == ITEMS && entry.version == write.version.to_string()
        };
        if !returned.stranded.iter().any(is_entry) {
            return world
                .journal
                .violation("stranded-writes", format!("the failback omits {write:?}"));
        }
        world.journal.count(Event::StrandedWriteListed);
    }
}
