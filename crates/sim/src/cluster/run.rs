//! One run: the cluster is set up, faults and operator actions hit it under load, and then it must
//! become healthy and hold the right data. The run ends at the first violation.

use crate::cluster::bugs::Bug;
use crate::cluster::faults;
use crate::cluster::faults::targeted::TargetedFaults;
use crate::cluster::hosts::surroundings::Surroundings;
use crate::cluster::operator::session::Session;
use crate::cluster::operator::{
    backups, failback, jobs, nodes, regions, replicas, rpo_limit, setup, splits, strong, tables,
    triggers, upgrade,
};
use crate::cluster::outcome::{Coverage, Outcome};
use crate::cluster::plan::Plan;
use crate::cluster::properties::{cleanup, contents, health, monitor, routers};
use crate::cluster::record::event::{Event, Kind};
use crate::cluster::record::journal::Journal;
use crate::cluster::record::log_capture::capture;
use crate::cluster::workload::client::{Client, Route};
use crate::cluster::workload::stream::Consumer;
use crate::cluster::workload::tables::{ITEMS, REGISTERS, SESSIONS, STRONG};
use crate::cluster::workload::{
    accounts, cold_items, counters, expiry, fixed, global, moves, registers, vectors,
};
use crate::cluster::world::World;
use crate::environment::disk;
use crate::environment::runtime::simulate;
use crate::violation::Violation;
use futures_util::future::join_all;
use meridian_runtime as rt;
use meridian_runtime::{JoinHandle, Knobs};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tracing_subscriber::filter::Targets;

/// The bound of `liveness`: from the last fault until the operator is done and the cluster is
/// healthy. It allows for one failback that times out. The setup has the same bound.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(240);
/// How long a healthy cluster may take until its tables, indexes and stream are complete.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long it may then take to delete what is no longer needed.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the clients go on after the last fault has begun.
const LOAD_AFTER_FAULTS: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const SHARD_INTERVAL_MS: u64 = 15_000;
/// Unoptimized futures of a node need more than a thread's default.
const STACK_BYTES: usize = 32 << 20;

#[derive(Debug, Clone, Default)]
pub struct Settings {
    pub bug: Option<Bug>,
    /// Prints the whole timeline to stderr, with the nodes' messages from INFO up and those that
    /// this selects. It does not change the run.
    pub log: Option<Targets>,
}

/// Runs a seed on a thread of its own, so that no thread-local state carries over from another.
pub fn run(seed: u64, settings: &Settings) -> Outcome {
    let settings = settings.clone();
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
    let thread = thread.spawn(move || run_here(seed, settings)).expect("the system has a thread");
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn run_here(seed: u64, Settings { bug, log }: Settings) -> Outcome {
    let plan = Plan::of(seed);
    rt::set_knobs(Knobs {
        planted: bug.map(|bug| bug.planted),
        idle_before_sleep: plan.idle_before_sleep,
        index_batch_interval: plan.index_batch_interval,
        feature_level: Some(plan.feature_level.0),
        point_cost_max: plan.point_cost_max,
        shard_interval_ms: plan.enables(Event::ShardRollover).then_some(SHARD_INTERVAL_MS),
    });
    disk::set_sync_ms_max(plan.sync_ms_max);
    disk::set_stalls(false);
    let (mut outcome, panics) = simulate(seed, async {
        let journal = Arc::new(Journal::new(log.is_some()));
        let _capturing = capture(Arc::clone(&journal), log);
        journal.note(format_args!("{plan:?}"));
        let surroundings = Surroundings::new(plan, Arc::clone(&journal));
        let scenario = rt::spawn(async { scenario(World::start(surroundings)).await });
        while !scenario.is_finished() && !journal.is_violated() && !rt::has_panicked() {
            rt::sleep(POLL_INTERVAL).await;
        }
        Outcome {
            seed,
            violations: journal.violations(),
            timeline: journal.timeline(),
            trace_hash: rt::trace_hash(),
            coverage: Coverage::of_run(journal.elapsed_ms(), journal.counts()),
        }
    });
    // A panic is the likely cause of any other violation.
    outcome.violations.splice(0..0, panics);
    outcome
}

/// Reports a violation of `liveness`, and never returns, unless `work` ends in time.
async fn bounded<T>(world: &World, what: &str, work: impl Future<Output = T>) -> T {
    // It outlives the timeout, so that the journal still knows what it waits for.
    let mut work = Box::pin(work);
    if let Ok(result) = rt::timeout(LIVENESS_TIMEOUT, &mut work).await {
        return result;
    }
    let detail =
        format!("{what} takes more than {LIVENESS_TIMEOUT:?}; {}", world.journal.waiting());
    world.journal.violation("liveness", detail);
    std::future::pending().await
}

/// The results of tasks. A task that panics has none, and the runtime reports the panic.
async fn results<T>(tasks: Vec<JoinHandle<T>>) -> Vec<T> {
    join_all(tasks).await.into_iter().flatten().collect()
}

async fn scenario(world: Arc<World>) {
    let plan = &world.plan;
    plan.enabled(Kind::Shape).for_each(|shape| world.journal.count(shape));
    let targeted = TargetedFaults::install(&world);
    rt::spawn(monitor::run(Arc::clone(&world)));
    let early = if plan.has_early_faults { plan.duration / 2 } else { Duration::ZERO };
    let early_faults = faults::run(&world, rt::now() + early);
    tokio::join!(biased; early_faults, bounded(&world, "the setup", setup::run(&world)));
    bounded(&world, "setting the RPO limit", rpo_limit::set(&world)).await;
    let items = world.await_table(ITEMS).await;

    world.is_turbulent.store(true, Relaxed);
    let client = |route| Client::new(&world, route);
    let at_home = || client(Route::Region(plan.home));
    let mut writers = vec![rt::spawn(global::write_items(client(Route::Router), ITEMS))];
    for route in world.plan.regions().map(Route::Region) {
        writers.push(rt::spawn(global::write_items(client(route), ITEMS)));
        writers.push(rt::spawn(global::write_rarely(client(route))));
        rt::spawn(global::write_scratch(client(route)));
    }
    if plan.enables(Event::TimeToLive) {
        let clients = plan.regions().map(|region| client(Route::Region(region)));
        writers.extend(clients.map(|client| rt::spawn(expiry::write(client, ITEMS))));
        writers.push(rt::spawn(expiry::write(at_home(), SESSIONS)));
    }
    let histories =
        (1..=3).map(|number| rt::spawn(registers::run(at_home(), REGISTERS, number))).collect();
    let receipts = (0..2).map(|_| rt::spawn(accounts::run(at_home()))).collect();
    rt::spawn(fixed::read(at_home()));
    if plan.enables(Event::VectorIndex) {
        for region in plan.regions() {
            rt::spawn(vectors::read(client(Route::Region(region))));
        }
    }
    let mut consumers = vec![rt::spawn(Consumer::run(at_home(), ITEMS))];
    let mut operators = vec![
        rt::spawn(regions::run(Arc::clone(&world), items)),
        rt::spawn(counters::run(Arc::clone(&world))),
        rt::spawn(moves::run(Arc::clone(&world))),
        rt::spawn(nodes::run(Arc::clone(&world))),
        rt::spawn(splits::run(Arc::clone(&world))),
        rt::spawn(tables::change(Arc::clone(&world))),
        rt::spawn(tables::restore(Arc::clone(&world), ITEMS, plan.home)),
        rt::spawn(upgrade::run(Arc::clone(&world))),
        rt::spawn(backups::run(Arc::clone(&world))),
        rt::spawn(triggers::run(Arc::clone(&world))),
        rt::spawn(replicas::run(Arc::clone(&world))),
        rt::spawn(cold_items::run(Arc::clone(&world))),
        rt::spawn(jobs::run(Arc::clone(&world))),
    ];
    let mut strong_histories = Vec::new();
    if let Some(table) = plan.strong {
        let routes = table.replicas().map(Route::Region).chain([Route::Router]);
        for (number, route) in (1..).zip(routes) {
            writers.push(rt::spawn(global::write_items(client(route), STRONG)));
            strong_histories.push(rt::spawn(registers::run(client(route), STRONG, number)));
        }
        // The other regions lose their streams and archives with their replicas.
        for region in table.replicas().filter(|region| *region == plan.home || !table.changes_mode)
        {
            consumers.push(rt::spawn(Consumer::run(client(Route::Region(region)), STRONG)));
            if region == plan.home || !plan.enables(Event::RegionDestroyed) {
                operators.push(rt::spawn(tables::restore(Arc::clone(&world), STRONG, region)));
            }
        }
        operators.push(rt::spawn(strong::run(Arc::clone(&world), table)));
    }
    let end = rt::now() + plan.duration;
    let phases = async {
        rt::sleep_until(end).await;
        world.is_turbulent.store(false, Relaxed);
        rt::sleep(LOAD_AFTER_FAULTS).await;
        world.end_load.send_replace(true);
    };
    tokio::join!(biased; faults::run(&world, end), phases, targeted.run(&world, end));
    world.journal.note("the faults and the load have ended");

    let recovery = async {
        results(operators).await;
        let (told, history) = (results(writers).await, results(histories).await.concat());
        let (receipts, consumers) = (results(receipts).await.concat(), results(consumers).await);
        let strong_history = results(strong_histories).await.concat();
        routers::await_convergence(&world).await;
        become_healthy(&world).await;
        upgrade::finish(&world).await;
        triggers::finish(&world).await;
        registers::check(&world, at_home(), REGISTERS, history).await;
        if plan.strong.is_some() {
            registers::check(&world, at_home(), STRONG, strong_history).await;
        }
        accounts::check(&world, at_home(), receipts).await;
        (told, consumers)
    };
    let (told, mut consumers) = bounded(&world, "the recovery", recovery).await;
    if plan.enables(Event::TimeToLive) {
        expiry::check(&world).await;
    }
    converge(&world, &mut consumers).await;
    global::check(&world, &told.into_iter().flatten().collect::<Vec<_>>());
    if plan.awaits_cleanup {
        await_cleanup(&world).await;
    }
    bounded(&world, "the comparison of replicas", contents::check_replicas(&world)).await;
}

async fn become_healthy(world: &Arc<World>) {
    let mut operator = Session::new(world, "health");
    loop {
        failback::return_all(&mut operator).await;
        match health::health(world) {
            Ok(()) if !world.routers.are_serving() => operator.wait("a router has no region").await,
            Ok(()) => return world.journal.note("the cluster is healthy"),
            Err(why) => operator.wait(why).await,
        }
    }
}

async fn converge(world: &Arc<World>, consumers: &mut [Consumer]) {
    let deadline = rt::now() + CONVERGENCE_TIMEOUT;
    loop {
        let mut result = contents::check(world).await.and_then(|()| triggers::check(world));
        for consumer in &mut *consumers {
            let streamed = consumer.difference().await;
            result =
                result.and(streamed.map_err(|detail| Violation { property: "streams", detail }));
        }
        match result {
            Ok(()) => return,
            Err(Violation { property, detail }) if rt::now() >= deadline => {
                return world.journal.violation(property, detail);
            }
            Err(_) => rt::sleep(4 * POLL_INTERVAL).await,
        }
    }
}

async fn await_cleanup(world: &World) {
    let deadline = rt::now() + CLEANUP_TIMEOUT;
    while let Err(why) = cleanup::check(world).await {
        if rt::now() >= deadline {
            return world.journal.violation("cleanup", why);
        }
        rt::sleep(2 * POLL_INTERVAL).await;
    }
    world.journal.count(Event::CleanupFinished);
}
