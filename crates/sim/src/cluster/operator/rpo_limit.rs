//! Sets the RPO limit, and makes regions reach it. Clients observe two properties:
//!
//! - `rpo-availability`: without a fault no write is refused, even by a leader that is woken, new or just split.
//! - `rpo-stop`: a region that has been isolated or Lost for longer than the limit accepts no write.

use crate::cluster::faults::Partition;
use crate::cluster::hosts::host::Host;
use crate::cluster::operator::session::Session;
use crate::cluster::plan::REGIONS;
use crate::cluster::properties::rpo_limit::sample_waivers;
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Route};
use crate::cluster::workload::global::{WriteResult, put_new, wake};
use crate::cluster::workload::tables::COLD;
use crate::cluster::world::World;
use futures_util::future::join_all;
use meridian_admin::backend::AdminCall;
use meridian_control::global::RegionStatus;
use meridian_control::rpo_limit::RpoLimit;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// By how much a closed timestamp can be ahead of true time, through clock offsets and a new leader's floor.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);
/// How long the other regions may take to learn that a region is Lost. After that, nothing is checked.
const LEARNING_TIMEOUT: Duration = Duration::from_secs(3);

/// Sets the plan's limit, and uses the cold table before the faults begin.
pub async fn set(world: &Arc<World>) {
    let Some(limit) = world.plan.rpo_limit else { return };
    let mut operator = Session::new(world, "RPO limit");
    apply_limit(&mut operator, limit).await;
    if !world.plan.has_early_faults() && world.plan.has_table(COLD) {
        check_availability(&mut operator, limit).await;
    }
}

async fn apply_limit(operator: &mut Session, limit: RpoLimit) {
    let world = Arc::clone(&operator.world);
    for name in world.plan.bounded_tables() {
        let call = AdminCall::TableSetRpo { table: name.to_owned(), limit: Some(limit) };
        operator.retry_until_ok(|_| true, call).await;
        let limited = |host: &Arc<Host>| {
            let table = host.node()?.context.catalog().table(name)?.clone();
            (table.rpo_limit() == Some(limit)).then_some(table.id)
        };
        while !world.serving_hosts().iter().all(|host| limited(host).is_some()) {
            operator.wait(format!("a node lacks the RPO limit of {name}")).await;
        }
        world
            .hosts()
            .iter()
            .filter_map(limited)
            .for_each(|table| world.changes.track_unreplicated(table));
    }
}

async fn check_availability(operator: &mut Session, limit: RpoLimit) {
    let world = Arc::clone(&operator.world);
    rt::sleep(Duration::from_millis(limit.ms()) + 2 * CLOCK_TOLERANCE).await;
    let writing = world.plan.regions().map(async |region| {
        let mut client = Client::new(&world, Route::Region(region));
        for _ in 0..15 {
            wake(&mut client).await;
            client.think(200).await;
        }
    });
    let replacing_leaders = async {
        operator.pause(200, 600).await;
        let Some(host) = operator.random.pick(&world.hosts_of(world.plan.home)) else { return };
        let cold = world.table(world.plan.home, COLD);
        let split = cold
            .map(|table| table.partitions[0])
            .filter(|_| world.plan.enables(Event::PartitionSplit));
        host.call(|node| async move {
            if let Some(partition) = split {
                // The split may be refused while a replica moves.
                let _ = node.splits.split_partition(partition).await;
            }
            node.hand_over().await;
        });
    };
    tokio::join!(biased; join_all(writing), replacing_leaders);
    if world.journal.has_occurred(Event::RpoRefusal) {
        let detail = "a write was refused before the first fault".to_owned();
        world.journal.violation("rpo-availability", detail);
    }
}

/// Cuts a region off without telling it, for longer than the limit.
pub async fn isolate(world: &Arc<World>, region: usize) {
    let _fault_guard = world.fault_lock.read().await;
    world.journal.event(Event::IsolationBeyondRpoLimit, REGIONS[region]);
    let is_inside = |host: &Host| host.site.region == region;
    let _partition = Partition::new(world, |from, to| is_inside(from) != is_inside(to));
    check_writes_rejected(world, region, "isolated", || true).await;
}

/// Marks a region Lost although it still replicates to the other regions.
pub async fn fail_reachable(operator: &mut Session, region: usize) {
    let world = Arc::clone(&operator.world);
    if operator.fail_region(region).await.is_err() {
        return;
    }
    world.journal.event(Event::ReachableRegionFailed, REGIONS[region]);
    let knows = |host: &Arc<Host>| {
        let Some(global) = host.node().map(|node| node.context.control.global_state()) else {
            return false;
        };
        global.regions().get(REGIONS[region]).is_some_and(|it| it.status == RegionStatus::Lost)
    };
    let others = || world.hosts_where(|host| host.site.region != region);
    let deadline = rt::now() + LEARNING_TIMEOUT;
    while !others().iter().all(knows) {
        if rt::now() >= deadline {
            return;
        }
        operator.pause(50, 100).await;
    }
    // A node that restarts does not know the status until it has caught up.
    let lives: Vec<_> = others().iter().filter_map(|host| host.lifeline()).collect();
    check_writes_rejected(&world, region, "Lost", || {
        lives.iter().all(|lifeline| !lifeline.is_dead())
    })
    .await;
}

/// Waits for the limit to pass, and then writes to the region. `has_lasted` tells whether the cause held throughout.
async fn check_writes_rejected(
    world: &Arc<World>,
    region: usize,
    cause: &str,
    has_lasted: impl Fn() -> bool,
) {
    let Some(limit) = world.plan.rpo_limit else { return };
    let newest_host = || world.hosts().last().map(|host| host.id);
    let began = rt::now();
    let newest = newest_host();
    rt::sleep(Duration::from_millis(limit.ms()) + CLOCK_TOLERANCE).await;
    let writes = world
        .plan
        .bounded_tables()
        .map(async |table| put_new(&mut Client::new(world, Route::Region(region)), table).await);
    let outcomes = join_all(writes).await;
    // A waiver may have begun since the monitor's last sample.
    sample_waivers(world);
    // A node that was added meanwhile is neither cut off nor informed, and a wrong clock may have produced a closed
    // timestamp in the future.
    let is_conclusive = has_lasted()
        && newest == newest_host()
        && !world.journal.has_occurred(Event::WrongClock)
        && !world.waivers.is_waived(region, began);
    for (table, outcome) in world.plan.bounded_tables().zip(outcomes) {
        if is_conclusive && matches!(outcome, Some(WriteResult::Put(_))) {
            let detail =
                format!("{} wrote to {table} while {cause} for over {limit}", REGIONS[region]);
            world.journal.violation("rpo-stop", detail);
        }
    }
}
