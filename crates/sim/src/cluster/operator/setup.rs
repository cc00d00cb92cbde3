//! Bootstraps the cluster and creates its permanent tables. Faults may interrupt any step.

use crate::cluster::operator::requests::{enable_recovery, ensure};
use crate::cluster::operator::session::Session;
use crate::cluster::operator::{failback, strong};
use crate::cluster::plan::REGIONS;
use crate::cluster::properties::health::health;
use crate::cluster::record::changes::EXPIRES;
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Route};
use crate::cluster::workload::tables::{self, ACCOUNTS, ITEMS, REGISTERS, ROAMING, SESSIONS};
use crate::cluster::workload::{cold_items, fixed};
use crate::cluster::world::World;
use meridian_admin::backend::AdminCall;
use meridian_runtime as rt;
use meridian_wire::Operation;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

pub async fn run(world: &Arc<World>) {
    tokio::select! {
        biased;
        () = set_up(world) => {}
        () = return_lost_regions(world), if world.plan.has_early_faults => {}
    }
}

/// Fails back the regions that early faults cause to be marked Lost. It never returns.
async fn return_lost_regions(world: &Arc<World>) {
    loop {
        rt::sleep(Duration::from_secs(1)).await;
        if world.plan.regions().any(|region| world.status(region).is_some_and(|of| !of.is_active()))
        {
            failback::return_all(&mut Session::new(world, "failback")).await;
        }
    }
}

async fn set_up(world: &Arc<World>) {
    let (mut operator, home) = (Session::new(world, "setup"), world.plan.home);
    let hosts = world.hosts();
    let has_joined = || {
        hosts
            .iter()
            .all(|host| host.node().is_some_and(|node| node.identity_file.founding().is_some()))
    };
    while !has_joined() {
        operator.wait("not all nodes have joined").await;
        // An attempt that fails is resumed by the next one.
        let _ = operator
            .call(|_| true, AdminCall::ClusterInit { nodes: Some(hosts.len() as u64) })
            .await;
    }
    operator.await_redundancy().await;
    // A proposal can be delayed for longer than the shortened interval, unlike the real one.
    let rolls_shards = |region| world.region_state(region).is_some_and(|it| it.rolls_shards());
    while world.plan.enables(Event::ShardRollover) && !world.plan.regions().all(rolls_shards) {
        operator.wait("shards do not roll over").await;
    }

    let mut client = Client::new(world, Route::Region(home));
    let has_expiry = world.plan.enables(Event::TimeToLive);
    for name in world
        .plan
        .global_tables()
        .chain([REGISTERS, ACCOUNTS])
        .chain(has_expiry.then_some(SESSIONS))
        .chain(world.plan.enables(Event::ReplicaCycled).then_some(ROAMING))
    {
        let exists = || world.table(home, name).is_some();
        let mut body = tables::create(name);
        if name == ITEMS && world.plan.enables(Event::VectorIndex) {
            body["VectorIndexes"] = vec![tables::vector_index()].into();
        }
        ensure(&operator, &mut client, (Operation::CreateTable, body), exists).await;
    }
    for region in
        world.plan.regions().filter(|region| *region != home).map(|region| REGIONS[region])
    {
        for name in world.plan.global_tables() {
            let request = (Operation::UpdateTable, tables::change_replica(name, region, true));
            let exists = || {
                world.global().is_some_and(|all| all.tables_of(region).any(|(of, ..)| of == name))
            };
            ensure(&operator, &mut client, request, exists).await;
        }
    }
    ensure(&operator, &mut client, (Operation::TransactWriteItems, fixed::create()), || false)
        .await;
    if world.plan.enables(Event::ReplicaCycled) {
        ensure(
            &operator,
            &mut client,
            (Operation::TransactWriteItems, cold_items::create()),
            || false,
        )
        .await;
    }
    enable_recovery(&operator, home, ITEMS).await;
    for name in [ITEMS, SESSIONS].into_iter().filter(|_| has_expiry) {
        let specification = json!({"Enabled": true, "AttributeName": EXPIRES});
        let body = json!({"TableName": name, "TimeToLiveSpecification": specification});
        let is_enabled =
            || world.table(home, name).is_some_and(|table| table.definition.ttl.is_some());
        ensure(&operator, &mut client, (Operation::UpdateTimeToLive, body), is_enabled).await;
    }
    if let Some(plan) = world.plan.strong {
        strong::set_up(&operator, plan).await;
    }
    while let Err(why) = health(world) {
        operator.wait(why).await;
    }
    world.journal.note("the cluster is set up");
}
