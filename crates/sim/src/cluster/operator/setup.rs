//! Bootstraps the cluster and creates its permanent tables. Faults may interrupt any step.

use crate::cluster::operator::session::Session;
use crate::cluster::operator::{failback, strong};
use crate::cluster::plan::REGIONS;
use crate::cluster::properties::health::check_health;
use crate::cluster::record::event::Event;
use crate::cluster::workload::join_results;
use crate::cluster::world::World;
use meridian_admin::backend::AdminCall;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

pub async fn run(world: &Arc<World>) {
    tokio::select! {
        biased;
        () = set_up(world) => {}
        () = fail_back_lost_regions(world), if world.plan.has_early_faults() => {}
    }
}

/// Fails back the regions that early faults cause to be marked Lost. It never returns.
async fn fail_back_lost_regions(world: &Arc<World>) {
    loop {
        rt::sleep(Duration::from_secs(1)).await;
        if world
            .plan
            .all_regions()
            .any(|region| world.status(region).is_some_and(|of| !of.is_active()))
        {
            failback::fail_back_all(&mut Session::new(world, "failback")).await;
        }
    }
}

async fn set_up(world: &Arc<World>) {
    let mut operator = Session::new(world, "setup");
    let hosts = world.hosts();
    let has_joined = || {
        hosts.iter().all(|host| {
            host.node().is_some_and(|node| node.context.identity_file.bootstrap_record().is_some())
        })
    };
    while !has_joined() {
        operator.wait("not all nodes have joined").await;
        // An attempt that fails is resumed by the next one.
        let _ = operator
            .call(|_| true, AdminCall::ClusterInit { nodes: Some(hosts.len() as u64) })
            .await;
    }
    operator.await_redundancy().await;
    declare_witness(&mut operator).await;
    // The simulation shortens the interval, so a proposal can be delayed beyond it. The production interval is long
    // enough.
    let rolls_shards =
        |region| world.region_state(region).is_some_and(|it| it.has_shard_rollover());
    while world.plan.enables(Event::ShardRollover) && !world.plan.regions().all(rolls_shards) {
        operator.wait("shards do not roll over").await;
    }

    join_results(
        world.plan.workloads().map(|it| rt::spawn((it.set_up)(Arc::clone(world)))).collect(),
    )
    .await;
    strong::set_up(world).await;
    while let Err(reason) = check_health(world) {
        operator.wait(reason).await;
    }
    world.journal.note("the cluster is set up");
}

async fn declare_witness(operator: &mut Session) {
    let world = Arc::clone(&operator.world);
    if let Some(witness) = world.plan.witness() {
        let call = AdminCall::RegionRole { region: REGIONS[witness].to_owned(), is_witness: true };
        operator.retry_until_ok(|_| true, call).await;
        world.journal.event(Event::WitnessDeclared, REGIONS[witness]);
    }
}
