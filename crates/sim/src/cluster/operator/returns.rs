//! Outages that the routers' region returns from, and cold starts, with these properties:
//!
//! - `stale-regions`: from the failure to the return, a routed counter loses only increments within the lag, unless a
//!   region has reported that it may be stale.
//! - `rewinds`: a rewind that was running when its region failed undoes no later write.
//! - `liveness`: after a cold start, some region serves within a bounded time, also if one is missing.
//!
//! Other faults cause lag of their own, so the properties are checked only in runs without other faults.

use crate::cluster::faults::Partition;
use crate::cluster::hosts::host::Host;
use crate::cluster::operator::failback::fail_back_all;
use crate::cluster::operator::rebuild::await_all_active;
use crate::cluster::operator::requests::{create_table, enable_recovery};
use crate::cluster::operator::session::{Session, decode};
use crate::cluster::plan::REGIONS;
use crate::cluster::record::event::Event;
use crate::cluster::router::{Disturbance, Effect, ROUTERS};
use crate::cluster::workload::Workload;
use crate::cluster::workload::basic::no_checks;
use crate::cluster::workload::client::{Client, Route};
use crate::cluster::workload::counters::{count_of, increment};
use crate::cluster::workload::tables::{self, RETURNING};
use crate::cluster::world::World;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use meridian_admin::backend::{AdminCall, RewindCall};
use meridian_admin::types::{Rewind, RewindRequest};
use meridian_config::STALE_WAIT_DEFAULT;
use meridian_control::health::Currency;
use meridian_runtime as rt;
use meridian_wire::Operation;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

/// The period whose increments may be lost: two seconds of ordinary lag, plus the time to detect the outage and to fail
/// over.
const LAG_MAX: Duration = Duration::from_millis(3_500);
/// How long the cluster may take to settle before the outage. Otherwise the action is skipped.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);
/// The time allowed for a cold start, in addition to the longest wait for a region that is current.
const START_TIMEOUT: Duration = Duration::from_secs(25);
/// At one item a second, the rewind outlasts the failover.
const REWOUND_ITEMS: u64 = 12;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub const RETURNING_TABLE: Workload = Workload {
    event: Event::ReturningTable,
    table: RETURNING,
    weight: 2,
    set_up: |world| set_up(world).boxed(),
    // The clients of this table run only during an operator action.
    run: |_| std::future::ready(no_checks(())).boxed(),
};

async fn set_up(world: Arc<World>) {
    let operator = Session::new(&world, RETURNING);
    create_table(&operator, tables::create(RETURNING)).await;
    if world.plan.enables(Event::Rewinds) {
        for region in world.plan.regions() {
            enable_recovery(&operator, region, RETURNING).await;
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outage {
    /// The region and the first router lose power, and start again before their links work.
    PowerLoss,
    Pause,
    /// The region is cut off from the other regions and from the routers.
    Isolation,
    /// The region is cut off from the other regions, and keeps serving the routers.
    Partition,
}

/// Waits until every region is current, and returns the region that all routers use.
async fn await_common_region(world: &World) -> Option<usize> {
    let is_current = |host: &Arc<Host>| {
        host.node().is_some_and(|node| {
            let reported = &node.context.items.currency.assessment().reported;
            reported.currency == Currency::Current && reported.gaps.is_empty()
        })
    };
    let deadline = rt::now() + SETTLE_TIMEOUT;
    while rt::now() < deadline {
        let is_settled = world.serving_hosts().iter().all(|it| it.is_ready() && is_current(it))
            && world.plan.all_regions().all(|it| world.status(it).is_some_and(|it| it.is_active()))
            && !world.plan.regions().any(|region| world.routers.has_abandoned(region));
        if let Some(region) = world.routers.common_region().filter(|_| is_settled) {
            return Some(region);
        }
        rt::sleep(POLL_INTERVAL).await;
    }
    None
}

pub async fn fail_and_return(operator: &mut Session) {
    let world = Arc::clone(&operator.world);
    let _redundancy_guard = world.redundancy.lock().await;
    await_all_active(operator).await;
    let is_checked = operator.random.chance(750);
    let fault_lock = if is_checked { Some(world.fault_lock.write().await) } else { None };
    let fault_guard = if is_checked { None } else { Some(world.fault_lock.read().await) };
    let Some(region) = await_common_region(&world).await else { return };
    let outages = [Outage::PowerLoss, Outage::Pause, Outage::Isolation, Outage::Partition];
    let outage = outages[operator.random.index(outages.len())];
    let rewind = start_rewind(operator, region).await;
    world.journal.event(Event::RegionReturns, format_args!("{}, {outage:?}", REGIONS[region]));

    let is_over = AtomicBool::new(false);
    let is_router_down = AtomicBool::new(false);
    let counting = run_counter(&world, outage, &is_router_down, &is_over);
    let disturbing = async {
        operator.pause(1_000, 2_000).await;
        let overwriting = overwrite(&world, rewind.as_ref(), &is_router_down);
        let (written, ()) =
            tokio::join!(biased; overwriting, inject(operator, region, outage, &is_router_down));
        operator.pause(3_000, 6_000).await;
        is_over.store(true, Relaxed);
        written
    };
    let (fall, written) = tokio::join!(biased; counting, disturbing);
    if let Some(detail) = fall.filter(|_| is_checked) {
        world.journal.violation("stale-regions", detail);
    }
    drop((fault_lock, fault_guard));
    fail_back_all(operator).await;
    if let Some(rewind) = rewind {
        await_end(operator, region, &rewind).await;
        if is_checked {
            check_overwritten(&world, &written).await;
        }
    }
}

/// Returns when the last link has healed. Each heals at a time of its own.
async fn inject(
    operator: &mut Session,
    region: usize,
    outage: Outage,
    is_router_down: &AtomicBool,
) {
    let world = Arc::clone(&operator.world);
    let duration = operator.random.millis(7_000, 11_000);
    let hosts = world.hosts_of(region);
    let mut links: Vec<BoxFuture<'_, ()>> = Vec::new();
    for other in world.plan.all_regions().filter(|other| *other != region) {
        let pair = [region, other];
        let partition = Partition::new(&world, |from, to| {
            from.site.region != to.site.region
                && pair.contains(&from.site.region)
                && pair.contains(&to.site.region)
        });
        links.push(
            rt::sleep(duration + operator.random.millis(0, 6_000))
                .map(|()| drop(partition))
                .boxed(),
        );
    }
    let cut = |router: usize, region: usize, duration: Duration| {
        let disturbance = Disturbance { region, node: None, effect: Effect::Cut };
        world.routers.disturb(router, disturbance, duration).boxed()
    };
    match outage {
        Outage::PowerLoss => {
            for other in world.plan.regions().filter(|other| *other != region) {
                links.push(cut(0, other, duration + operator.random.millis(0, 6_000)));
            }
            for host in &hosts {
                host.prevent_restart();
                host.crash(true);
            }
            is_router_down.store(true, Relaxed);
            world.routers.kill(0);
        }
        Outage::Pause => hosts.iter().for_each(|host| host.set_paused(true)),
        Outage::Isolation => {
            for router in 0..ROUTERS {
                links.push(cut(router, region, duration + operator.random.millis(0, 6_000)));
            }
        }
        Outage::Partition => {}
    }
    let keeps_state = operator.random.chance(700);
    let returning = async {
        rt::sleep(duration).await;
        match outage {
            Outage::PowerLoss => {
                hosts.iter().for_each(|host| host.allow_restart());
                world.routers.restart(&world, 0, keeps_state);
                is_router_down.store(false, Relaxed);
            }
            Outage::Pause => hosts.iter().for_each(|host| host.set_paused(false)),
            Outage::Isolation | Outage::Partition => {}
        }
    };
    tokio::join!(biased; join_all(links), returning);
}

/// The first router, unless it has failed with its region and is not ready yet, as behind a load balancer.
fn router_in_use(world: &World, is_router_down: &AtomicBool) -> usize {
    usize::from(is_router_down.load(Relaxed) || !world.routers.is_ready(0))
}

/// Increments a counter repeatedly. Describes the first time that it decreases by more than the increments within the
/// lag.
async fn run_counter(
    world: &Arc<World>,
    outage: Outage,
    is_router_down: &AtomicBool,
    is_over: &AtomicBool,
) -> Option<String> {
    let stale_reports = || world.journal.counts().remove(&Event::RegionMayBeStale);
    let earlier_reports = stale_reports();
    let key = format!("c{}", world.next_number());
    let mut client = Client::new(world, Route::Router);
    let mut history: Vec<(rt::Instant, u64)> = Vec::new();
    let mut has_decreased = false;
    while !is_over.load(Relaxed) {
        rt::sleep(client.random.millis(50, 250)).await;
        // Two routers on different sides of a partition may serve different regions.
        let router =
            if outage == Outage::PowerLoss { router_in_use(world, is_router_down) } else { 0 };
        let mut body = increment(world, RETURNING, &key);
        body["ReturnValues"] = json!("ALL_NEW");
        let (result, region) = client.attempt_through(router, Operation::UpdateItem, &body).await;
        let Ok(response) = result else { continue };
        if stale_reports() > earlier_reports {
            return None;
        }
        let value = count_of(&response["Attributes"]);
        let last = history.last().map(|(at, _)| *at);
        let settled = history.iter().rfind(|(at, _)| Some(*at + LAG_MAX) <= last);
        if let Some((_, older)) = settled.filter(|(_, older)| value <= *older) {
            let region = region.map(|at| REGIONS[at]);
            return Some(format!(
                "{key} is {value} in {region:?} through router {router}, although {older} was acknowledged \
                 more than {LAG_MAX:?} before the previous increment"
            ));
        }
        // The increments that the failover has lost within the lag are not lost again while the counter repeats their
        // values. Later decreases forget nothing, or a router that alternates with a stale region would pass.
        if !has_decreased && history.last().is_some_and(|(_, previous)| value <= *previous) {
            history.retain(|(_, older)| *older < value);
            has_decreased = true;
        }
        history.push((rt::now(), value));
        world.journal.count(Event::ReturnChecked);
    }
    None
}

struct RunningRewind {
    id: String,
    keys: Vec<String>,
}

async fn put(client: &mut Client, router: usize, key: &str) -> Option<u64> {
    let value = client.world.next_number();
    let body = json!({"TableName": RETURNING, "Item": tables::item(key, value)});
    client.attempt_through(router, Operation::PutItem, &body).await.0.ok().map(|_| value)
}

/// Writes items, and starts a slow rewind of those writes. Faults can make the rewind impossible.
async fn start_rewind(operator: &mut Session, region: usize) -> Option<RunningRewind> {
    let world = Arc::clone(&operator.world);
    if !world.plan.enables(Event::Rewinds) {
        return None;
    }
    let now_ms = || {
        Some(world.hosts_of(region).iter().find_map(|it| it.node())?.context.options.clock.now_ms())
    };
    let to_ms = now_ms()?;
    operator.pause(600, 600).await;
    let mut client = Client::new(&world, Route::Router);
    let keys = Vec::from_iter((0..REWOUND_ITEMS).map(|_| format!("r{}", world.next_number())));
    for key in &keys {
        put(&mut client, 0, key).await?;
    }
    operator.pause(600, 600).await;
    let request = RewindRequest {
        table: RETURNING.to_owned(),
        to_ms,
        until_ms: Some(now_ms()?),
        items_per_s_max: Some(1),
        ..RewindRequest::default()
    };
    let call = AdminCall::Rewind { call: Box::new(RewindCall::Start(request)), caller: None };
    let started: Rewind =
        decode(&operator.call(|host| host.site.region == region, call).await.ok()?);
    world.journal.event(Event::RewindStarted, &started.id);
    Some(RunningRewind { id: started.id, keys })
}

/// Puts the rewound items again after the failover. Returns the values that were acknowledged.
async fn overwrite(
    world: &Arc<World>,
    rewind: Option<&RunningRewind>,
    is_router_down: &AtomicBool,
) -> BTreeMap<String, u64> {
    let mut client = Client::new(world, Route::Router);
    let mut written = BTreeMap::new();
    rt::sleep(client.random.millis(1_200, 2_500)).await;
    for key in rewind.iter().flat_map(|rewind| &rewind.keys) {
        let router = router_in_use(world, is_router_down);
        if let Some(value) = put(&mut client, router, key).await {
            written.insert(key.clone(), value);
        }
    }
    written
}

async fn await_end(operator: &mut Session, region: usize, rewind: &RunningRewind) {
    loop {
        let call = AdminCall::RewindProgress { id: rewind.id.clone() };
        let progress = operator.call(|host| host.site.region == region, call).await;
        if progress.is_ok_and(|response| decode::<Rewind>(&response).ended_ms.is_some()) {
            return;
        }
        // A later fault can have taken a region out of service, which pauses the rewind.
        fail_back_all(operator).await;
        operator.wait(format!("the rewind {} has not ended", rewind.id)).await;
    }
}

async fn check_overwritten(world: &World, written: &BTreeMap<String, u64>) {
    let winners = world.changes.winners(world.await_table(RETURNING).await);
    for (key, value) in written {
        let winner = winners.get(key);
        if winner.and_then(|change| change.value) != Some(*value) {
            let detail =
                format!("{key}={value} was written after the rewind began, but {winner:?} wins");
            return world.journal.violation("rewinds", detail);
        }
        world.journal.count(Event::RewindChecked);
    }
}

/// Cuts the power of all nodes, and starts the regions at different times. One of them may stay down.
pub async fn cold_start(operator: &mut Session) {
    let world = Arc::clone(&operator.world);
    let _redundancy_guard = world.redundancy.lock().await;
    await_all_active(operator).await;
    let _no_faults = world.fault_lock.write().await;
    if await_common_region(&world).await.is_none() {
        return;
    }
    let regions = world.plan.regions().len();
    let missing = operator.random.chance(600).then(|| operator.random.index(regions));
    world
        .journal
        .event(Event::ColdStart, format_args!("without {:?}", missing.map(|at| REGIONS[at])));
    let (late, early): (Vec<_>, Vec<_>) =
        world.hosts().into_iter().partition(|host| Some(host.site.region) == missing);
    for host in late.iter().chain(&early) {
        host.prevent_restart();
        host.crash(true);
    }
    for host in &early {
        operator.pause(0, 800).await;
        host.allow_restart();
    }
    let deadline = rt::now() + 2 * STALE_WAIT_DEFAULT + START_TIMEOUT;
    let mut client = Client::new(&world, Route::Router);
    while put(&mut client, 0, "cold start").await.is_none() && !serves_anywhere(&world) {
        if rt::now() >= deadline {
            return world
                .journal
                .violation("liveness", "no region serves after a cold start".to_owned());
        }
        rt::sleep(POLL_INTERVAL).await;
    }
    late.iter().for_each(|host| host.allow_restart());
}

/// Whether a load balancer would find a region. A router that shares the links of a missing region may not.
fn serves_anywhere(world: &World) -> bool {
    let mut nodes = world.serving_hosts().into_iter().filter_map(|host| host.node());
    nodes.any(|node| meridian_node::admin::health::region_ready(&node).is_ok())
}
