//! `meridian drill`: checks the cluster, runs the trials, undoes the drill's changes, and reports.
//!
//! # Invariants
//!
//! - A report is written however the drill ends, so that no earlier report is taken for this one's.
//! - The exit status is the report's verdict.
//!
//! Tested by `rehearsal.rs` on a cluster in memory.

use std::cell::Cell;
use std::path::Path;
use std::process::ExitCode;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use crate::cli::quick_build::print_quick_build_notice;
use anyhow::Context as _;
use meridian_client::cluster_file::Cluster;
use meridian_client::operator_key;

use crate::calibration::{self, Calibration};
use crate::cli::args::{Common, CompareArgs, LoadArgs, LoadSettings, Output, Shell};
use crate::cli::command::{DrillArgs, DrillCommand};
use crate::cli::progress::Progress;
use crate::cluster::admin;
use crate::cluster::playground::Shape;
use crate::faults::plan;
use crate::growth;
use crate::measure::rpo_rto::Past;
use crate::region_rebuild;
use crate::report::compare::Comparison;
use crate::report::{Ending, Objectives, Report, TrialReport, history};
use crate::restore;
use crate::safety::session::{Session, warn};
use crate::safety::{cleanup, preflight};
use crate::scenario::{Scenario, Workload, chaos, file, presets};
use crate::trials::stage::{POOL_KEYS, Stage};
use crate::trials::{node_loss, region_trial, transactions, user_workload};
use crate::unattended::{self, Impact};
use crate::vault_recovery;
use crate::workload::load::Writers;
use crate::workload::record::Clock;
use crate::workload::user_command::UserCommand;
use crate::workload::{rpo_limit, table};

/// Regions of a playground for region drills, as `meridian playground` has them.
const REGIONS: [&str; 3] = ["us-east-1", "eu-west-1", "ap-northeast-1"];
/// Shortest wait for the cluster to be healthy before a trial.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(60);
/// The default of `--p99-limit`.
const LATENCY_LIMIT: Duration = Duration::from_millis(500);
/// Steps of the progress bar that a trial has at most.
const STEPS_PER_TRIAL: u64 = 6;

/// Runs a drill; success only if nothing was lost and everything was found in order.
pub async fn run(args: DrillArgs, shell: Shell) -> anyhow::Result<ExitCode> {
    if !matches!(args.command, DrillCommand::Cleanup(_) | DrillCommand::Compare(_)) {
        print_quick_build_notice();
    }
    let (scenario, home, common) = match args.command {
        DrillCommand::Run(args) => (file::read(&args.file), args.region, args.common),
        DrillCommand::Chaos(args) => (Ok(chaos::scenario(args.minutes)), None, args.common),
        DrillCommand::RegionLoss(args) => {
            (Ok(presets::region_loss(args.fault)), args.lose, args.common)
        }
        DrillCommand::Evacuate(args) => (Ok(presets::evacuate()), args.lose, args.common),
        DrillCommand::NodeLoss(args) => (Ok(presets::node_loss(args.fault)), None, args.common),
        DrillCommand::Transactions(args) => {
            (Ok(presets::transactions(args.fault)), None, args.common)
        }
        DrillCommand::Restore(args) => {
            let directory = args.report.clone();
            history::keep(&directory)?;
            return conclude(&restore::run(args, &shell).await?, &directory, &shell);
        }
        DrillCommand::VaultRecovery(args) => {
            let directory = args.report.clone();
            history::keep(&directory)?;
            return conclude(&vault_recovery::run(args, &shell).await?, &directory, &shell);
        }
        DrillCommand::RegionRebuild(args) => {
            let directory = args.report.clone();
            history::keep(&directory)?;
            return conclude(&region_rebuild::run(args, &shell).await?, &directory, &shell);
        }
        DrillCommand::Growth(args) => {
            let directory = args.report.clone();
            history::keep(&directory)?;
            return conclude(&growth::run(args, &shell).await?, &directory, &shell);
        }
        DrillCommand::Cleanup(args) => return cleanup::run(args, shell).await,
        DrillCommand::Compare(args) => return compare(&args, &shell),
    };
    // The last report may be of a release that kept no history.
    history::keep(&common.report)?;
    let mut report = Report { scenario: "drill".to_owned(), ..Report::default() };
    let performed = async { perform(scenario?, home, &common, &shell, &mut report).await };
    if let Err(error) = performed.await {
        report.ending = Ending::Error(format!("{error:#}"));
    }
    conclude(&report, &common.report, &shell)
}

async fn perform(
    mut scenario: Scenario,
    home: Option<String>,
    common: &Common,
    shell: &Shell,
    report: &mut Report,
) -> anyhow::Result<()> {
    anyhow::ensure!(
        !(common.consistency.is_strong() && scenario.workload == Workload::Transactions),
        "strong tables do not support transactions; use --consistency eventual or bounded"
    );
    anyhow::ensure!(
        shell.cluster.is_some() || !common.schedule.unattended,
        "--unattended needs --cluster FILE; drills ignore MERIDIAN_CLUSTER"
    );
    // Clients measure true time, and an RPO limit applies to the clocks of the nodes.
    if common.consistency.is_strong() || scenario.chaos.is_none() && !scenario.has_clock_fault() {
        let stated = scenario.objectives.rpo_max.into_iter();
        scenario.objectives.rpo_max = stated.chain(common.consistency.rpo_max()).min();
    }
    let (load, seed) = (common.load.over(scenario.load), common.seed.unwrap_or_else(rand::random));
    let latency_limit = common.p99_limit.or(scenario.latency_limit).unwrap_or(LATENCY_LIMIT);
    *report = Report {
        scenario: scenario.name.clone(),
        fault: scenario.fault.clone(),
        description: scenario.description.clone(),
        seed: Some(seed),
        rate: load.rate,
        window: common.window,
        latency_limit,
        objectives: Objectives {
            has_workload: common.workload.is_some(),
            ..common.limits.over(scenario.objectives)
        },
        ..Report::default()
    };
    let follows_router = home.is_none() && !scenario.is_preset;
    let mut common = common.clone();
    let regions = regions(&scenario, home, &mut common, shell).await?;
    let home = regions[0].clone();
    let shape = Shape {
        regions,
        witness: common.consistency.witness.clone(),
        nodes_per_region: common.nodes_per_region,
        latency_ms: u64::try_from(common.latency.as_millis())?,
        engine: common.engine.clone(),
        data_dir: common.data_dir.clone(),
        ..Shape::default()
    };
    let progress =
        Progress::new(u64::from(load.trials) * STEPS_PER_TRIAL + 2).verbose(common.verbose);
    progress.say(&format!("seed {seed}"));
    let mut command = UserCommand::default();
    let drill = async |session: &Session, report: &mut Report| {
        if let Some(length) = scenario.chaos {
            scenario.variants = vec![chaos::draw(seed, length, &session.survey.nodes)];
        }
        let mut stage = Stage {
            clock: Clock::start(),
            scenario,
            common: common.clone(),
            load,
            latency_limit,
            operator: Rc::clone(&session.operator),
            faults: admin::faults(&session.operator.access.cluster()?)?,
            survey: session.survey.clone(),
            home: session.survey.routed.clone().filter(|_| follows_router).unwrap_or(home),
            table: session.table.clone(),
            seed,
            writers: Arc::new(Writers::new(load.clients + 1, POOL_KEYS)),
            history: Vec::new(),
            past: Past::default(),
            progress: progress.clone(),
            fault_count: Cell::new(0),
        };
        announce(&stage, shell, report).await?;
        tokio::select! {
            ended = Box::pin(trials(&mut stage, &mut command, report)) => ended,
            halt = unattended::watch(session), if common.schedule.unattended => Err(halt.into()),
        }
    };
    let limits = (&common.access, common.limits.abort_unless.as_deref(), common.report.as_path());
    let ground = (shell.cluster.as_deref(), &shape);
    let recorder =
        Session::run_with(&common.schedule, ground, limits, &progress, report, drill).await?;
    recorder.record(report).await;
    // A trial that was cancelled has terminated its workload, but has not waited for it.
    command.ended().await.map(drop)
}

/// The data regions of the cluster or of the playground, with the drill's default region first. A playground's router
/// prefers the first. The witness of the cluster becomes the default of `--witness`.
async fn regions(
    scenario: &Scenario,
    home: Option<String>,
    common: &mut Common,
    shell: &Shell,
) -> anyhow::Result<Vec<String>> {
    let is_about_regions = scenario.workload == Workload::Writes;
    let needs_regions = common.consistency.rpo_max().is_some();
    let mut names = match &shell.cluster {
        Some(file) => {
            operator_key::install(common.access.access_key_file.as_deref())?;
            let cluster = Cluster::read_whole(file, common.access.cluster_secret_file.as_deref())?;
            let witnesses = admin::witnesses(&cluster).await;
            let mut names = Vec::from_iter(cluster.regions.into_iter().map(|region| region.name));
            names.retain(|name| !witnesses.contains(name));
            common.consistency.default_witness(&witnesses, names.len());
            names
        }
        None if !common.regions.is_empty() => common.regions.clone(),
        None if common.consistency.witness.is_some() => {
            REGIONS.into_iter().take(2).map(str::to_owned).collect()
        }
        None if is_about_regions || needs_regions || scenario.has_clock_fault() => {
            REGIONS.map(str::to_owned).to_vec()
        }
        None => vec![REGIONS[0].to_owned()],
    };
    if let Some(home) = home {
        let place = names.iter().position(|name| *name == home);
        let place =
            place.with_context(|| format!("region {home} is not one of {}", names.join(", ")))?;
        names[..=place].rotate_right(1);
    }
    anyhow::ensure!(
        !(scenario.is_preset && is_about_regions) || names.len() > 1,
        "this drill requires a second region to fail over to"
    );
    common.consistency.check(&names.iter().map(String::as_str).collect::<Vec<_>>())?;
    Ok(names)
}

/// Checks the scenario against the cluster, shows what it will do, and asks for confirmation where that is due.
async fn announce(stage: &Stage, shell: &Shell, report: &mut Report) -> anyhow::Result<()> {
    report.settings = settings(stage);
    let impact = Impact::of(stage).context("the drill changed nothing")?;
    impact.record(&stage.operator)?;
    if stage.common.schedule.unattended {
        impact.admit(stage).await?;
    }
    let plan = plan::check(stage).await.context("the drill changed nothing")?;
    if !stage.scenario.is_preset {
        stage.progress.say(&format!(
            "each of {} trials:\n  {}",
            stage.load.trials,
            plan.steps.join("\n  ")
        ));
    }
    for warning in plan.warnings {
        warn(report, &stage.progress, warning);
    }
    let is_confirmed = stage.common.yes || stage.common.schedule.unattended;
    if shell.cluster.is_some() && !stage.scenario.is_preset && !is_confirmed {
        plan::confirm(stage).await?;
    }
    Ok(())
}

async fn trials(
    stage: &mut Stage,
    command: &mut UserCommand,
    report: &mut Report,
) -> anyhow::Result<()> {
    stage.progress.say(&format!("table {}", stage.table));
    stage.operator.record_table(&stage.table)?;
    let (indexes, consistency) = (stage.load.indexes, &stage.common.consistency);
    table::prepare(&stage.cluster()?, &stage.home, &stage.table, indexes, consistency).await?;
    if let Some(limit) = consistency.limit() {
        rpo_limit::set(&stage.cluster()?, &stage.table, Some(limit)).await?;
    }
    calibrate(stage, report).await?;
    let (workload, mut history) = (stage.scenario.workload, transactions::History::default());
    match workload {
        Workload::Writes => {}
        Workload::SharedKeys => node_loss::seed_pool(stage).await?,
        Workload::Transactions => transactions::seed(stage).await?,
    }
    for number in 0..stage.load.trials {
        stage.progress.part(format!("trial {}/{}", number + 1, stage.load.trials));
        if stage.scenario.slows_nodes() && stage.scenario.chaos.is_none() {
            preflight::await_no_slow_node(&stage.cluster()?, &stage.progress).await?;
        }
        // A prompt or a trial can take long, and a fault must not meet a cluster that has become unhealthy since.
        preflight::survey(&stage.cluster()?, stage.common.recovery_timeout.max(HEALTH_TIMEOUT))
            .await?;
        let lease = user_workload::start(stage, command, number)?;
        let trial = match workload {
            Workload::Writes => region_trial::run(stage, number).await,
            Workload::SharedKeys => node_loss::run(stage, number).await,
            Workload::Transactions => transactions::run(stage, number, &mut history).await,
        };
        let mut trial = trial.with_context(|| format!("trial {}", number + 1))?;
        for warning in std::mem::take(&mut trial.warnings) {
            warn(report, &stage.progress, warning);
        }
        stage.progress.say(&told(number, &trial));
        stage.progress.reach(u64::from(number + 1) * STEPS_PER_TRIAL + 1);
        report.trials.push(trial);
        if let Some(lease) = lease {
            user_workload::finish(stage, command, lease, number, report).await?;
        }
        stage.operator.release_regions().await?;
        stage.await_router().await?;
    }
    if workload == Workload::Writes
        && let Some(last) = report.trials.last_mut()
    {
        let lost = region_trial::final_check(stage).await?;
        last.trial.lost += u64::try_from(lost.len()).unwrap_or(u64::MAX);
        if let Some(first) = lost.first() {
            last.findings.push(format!("{} writes gone after the last trial: {first}", lost.len()));
        }
    }
    Ok(())
}

/// Lowers the load to what a playground sustains, unless the command line or a scenario file states a rate.
async fn calibrate(stage: &mut Stage, report: &mut Report) -> anyhow::Result<()> {
    // The rate of a chaos run is only a default.
    let of_file = stage.scenario.load.rate.filter(|_| stage.scenario.chaos.is_none());
    let cluster = stage.cluster()?;
    if stage.common.load.rate.or(of_file).is_some() || !calibration::is_playground(&cluster) {
        return Ok(());
    }
    let calibration = Calibration {
        cluster: &cluster,
        table: &stage.table,
        writers: &stage.writers,
        clients: stage.load.clients,
        item_bytes: stage.load.item_bytes,
        latency_limit: stage.latency_limit,
    };
    let rate = calibration.run(stage.load.rate, &stage.progress, report).await?;
    stage.load = LoadArgs { rate: Some(rate), ..stage.common.load }.over(stage.scenario.load);
    report.settings = settings(stage);
    Ok(())
}

fn told(number: u32, report: &TrialReport) -> String {
    let trial = &report.trial;
    let rto = trial.rto_ms.map_or("never".to_owned(), |rto| format!("{rto:.0} ms"));
    let mut text = format!(
        "trial {}: RTO {rto}, RPO {:.0} ms, {} writes missing, {} merged, {} overwritten, {} lost",
        number + 1,
        trial.rpo_ms,
        trial.rpo_writes,
        trial.merged,
        trial.overwritten,
        trial.lost
    );
    if let Some(lost) = report.measures.get("lost_updates") {
        text.push_str(&format!(", {lost} lost updates"));
    }
    for finding in &report.findings {
        text.push_str("\n  ");
        text.push_str(finding);
    }
    text
}

fn settings(stage: &Stage) -> Vec<(String, String)> {
    let LoadSettings { trials, rate, clients, hot_percent, update_rate, .. } = stage.load;
    let settings = [
        ("region", stage.home.clone()),
        ("trials", trials.to_string()),
        ("load", format!("{rate} writes/s and {rate} reads/s, open loop")),
        ("clients", format!("{clients}, 1 s timeout, no retries")),
        ("hot writes", format!("{hot_percent} %")),
        ("table", stage.table.clone()),
    ];
    let settings = settings.into_iter().map(|(name, value)| (name.to_owned(), value));
    let updates = (stage.scenario.workload == Workload::Writes)
        .then(|| ("counters".to_owned(), format!("{update_rate} requests/s, open loop")));
    // The command of --workload is omitted, because it can contain credentials and reports are shared.
    settings.chain(updates).chain(stage.common.consistency.setting()).collect()
}

fn compare(args: &CompareArgs, shell: &Shell) -> anyhow::Result<ExitCode> {
    let comparison = Comparison::read(&args.reports, &args.report)?;
    match shell.output {
        Output::Json => println!("{}", comparison.json()),
        Output::Text => print!("{}", comparison.table()),
    }
    Ok(ExitCode::SUCCESS)
}

/// Writes and prints the report, and returns the exit status.
fn conclude(report: &Report, directory: &Path, shell: &Shell) -> anyhow::Result<ExitCode> {
    let written = report.write(directory);
    let kept = written.is_ok().then(|| history::keep(directory));
    if let Ending::Error(error) = &report.ending {
        // Without a trial the error is the whole result.
        anyhow::ensure!(!report.trials.is_empty(), "{error}");
        eprintln!("error: {error}");
    }
    written?;
    // The verdict stands, because the report itself has been written.
    if let Some(Err(error)) = kept {
        eprintln!("warning: {error:#}");
    }
    match shell.output {
        Output::Json => println!("{}", report.json()),
        Output::Text => println!(
            "{}\n\nreport: {}",
            report.table().trim_end(),
            directory.join("report.html").display()
        ),
    }
    Ok(report.verdict().exit_code())
}
