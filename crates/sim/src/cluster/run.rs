//! One run: the cluster is set up, faults and operator actions hit it under load, and then it must
//! become healthy and hold the right data. The run ends at the first violation.

use crate::cluster::bugs::Bug;
use crate::cluster::faults;
use crate::cluster::faults::targeted::TargetedFaults;
use crate::cluster::hosts::shared_environment::SharedEnvironment;
use crate::cluster::operator::session::Session;
use crate::cluster::operator::{
    backups, clock_steps, failback, jobs, nodes, procedures, regions, rpo_limit, setup, splits,
    strong, triggers, upgrade,
};
use crate::cluster::outcome::Outcome;
use crate::cluster::plan::{Plan, When};
use crate::cluster::properties::convergence::{eventually, within};
use crate::cluster::properties::{cleanup, contents, health, monitor, routers};
use crate::cluster::record::event::Event;
use crate::cluster::record::journal::Journal;
use crate::cluster::record::log_capture::capture;
use crate::cluster::workload::join_results;
use crate::cluster::world::World;
use crate::environment::disk;
use crate::environment::runtime::simulate;
use crate::random::Random;
use crate::violation::Violation;
use meridian_runtime as rt;
use meridian_runtime::Knobs;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tracing_subscriber::filter::Targets;

/// The bound of `liveness`: from the last fault until the operator is done and the cluster is
/// healthy. It allows for one failback that times out. The setup has the same bound.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(240);
/// How long a cluster whose tables are complete may take to delete what is no longer needed.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the clients continue after the fault phase.
const LOAD_AFTER_FAULTS: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const SHARD_INTERVAL_MS: u64 = 15_000;
/// Unoptimized futures of a node need more than a thread's default.
pub(super) const STACK_BYTES: usize = 32 << 20;

#[derive(Debug, Clone, Default)]
pub struct Settings {
    pub bug: Option<Bug>,
    /// Prints the whole timeline to stderr, with the nodes' messages from INFO up and those that
    /// this selects. It does not change the run.
    pub log: Option<Targets>,
    /// The numbers of the steps to take; all if absent.
    pub steps: Option<BTreeSet<usize>>,
    /// Selects one of the orders of tasks with which the plan can run.
    pub schedule: u64,
}

impl Settings {
    pub fn plan(&self, seed: u64) -> Plan {
        let mut plan = Plan::of(seed);
        self.steps.iter().for_each(|numbers| plan.keep_steps(numbers));
        plan
    }
}

/// Runs a seed on a thread of its own, so that no thread-local state carries over from another.
pub fn run(seed: u64, settings: &Settings) -> Outcome {
    let settings = settings.clone();
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
    let thread = thread
        .spawn(move || run_on_current_thread(seed, settings))
        .expect("the system can spawn a thread");
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn run_on_current_thread(seed: u64, settings: Settings) -> Outcome {
    let plan = settings.plan(seed);
    let Settings { bug, log, schedule, .. } = settings;
    rt::set_knobs(Knobs {
        planted: bug.map(|bug| bug.planted),
        idle_before_sleep: plan.idle_before_sleep,
        index_batch_interval: plan.index_batch_interval,
        feature_level: Some(plan.feature_level.0),
        point_cost_max: plan.point_cost_max,
        shard_interval_ms: plan.enables(Event::ShardRollover).then_some(SHARD_INTERVAL_MS),
        batch_size_max: plan.batch_size_max,
        step_bytes: plan.step_bytes,
    });
    disk::set_sync_ms_max(plan.sync_ms_max);
    disk::set_stalls(false);
    let (mut outcome, panics) = simulate(Random::new(seed, schedule).any(), async {
        let journal = Arc::new(Journal::new(log.is_some()));
        let _capturing = capture(Arc::clone(&journal), log);
        journal.note(format_args!("{plan:?}"));
        let shared_environment = SharedEnvironment::new(plan, Arc::clone(&journal));
        let scenario = rt::spawn(async { scenario(World::start(shared_environment)).await });
        while !scenario.is_finished() && !journal.is_violated() && !rt::has_panicked() {
            rt::sleep(POLL_INTERVAL).await;
        }
        Outcome {
            seed,
            violations: journal.violations(),
            timeline: journal.timeline(),
            begun_steps: journal.begun_steps(),
            trace_hash: rt::trace_hash(),
            coverage: journal.coverage(),
        }
    });
    // A panic is the likely cause of any other violation.
    outcome.violations.splice(0..0, panics);
    outcome
}

/// Reports a violation of `liveness`, and never returns, unless `work` ends in time.
async fn with_liveness_timeout<T>(world: &World, what: &str, work: impl Future<Output = T>) -> T {
    // The future outlives the timeout, so that the journal still records what it waits for.
    let mut work = Box::pin(work);
    if let Ok(result) = rt::timeout(LIVENESS_TIMEOUT, &mut work).await {
        return result;
    }
    let detail =
        format!("{what} takes more than {LIVENESS_TIMEOUT:?}; {}", world.journal.waiting());
    world.journal.violation("liveness", detail);
    std::future::pending().await
}

async fn scenario(world: Arc<World>) {
    let plan = &world.plan;
    plan.enabled_events().for_each(|event| world.journal.count(event));
    let standing = plan.steps.iter().filter(|step| step.when == When::Throughout);
    standing.for_each(|step| world.journal.begin_step(step));
    let targeted = TargetedFaults::install(&world);
    rt::spawn(monitor::run(Arc::clone(&world)));
    let early_faults = faults::run(&world, &targeted);
    tokio::join!(biased; early_faults, with_liveness_timeout(&world, "the setup", setup::run(&world)));
    with_liveness_timeout(&world, "setting the RPO limit", rpo_limit::set(&world)).await;
    let settings =
        with_liveness_timeout(&world, "the first settings", procedures::set_up(&world)).await;

    world.is_fault_phase.store(true, Relaxed);
    world.agenda.begin_load();
    let mut workloads =
        Vec::from_iter(plan.workloads().map(|it| rt::spawn((it.run)(Arc::clone(&world)))));
    workloads.push(rt::spawn(procedures::run(Arc::clone(&world), settings)));
    let modes = Arc::new(strong::Modes::new(&world, targeted.clone()));
    let mut operators = vec![
        rt::spawn(regions::run(Arc::clone(&world), Arc::clone(&modes))),
        rt::spawn(nodes::run(Arc::clone(&world))),
        rt::spawn(splits::run(Arc::clone(&world))),
        rt::spawn(upgrade::run(Arc::clone(&world))),
        rt::spawn(jobs::run(Arc::clone(&world))),
    ];
    if plan.strong.is_some() {
        operators.push(rt::spawn(strong::run(Arc::clone(&world), Arc::clone(&modes))));
    }
    let stages = async {
        rt::sleep(plan.duration()).await;
        world.is_fault_phase.store(false, Relaxed);
        rt::sleep(LOAD_AFTER_FAULTS).await;
        world.end_load.send_replace(true);
    };
    tokio::join!(biased; faults::run(&world, &targeted), stages);
    world.journal.note("the faults and the load have ended");

    let recovery = async {
        join_results(operators).await;
        let checks = join_results(workloads).await;
        // A fault that an operator has injected can outlast that operator.
        drop(world.fault_lock.write().await);
        routers::await_convergence(&world).await;
        become_healthy(&world).await;
        if modes.finish(&world).await {
            become_healthy(&world).await;
        }
        upgrade::finish(&world).await;
        checks
    };
    let checks = with_liveness_timeout(&world, "the recovery", recovery).await;
    with_liveness_timeout(
        &world,
        "the final checks",
        join_results(checks.into_iter().map(rt::spawn).collect()),
    )
    .await;
    converge(&world).await;
    if plan.awaits_cleanup {
        let attempts = within(&world, CLEANUP_TIMEOUT);
        while attempts.should_retry("cleanup", cleanup::check(&world).await).await {}
        world.journal.count(Event::CleanupFinished);
    }
    with_liveness_timeout(&world, "the comparison of replicas", contents::check_replicas(&world))
        .await;
    with_liveness_timeout(&world, "the steps of all clocks", clock_steps::run(&world)).await;
    with_liveness_timeout(&world, "the passing of days", backups::retention::run(&world)).await;
    with_liveness_timeout(&world, "the sharing of objects", backups::sharing::run(&world)).await;
}

async fn become_healthy(world: &Arc<World>) {
    let mut operator = Session::new(world, "health");
    loop {
        failback::fail_back_all(&mut operator).await;
        match health::check_health(world) {
            Ok(()) if !world.routers.are_serving() => operator.wait("a router has no region").await,
            Ok(()) => return world.journal.note("the cluster is healthy"),
            Err(reason) => operator.wait(reason).await,
        }
    }
}

async fn converge(world: &Arc<World>) {
    let attempts = eventually(world);
    while let Err(Violation { property, detail }) =
        contents::check(world).await.and_then(|()| triggers::check(world))
        && attempts.should_retry(property, Err(detail)).await
    {}
}
