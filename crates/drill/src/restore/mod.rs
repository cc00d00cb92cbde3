//! `meridian drill restore`: at a known moment a faulty application overwrites and deletes half of
//! the items, and the table is restored to the preceding second, under load.
//!
//! Every item of the restored table is compared with the clients' history. It must contain the writes that were
//! acknowledged before that second, and no write that began after it.
//!
//! # Invariants
//!
//! - The playground is stopped however the drill ends, also after an interrupt.
//! - Trials that were completed are reported even if a later one could not be.
//! - Only a wrong item fails the drill, never a slow machine.
//!
//! Tested by the tests of its parts and by `tests/operations/drills/test_builtin_drills.py`.

mod args;
pub mod backups;
pub mod bulk;
mod context;
pub mod cutoff;
pub mod judge;
pub mod ledger;
mod pairs;
mod recovery_lag;
pub mod scan;
mod trial;

use std::collections::BTreeMap;

pub use args::RestoreArgs;

use crate::cli::progress::Progress;
use crate::cli::schedule::ScheduleArgs;
use crate::cluster::playground::PlaygroundConfig;
use crate::driver::trials::{Trials, run_trials};
use crate::driver::{Driver, calibration};
use crate::report::{Report, TrialReport, count_of};
use crate::safety::session::{Session, SessionOptions, show_plan};
use backups::Backups;
use context::RestoreContext;
use pairs::Pair;

pub const SCENARIO: &str = "restore";
/// The region of the playground.
const REGION: &str = "us-east-1";

/// The measurements that belong to no single trial.
#[derive(Default)]
struct Measurements {
    /// How far the latest restorable time was behind under the steady load, in milliseconds.
    behind_ms: Vec<f64>,
    pairs: Vec<Pair>,
    /// Upper bounds on the median and the 99th percentile of the same lag in the nodes' metric, in seconds.
    metric_s: Option<(f64, f64)>,
}

/// Runs the drill, which passes only if every restored item of every trial is correct.
pub async fn run(args: RestoreArgs, driver: &mut Driver<'_>) -> anyhow::Result<()> {
    let is_playground = driver.cluster_file.is_none();
    anyhow::ensure!(
        args.pairs == 0 || args.restore_bytes_per_s_max > 0 || !is_playground,
        "--pairs requires a rate limit for restores; give --restore-bytes-per-s-max"
    );
    let seed = args.seed.unwrap_or_else(rand::random);
    let playground = PlaygroundConfig {
        regions: vec![REGION.to_owned()],
        nodes_per_region: args.nodes_per_region,
        latency_ms: 0,
        engine: args.engine.clone(),
        data_dir: args.data_dir.clone(),
        partitions: Some(args.partitions),
        restore_bytes_per_s_max: args.restore_bytes_per_s_max,
        ..PlaygroundConfig::default()
    };
    driver.report = Report {
        scenario: SCENARIO.to_owned(),
        fault: "bad-program".to_owned(),
        seed: Some(seed),
        rate: args.rate(),
        objectives: args.limits.with_defaults(Default::default()),
        ..Report::default()
    };
    let progress =
        driver.start_progress(RestoreTrials::steps(args.trials.saturating_add(args.pairs)));
    let mut measurements = Measurements::default();
    let drill = async |session: &Session, report: &mut Report| {
        let region = session.clients_region().await?;
        show_plan(report, &progress, plan(&args, &session.table));
        session.confirm(&progress).await?;
        let mut context =
            RestoreContext::new(&args, session, region, seed, progress.clone(), is_playground);
        if args.rate.is_none() {
            let rate =
                calibration::calibrate_on_scratch_table(session, args.rate(), &progress, report);
            context.args.rate = Some(rate.await?);
        }
        report.settings = settings(&context);
        perform(&mut context, &mut measurements, report).await
    };
    let options = SessionOptions {
        access: &args.access,
        schedule: &ScheduleArgs::default(),
        abort_unless: args.limits.abort_unless.as_deref(),
        mode: args.mode,
    };
    driver.with_session(&playground, options, &progress, drill).await?;
    driver.report.measures = measures(&measurements);
    Ok(())
}

fn plan(args: &RestoreArgs, table: &str) -> Vec<String> {
    let items = count_of(u64::from(args.items), "item");
    let trials = count_of(u64::from(args.trials), "trial");
    vec![
        format!("Create the table {table} with {items} and point-in-time recovery."),
        format!(
            "Run {trials}: damage half of the items under load, and restore the preceding second."
        ),
        "Check each restored item against the clients' history, and delete the tables.".to_owned(),
    ]
}

async fn perform(
    context: &mut RestoreContext,
    measurements: &mut Measurements,
    report: &mut Report,
) -> anyhow::Result<()> {
    context.fill().await?;
    context.progress.step("enabling point-in-time recovery");
    Backups::of(context)?.enable_recovery().await?;
    let count = context.args.trials;
    run_trials(
        &mut RestoreTrials { context, behind_ms: &mut measurements.behind_ms },
        count,
        report,
    )
    .await?;
    pairs::run(context, &mut measurements.pairs).await?;
    let p50 = recovery_lag::lag_metric_bound(context, 50.0).await?;
    let p99 = recovery_lag::lag_metric_bound(context, 99.0).await?;
    measurements.metric_s = p50.zip(p99);
    Ok(())
}

struct RestoreTrials<'a> {
    context: &'a mut RestoreContext,
    /// Collects the lag samples of all trials.
    behind_ms: &'a mut Vec<f64>,
}

impl Trials for RestoreTrials<'_> {
    const STEPS_BEFORE: u64 = 3;
    const STEPS_PER_TRIAL: u64 = 8;

    fn progress(&mut self) -> &mut Progress {
        &mut self.context.progress
    }

    async fn run_trial(&mut self, number: u32, _: &mut Report) -> anyhow::Result<TrialReport> {
        let (trial, behind_ms) = trial::run(self.context, number).await?;
        self.behind_ms.extend(behind_ms);
        Ok(trial)
    }

    fn summary(report: &TrialReport, _: &Report) -> String {
        let measure = |name: &str| report.measures.get(name).copied().unwrap_or(0.0);
        format!(
            "first read after {:.0} ms, {:.1} MB/s; {} items lost, {} wrong, {} extra",
            report.trial.rto_ms.unwrap_or(f64::INFINITY),
            measure("restore_mb_per_s"),
            report.trial.lost,
            measure("items_wrong"),
            measure("items_extra")
        )
    }
}

fn settings(context: &RestoreContext) -> Vec<(String, String)> {
    let args = &context.args;
    let limit = match args.restore_bytes_per_s_max {
        0 => "none".to_owned(),
        limit => format!("{limit} bytes/s on each node"),
    };
    let mut settings = vec![
        ("region", context.region.clone()),
        ("trials", args.trials.to_string()),
        ("items", format!("{}, {} bytes of padding each", args.items, args.item_bytes)),
        ("load", format!("{0} writes/s, a tenth deletes, and {0} reads/s, open loop", args.rate())),
        ("clients", format!("{}, 1 s timeout, no retries", args.clients)),
        ("table", context.table.clone()),
    ];
    // The flags describe only a playground that the drill starts.
    if context.is_playground {
        settings.extend([
            ("partitions of a table", args.partitions.to_string()),
            ("limit of restores", limit),
        ]);
    }
    settings.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

fn measures(measurements: &Measurements) -> BTreeMap<String, Vec<f64>> {
    let mut measures = BTreeMap::new();
    let mut add = |name: &str, values: Vec<f64>| {
        if !values.is_empty() {
            measures.insert(name.to_owned(), values);
        }
    };
    let of = |of: fn(&Pair) -> f64| measurements.pairs.iter().map(of).collect::<Vec<f64>>();
    add("latest_restorable_behind_ms", measurements.behind_ms.clone());
    add(
        "metric_archive_lag_p50_s_below",
        measurements.metric_s.map(|bounds| bounds.0).into_iter().collect(),
    );
    add(
        "metric_archive_lag_p99_s_below",
        measurements.metric_s.map(|bounds| bounds.1).into_iter().collect(),
    );
    add("pair_p99_ms_alone", of(|pair| pair.alone_ms));
    add("pair_p99_ms_beside", of(|pair| pair.beside_ms));
    add("pair_p99_ratio", of(|pair| pair.beside_ms / pair.alone_ms));
    add("pair_beside_s", of(|pair| pair.beside_s));
    measures
}
