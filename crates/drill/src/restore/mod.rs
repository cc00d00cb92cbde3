//! `meridian drill restore`: at a known moment a faulty application overwrites and deletes half of
//! the items, and the table is restored to the preceding second, under load.
//!
//! Every item of the restored table is compared with what the clients did: their acknowledged writes
//! before that second must be there, and nothing that began after it.
//!
//! # Invariants
//!
//! - An interrupt ends the drill like any other end: the playground is stopped.
//! - Trials that were completed are reported even if a later one could not be.
//! - Only a wrong item fails the drill, never a slow machine.
//!
//! Tested by the tests of its parts and by running it.

mod args;
pub mod backups;
pub mod bulk;
pub mod judge;
mod lateness;
pub mod ledger;
pub mod moment;
mod pairs;
pub mod scan;
mod site;
mod trial;

use std::collections::BTreeMap;

use anyhow::Context as _;

pub use args::RestoreArgs;

use crate::calibration;
use crate::cli::args::Shell;
use crate::cli::progress::Progress;
use crate::cluster::playground::Shape;
use crate::report::{Report, TrialReport};
use crate::safety::session::Session;
use backups::Backups;
use pairs::Pair;
use site::{STEPS_BEFORE, STEPS_PER_TRIAL, Site};

/// The region of the playground.
const REGION: &str = "us-east-1";

/// What the drill found so far.
#[derive(Default)]
struct Found {
    trials: Vec<TrialReport>,
    /// How far the latest restorable time was behind under the steady load, in milliseconds.
    behind_ms: Vec<f64>,
    pairs: Vec<Pair>,
    /// The nodes' own measure of that: bounds of p50 and p99, in seconds.
    metric_s: Option<(f64, f64)>,
}

/// Runs the drill, which passes only if every item of every trial is as it was.
pub async fn run(args: RestoreArgs, shell: &Shell) -> anyhow::Result<Report> {
    anyhow::ensure!(
        args.pairs == 0 || args.restore_bytes_per_s_max > 0 || shell.cluster.is_some(),
        "--pairs requires a rate limit for restores; give --restore-bytes-per-s-max"
    );
    let seed = args.seed.unwrap_or_else(rand::random);
    let parts = u64::from(args.trials) + u64::from(args.pairs);
    let progress = Progress::new(parts * STEPS_PER_TRIAL + STEPS_BEFORE);
    progress.say(&format!("seed {seed}"));
    let shape = Shape {
        regions: vec![REGION.to_owned()],
        nodes_per_region: args.nodes_per_region,
        latency_ms: 0,
        engine: args.engine.clone(),
        data_dir: args.data_dir.clone(),
        partitions: Some(args.partitions),
        restore_bytes_per_s_max: args.restore_bytes_per_s_max,
        ..Shape::default()
    };
    let mut report = Report {
        scenario: "restore".to_owned(),
        fault: "bad-program".to_owned(),
        seed: Some(seed),
        rate: args.rate(),
        objectives: args.limits.over(Default::default()),
        ..Report::default()
    };
    let mut found = Found::default();
    let drill = async |session: &Session, report: &mut Report| {
        let mut site = Site::new(&args, session, seed, progress.clone());
        if args.rate.is_none() {
            let (operator, table) = (&session.operator, &session.table);
            let rate =
                calibration::on_scratch_table(operator, table, args.rate(), &progress, report);
            site.args.rate = Some(rate.await?);
        }
        report.settings = settings(&site, shell);
        perform(&mut site, &mut found).await
    };
    let limits = (&args.access, args.limits.abort_unless.as_deref(), args.report.as_path());
    let ground = (shell.cluster.as_deref(), &shape);
    let recorder = Session::run(ground, limits, &progress, &mut report, drill).await?;
    let mut report = Report { measures: measures(&found), trials: found.trials, ..report };
    recorder.record(&mut report).await;
    Ok(report)
}

async fn perform(site: &mut Site, found: &mut Found) -> anyhow::Result<()> {
    site.fill().await?;
    site.progress.step("enabling point-in-time recovery");
    Backups::of(site)?.turn_on().await?;
    for number in 0..site.args.trials {
        site.progress.part(format!("trial {}/{}", number + 1, site.args.trials));
        let trial = trial::run(site, number).await;
        let (trial, behind) = trial.with_context(|| format!("trial {}", number + 1))?;
        site.progress.say(&told(number, &trial));
        site.progress.reach(u64::from(number + 1) * STEPS_PER_TRIAL + STEPS_BEFORE);
        found.trials.push(trial);
        found.behind_ms.extend(behind);
    }
    pairs::run(site, &mut found.pairs).await?;
    let (half, most) = (lateness::metric(site, 50.0).await?, lateness::metric(site, 99.0).await?);
    found.metric_s = half.zip(most);
    Ok(())
}

fn told(number: u32, report: &TrialReport) -> String {
    let measure = |name: &str| report.measures.get(name).copied().unwrap_or(0.0);
    let mut text = format!(
        "trial {}: first read after {:.0} ms, {:.1} MB/s; {} items lost, {} wrong, {} extra",
        number + 1,
        report.trial.rto_ms.unwrap_or(f64::INFINITY),
        measure("restore_mb_per_s"),
        report.trial.lost,
        measure("items_wrong"),
        measure("items_extra"),
    );
    for finding in &report.findings {
        text.push_str("\n  ");
        text.push_str(finding);
    }
    text
}

fn settings(site: &Site, shell: &Shell) -> Vec<(String, String)> {
    let args = &site.args;
    let limit = match args.restore_bytes_per_s_max {
        0 => "none".to_owned(),
        limit => format!("{limit} bytes/s on each node"),
    };
    let mut settings = vec![
        ("trials", args.trials.to_string()),
        ("items", format!("{}, {} bytes of padding each", args.items, args.item_bytes)),
        ("load", format!("{0} writes/s, a tenth deletes, and {0} reads/s, open loop", args.rate())),
        ("clients", format!("{}, 1 s timeout, no retries", args.clients)),
        ("table", site.table.clone()),
    ];
    // The flags describe only a playground that the drill starts.
    if shell.cluster.is_none() {
        settings.extend([
            ("partitions of a table", args.partitions.to_string()),
            ("limit of restores", limit),
        ]);
    }
    settings.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

fn measures(found: &Found) -> BTreeMap<String, Vec<f64>> {
    let mut measures = BTreeMap::new();
    let mut add = |name: &str, values: Vec<f64>| {
        if !values.is_empty() {
            measures.insert(name.to_owned(), values);
        }
    };
    let of = |of: fn(&Pair) -> f64| found.pairs.iter().map(of).collect::<Vec<f64>>();
    add("latest_restorable_behind_ms", found.behind_ms.clone());
    add("metric_archive_lag_p50_s_below", found.metric_s.map(|one| one.0).into_iter().collect());
    add("metric_archive_lag_p99_s_below", found.metric_s.map(|one| one.1).into_iter().collect());
    add("pair_p99_ms_alone", of(|pair| pair.alone_ms));
    add("pair_p99_ms_beside", of(|pair| pair.beside_ms));
    add("pair_p99_ratio", of(|pair| pair.beside_ms / pair.alone_ms));
    add("pair_beside_s", of(|pair| pair.beside_s));
    measures
}
