//! Adds a region with the global tables, writes to it, and removes it again, as in `docs/operations/new-region.md`.
//!
//! It checks the property `guest-region`: an addition that is reported as completed has filled every table, and a
//! removal reports the replicas that it removed, also when it is repeated. The writes of a region that was evacuated
//! first must all survive, which `convergence` checks.

use super::queries::query;
use crate::cluster::hosts::host::Host;
use crate::cluster::operator::failback::{fail_back_all, fail_back_others};
use crate::cluster::operator::rebuild::{await_all_active, fail_back_if_lost};
use crate::cluster::operator::session::{Session, decode};
use crate::cluster::plan::{REGIONS, Site};
use crate::cluster::properties::health;
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Route};
use crate::cluster::workload::global;
use crate::cluster::world::World;
use meridian_admin::backend::AdminCall;
use meridian_admin::types::{OperationState, Operations, RegionAdded, RegionRemoved};
use meridian_control::global::operations::Selection;
use meridian_control::table::ReplicaStatus;
use meridian_runtime as rt;
use std::collections::BTreeSet;
use std::sync::Arc;

const PROPERTY: &str = "guest-region";

/// `generation` is the number of times that a region of this name was added before.
pub async fn add_and_remove_region(operator: &mut Session, generation: u32) {
    let world = Arc::clone(&operator.world);
    let _redundancy_guard = world.redundancy.lock().await;
    await_all_active(operator).await;
    let site = Site { region: world.plan.all_regions().end, generation };
    world.journal.event(Event::GuestRegion, site);
    let guest = world.add_host(site, world.hosts().iter().map(|host| host.id).collect());
    // Until its replicas are complete, the region forwards the writes.
    let (stop, mut stopped) = tokio::sync::oneshot::channel::<()>();
    let writing = async {
        let mut client = Client::new(&world, Route::Node(guest.id));
        let mut outcomes = Vec::new();
        let tables = Vec::from_iter(world.plan.bounded_tables());
        while rt::timeout(client.random.millis(0, 600), &mut stopped).await.is_err() {
            let Some(table) = client.random.pick(&tables) else { break };
            outcomes.extend(global::put_new(&mut client, table).await);
        }
        outcomes
    };
    let operating = async {
        add(operator, &guest).await;
        operator.pause(500, 4_000).await;
        stop_region(operator, &guest).await;
        drop(stop);
    };
    let (outcomes, ()) = tokio::join!(biased; writing, operating);
    remove(operator, &guest).await;
    await_all_active(operator).await;
    global::check(&world, &outcomes);
}

async fn add(operator: &mut Session, guest: &Host) {
    let world = Arc::clone(&operator.world);
    let region = guest.site.region;
    let tables = Selection::Named(world.plan.global_tables().map(str::to_owned).collect());
    let call =
        AdminCall::RegionAddAndFill { region: REGIONS[region].into(), rebuild: false, tables };
    loop {
        operator.pause(500, 1_500).await;
        fail_back_lost_regions(operator, guest).await;
        match operator.call(|host| host.id != guest.id, call.clone()).await {
            Ok(response) => {
                let added: RegionAdded = decode(&response);
                if added.nodes != [guest.id.0] {
                    world.journal.violation(PROPERTY, format!("{added:?} for node {}", guest.id));
                }
                if await_addition(operator, guest, &added.operation.unwrap_or_default()).await {
                    return world.journal.count(Event::RegionAdded);
                }
            }
            Err(reason) => operator.wait(reason).await,
        }
    }
}

/// Fails back the regions that the policy `auto` has marked Lost.
async fn fail_back_lost_regions(operator: &mut Session, guest: &Host) {
    fail_back_others(operator, guest.site.region).await;
    fail_back_if_lost(operator, guest.site.region, &[guest.id]).await;
}

/// Waits for the end of the addition.
async fn await_addition(operator: &mut Session, guest: &Host, id: &str) -> bool {
    let world = Arc::clone(&operator.world);
    // A node that is behind lists an earlier attempt.
    let revision_min = world.global().map_or(0, |global| global.revision());
    loop {
        operator.wait(format!("{id} has not ended")).await;
        fail_back_lost_regions(operator, guest).await;
        let Some(host) = operator.random.pick(&world.hosts()) else { continue };
        let listed = query::<Operations>(&world, &host, AdminCall::Operations).await;
        let Some(listed) = listed.ok().filter(|it| it.revision >= revision_min) else { continue };
        let found = listed.operations.into_iter().find(|it| it.id == id);
        match found.map(|it| it.state) {
            Some(OperationState::Running) => {}
            Some(OperationState::Completed) => {
                check_filled(&world, guest, listed.revision);
                return true;
            }
            _ => return false,
        }
    }
}

fn check_filled(world: &World, guest: &Host, revision: u64) {
    let Some(global) = world.global().filter(|it| it.revision() >= revision) else { return };
    // A replica whose backfill was cancelled has been removed.
    if world.was_cancellation_requested(&format!("add-replica/{}/", guest.site)) {
        return;
    }
    for name in world.plan.global_tables() {
        let status =
            global.tables().get(name).and_then(|it| it.status_in(REGIONS[guest.site.region]));
        if status != Some(ReplicaStatus::Active) {
            let detail =
                format!("{} is added, but its replica of {name} is {status:?}", guest.site);
            world.journal.violation(PROPERTY, detail);
        }
    }
}

/// Stops the region's node, usually after an evacuation.
async fn stop_region(operator: &mut Session, guest: &Host) {
    let world = Arc::clone(&operator.world);
    // Wait until the global group's voters are redistributed, so that it has a majority without this region.
    while let Err(reason) = health::check_redundancy(&world) {
        fail_back_lost_regions(operator, guest).await;
        operator.wait(reason).await;
    }
    if operator.random.chance(300) {
        world.changes.destroy(guest.site);
        world.journal.note(format_args!("{} is lost for good", guest.site));
        return world.retire(guest);
    }
    let call = AdminCall::RegionEvacuate {
        region: guest.site.to_string(),
        target: Some(REGIONS[world.plan.home].to_owned()),
        abort: false,
        keep_regional: false,
        force: true,
    };
    while let Err(reason) = operator.call(|host| host.id != guest.id, call.clone()).await {
        operator.wait(reason).await;
        fail_back_all(operator).await;
        fail_back_lost_regions(operator, guest).await;
    }
    world.retire(guest);
}

async fn remove(operator: &mut Session, guest: &Host) {
    let world = Arc::clone(&operator.world);
    let region = guest.site.region;
    let call = AdminCall::RegionRemove { region: REGIONS[region].to_owned(), force: false };
    let removed: RegionRemoved = loop {
        operator.pause(500, 2_500).await;
        fail_back_others(operator, region).await;
        let result = match operator.fail_region(region).await {
            Ok(()) => operator.call(|_| true, call.clone()).await,
            Err(reason) => Err(reason),
        };
        match result {
            Ok(response) => break decode(&response),
            Err(reason) => operator.wait(reason).await,
        }
    };
    world.journal.event(Event::RegionRemoved, guest.site);
    let expected_tables = BTreeSet::from_iter(world.plan.global_tables());
    let is_accurate = removed.nodes == [guest.id.0]
        && removed.gone.is_empty()
        && (expected_tables == removed.tables.iter().map(String::as_str).collect()
            || world.was_cancellation_requested(&format!("add-replica/{}/", guest.site)));
    let repeated = operator.call(|_| true, call).await.ok().map(|it| decode::<RegionRemoved>(&it));
    if !is_accurate || repeated.as_ref().is_some_and(|it| *it != removed) {
        let detail = format!(
            "node {} had {expected_tables:?}: {removed:?}, and then {repeated:?}",
            guest.id
        );
        world.journal.violation(PROPERTY, detail);
    }
}
