//! Two sequences of changes to [`SCRATCH`] that random changes would rarely produce. They are safe only because control
//! commands are conditional, and the property `convergence` checks their results.

use crate::cluster::faults::Partition;
use crate::cluster::operator::session::Session;
use crate::cluster::plan::REGIONS;
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Route};
use crate::cluster::workload::tables::{self, SCRATCH};
use crate::cluster::world::World;
use meridian_control::table::{ReplicaStatus, TableStatus};
use meridian_runtime as rt;
use meridian_wire::Operation;
use serde_json::{Value, json};
use std::sync::Arc;

type Request = (Operation, Value);

/// Gives up when the load ends.
pub async fn run(operator: &mut Session, race: Event) {
    let world = Arc::clone(&operator.world);
    let mut has_ended = world.end_load.subscribe();
    let region = world.plan.random_other_region(&mut operator.random);
    let racing = async {
        let is_active = || {
            world
                .table(world.plan.home, SCRATCH)
                .is_some_and(|table| table.status == TableStatus::Active)
        };
        repeat(operator, (Operation::CreateTable, tables::create(SCRATCH)), is_active).await;
        match race {
            Event::ReplicaReadded => readd(operator, region).await,
            _ => delete_while_adding(operator, region).await,
        }
    };
    tokio::select! {
        biased;
        _ = has_ended.wait_for(|ended| *ended) => {}
        () = racing => {}
    }
}

fn change(region: usize, adds: bool) -> Request {
    (Operation::UpdateTable, tables::change_replica(SCRATCH, REGIONS[region], adds))
}

fn replica(world: &World, region: usize) -> Option<ReplicaStatus> {
    Some(world.global()?.tables().get(SCRATCH)?.replicas.get(REGIONS[region])?.status)
}

async fn send(world: &Arc<World>, request: &Request) -> bool {
    let (operation, body) = request;
    let result = Client::new(world, Route::Region(world.plan.home)).attempt(*operation, body).await;
    result.inspect(|_| world.journal.note(format_args!("{operation:?} {body}: done"))).is_ok()
}

/// Sends a request until it succeeds, and waits for its effect.
async fn repeat(operator: &mut Session, request: Request, is_done: impl Fn() -> bool) {
    while !is_done() && !send(&operator.world, &request).await {
        operator.wait(&request.1).await;
    }
    while !is_done() {
        operator.pause(5, 40).await;
    }
}

/// Removes a replica and adds it again, while the region of the third replica is cut off and may miss the removal.
async fn readd(operator: &mut Session, region: usize) {
    let world = Arc::clone(&operator.world);
    let third = world.plan.regions().find(|other| ![region, world.plan.home].contains(other));
    let third = third.expect("only a plan with three regions enables this");
    for added in [third, region] {
        let is_active = || replica(&world, added) == Some(ReplicaStatus::Active);
        repeat(operator, change(added, true), is_active).await;
    }
    operator.pause(500, 2_000).await;
    let is_cut_early = operator.random.chance(300);
    let is_removed = || {
        replica(&world, region).is_none_or(|status| is_cut_early && status != ReplicaStatus::Active)
    };
    repeat(operator, change(region, false), is_removed).await;

    let fault_guard = world.fault_lock.read().await;
    let duration = operator.random.millis(2_000, 8_000);
    let name = REGIONS[region];
    let isolated = REGIONS[third];
    world.journal.event(
        Event::ReplicaReadded,
        format_args!("{name}, while {isolated} is isolated for {duration:?}"),
    );
    let partition =
        Partition::new(&world, |from, to| (from.site.region == third) != (to.site.region == third));
    let isolation = async move {
        rt::sleep(duration).await;
        drop((partition, fault_guard));
    };
    let is_added =
        || matches!(replica(&world, region), Some(ReplicaStatus::Creating | ReplicaStatus::Active));
    tokio::join!(biased; isolation, repeat(operator, change(region, true), is_added));
}

/// Deletes the table while the request for its first replica is undecided.
async fn delete_while_adding(operator: &mut Session, region: usize) {
    let world = Arc::clone(&operator.world);
    for other in world.plan.regions().filter(|other| *other != world.plan.home) {
        repeat(operator, change(other, false), || replica(&world, other).is_none()).await;
    }
    operator.pause(500, 2_000).await;
    // Adding a replica takes several round trips between regions.
    let delay = operator.random.millis(0, 20 + 12 * world.plan.inter_region_latency_ms);
    world
        .journal
        .event(Event::DeletionRaced, format_args!("{delay:?} after adding {}", REGIONS[region]));
    let deleting = async {
        rt::sleep(delay).await;
        send(&world, &(Operation::DeleteTable, json!({"TableName": SCRATCH}))).await
    };
    let add = change(region, true);
    tokio::join!(biased; send(&world, &add), deleting);
}
