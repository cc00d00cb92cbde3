//! Adds and removes the replicas of [`ROAMING`], with the property `takeover`: for the clients of a new replica's region, a
//! counter is linearizable from the backfill, during which their requests are forwarded, until that replica serves them.

use crate::cluster::operator::session::Session;
use crate::cluster::plan::REGIONS;
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Route};
use crate::cluster::workload::counters::{Counter, unplanned_failovers};
use crate::cluster::workload::tables::{self, ROAMING};
use crate::cluster::world::World;
use futures_util::future::join_all;
use meridian_control::table::ReplicaStatus;
use meridian_runtime as rt;
use meridian_wire::Operation;
use std::sync::Arc;
use std::time::Duration;

/// How long the counter runs. A backfill without faults takes a few seconds.
const COUNTING_TIME: Duration = Duration::from_secs(6);
const CLIENTS: usize = 3;

/// Each request is sent once. Whatever its outcome, the table must eventually become stable.
pub async fn run(world: Arc<World>) {
    let mut operator = Session::new(&world, "replicas");
    let mut client = Client::new(&world, Route::Region(world.plan.home));
    while operator.next_action(&[Event::ReplicaCycled]).await.is_some() {
        let region = world.plan.random_other_region(&mut operator.random);
        let adds = replica_statuses(&world).is_some_and(|all| all[region].is_none());
        let body = tables::change_replica(ROAMING, REGIONS[region], adds);
        match client.attempt(Operation::UpdateTable, &body).await {
            Ok(_) => world.journal.event(Event::ReplicaCycled, &body),
            Err(failure) => {
                world.journal.note(format_args!("not {body}: {failure:?}"));
                continue;
            }
        }
        if adds {
            run_counter(&world, region).await;
        }
    }
}

/// The status of the table's replica in each region.
fn replica_statuses(world: &World) -> Option<[Option<ReplicaStatus>; REGIONS.len()]> {
    let global = world.global()?;
    Some(REGIONS.map(|region| global.tables().get(ROAMING)?.status_in(region)))
}

async fn run_counter(world: &Arc<World>, region: usize) {
    // The region forwards to the same source for as long as none of this changes.
    let cluster_state = || {
        let global =
            world.global().filter(|it| it.regions().values().all(|it| it.status.is_active()))?;
        let mut others = replica_statuses(world)?;
        others[region].take().filter(|it| *it != ReplicaStatus::Deleting)?;
        let epochs = Vec::from_iter(global.regions().values().map(|it| it.epoch));
        Some((
            others,
            epochs,
            unplanned_failovers(world),
            [Event::TakeoverUnproven, Event::BackfillSourceFailed]
                .map(|it| world.journal.counts().get(&it).copied()),
        ))
    };
    let before = cluster_state();
    let end = rt::now() + COUNTING_TIME;
    // Another replica that is being added or removed may become the source, or stop being the source.
    let are_settled = |status: [Option<ReplicaStatus>; REGIONS.len()]| {
        let mut others = world.plan.regions().filter(|it| *it != region);
        others.all(|it| status[it].is_none_or(|it| it == ReplicaStatus::Active))
    };
    if !replica_statuses(world).is_some_and(are_settled) {
        return;
    }
    let is_valid = || before.is_some() && cluster_state() == before && rt::now() < end;
    let counter = Counter::new(world, ROAMING, "takeover");
    let clients = (0..CLIENTS).map(|_| Client::new(world, Route::Region(region)));
    join_all(clients.map(|client| counter.exercise(client, is_valid))).await;
}
