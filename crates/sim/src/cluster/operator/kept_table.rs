//! Evacuates a region that keeps a regional table, and then gives the target a replica of it, as the command advises.
//!
//! It checks the property `kept-table`: once a repeated evacuation no longer names the table, a counter in it is
//! linearizable for the clients of both regions.

use crate::cluster::operator::failback::fail_back_all;
use crate::cluster::operator::requests::send_until_effective;
use crate::cluster::operator::session::{Session, decode};
use crate::cluster::plan::REGIONS;
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Route};
use crate::cluster::workload::counters::{Counter, unplanned_failovers};
use crate::cluster::workload::tables::{self, KEPT};
use futures_util::future::join_all;
use meridian_admin::backend::AdminCall;
use meridian_admin::types::Evacuation;
use meridian_control::global::RegionStatus;
use meridian_runtime as rt;
use meridian_wire::Operation;
use std::sync::Arc;
use std::time::Duration;

const COUNTING_TIME: Duration = Duration::from_secs(3);

/// The table is global afterwards, so that it blocks no later evacuation.
pub async fn run(operator: &mut Session, region: usize) {
    let world = Arc::clone(&operator.world);
    let home = operator.world.plan.home;
    world.journal.event(Event::TableKept, REGIONS[region]);
    let mut client = Client::new(&world, Route::Region(region));
    let body = tables::create(KEPT);
    send_until_effective(operator, &mut client, Operation::CreateTable, body, || {
        world.table(region, KEPT).is_some()
    })
    .await;
    let evacuate = AdminCall::RegionEvacuate {
        region: REGIONS[region].to_owned(),
        target: Some(REGIONS[home].to_owned()),
        abort: false,
        keep_regional: true,
        force: true,
    };
    let is_evacuated =
        operator.call(|host| host.site.region != region, evacuate.clone()).await.is_ok();
    let cluster_state = || {
        let is_as_planned = |it| {
            world.status(it)
                == Some(if it == region { RegionStatus::Evacuated } else { RegionStatus::Active })
        };
        let epochs = Vec::from_iter(world.global()?.regions().values().map(|it| it.epoch));
        (is_evacuated && world.plan.regions().all(is_as_planned))
            .then(|| (epochs, unplanned_failovers(&world)))
    };
    let before = cluster_state();
    let is_undisturbed = || before.is_some() && cluster_state() == before;

    let add = tables::change_replica(KEPT, REGIONS[home], true);
    while world.table(home, KEPT).is_none() {
        if !is_undisturbed() {
            fail_back_all(operator).await;
        }
        let response = client.attempt(Operation::UpdateTable, &add).await;
        operator.wait(format!("{add}: {:?}", response.err())).await;
    }
    while is_undisturbed() {
        if world.was_cancellation_requested(&format!("add-replica/{}/{KEPT}", REGIONS[home])) {
            // The request is refused if the replica still exists.
            let _ = client.attempt(Operation::UpdateTable, &add).await;
        }
        match operator.call(|host| host.site.region != region, evacuate.clone()).await {
            Ok(done) if decode::<Evacuation>(&done).kept_tables.is_none_or(|it| it.is_empty()) => {
                break;
            }
            Ok(_) => operator.wait("the table is still kept").await,
            Err(reason) => operator.wait(reason).await,
        }
    }
    let counter = Counter::new(&world, KEPT, "kept-table");
    let end = rt::now() + COUNTING_TIME;
    let clients = [region, home].map(|it| Client::new(&world, Route::Region(it)));
    join_all(
        clients.map(|client| counter.exercise(client, || is_undisturbed() && rt::now() < end)),
    )
    .await;
}
