//! The drills that play a scenario: `run`, `chaos`, `region-loss`, `evacuate`, `node-loss` and `transactions`.
//!
//! # Invariants
//!
//! - The scenario is checked against the cluster, and confirmed where required, before the drill changes anything.
//! - Every trial begins on a healthy cluster.
//!
//! Tested by `rehearsal.rs` on a cluster in memory.

use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use meridian_client::cluster_file::Cluster;

use crate::cli::args::{LoadArgs, LoadSettings, ScenarioArgs};
use crate::cli::progress::Progress;
use crate::cluster::ingress::{self, CONNECTION_AGE_MAX, Ingress};
use crate::cluster::playground::PlaygroundConfig;
use crate::cluster::{admin, process};
use crate::driver::Driver;
use crate::driver::calibration::{self, Calibration};
use crate::driver::trials::{Trials, run_trials};
use crate::faults::plan;
use crate::measure::rpo_rto::PastTrials;
use crate::report::{Objectives, Report, TrialReport, count_of};
use crate::safety::preflight;
use crate::safety::session::{Session, SessionOptions, show_plan, warn};
use crate::scenario::{Scenario, Workload, chaos};
use crate::trials::context::{POOL_KEYS, TrialContext};
use crate::trials::{node_loss, region_trial, transactions, user_workload};
use crate::unattended::{self, Impact};
use crate::workload::connection_pool::pool_size;
use crate::workload::load::{LATENCY_LIMIT, Writers};
use crate::workload::record::Clock;
use crate::workload::user_command::{CommandGuard, UserCommand};
use crate::workload::{rpo_limit, table};

/// Regions of a playground for region drills, as `meridian playground` has them.
const REGIONS: [&str; 3] = ["us-east-1", "eu-west-1", "ap-northeast-1"];
/// Shortest wait for the cluster to be healthy before a trial.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(60);

/// `home` is the region of the steps that name none.
pub async fn run(
    mut scenario: Scenario,
    home: Option<String>,
    mut args: ScenarioArgs,
    driver: &mut Driver<'_>,
) -> anyhow::Result<()> {
    let cluster_file = driver.cluster_file;
    anyhow::ensure!(
        cluster_file.is_some() || !args.schedule.unattended,
        "--unattended needs --cluster FILE; drills ignore MERIDIAN_CLUSTER"
    );
    anyhow::ensure!(
        cluster_file.is_some() || args.via.is_none(),
        "--via needs --cluster FILE, the cluster behind that URL; drills ignore MERIDIAN_CLUSTER"
    );
    ensure_shell_for_commands(&args).await?;
    // An application's regional table would otherwise prevent every scheduled evacuation. `Impact::admit` checks that
    // such a table would be served.
    args.keep_regional |= args.schedule.unattended;
    // Clients measure true time, and an RPO limit applies to the clocks of the nodes.
    if args.consistency.is_strong() || scenario.chaos.is_none() && !scenario.has_clock_fault() {
        let stated = scenario.objectives.rpo_max.into_iter();
        scenario.objectives.rpo_max = stated.chain(args.consistency.rpo_max()).min();
    }
    let load = args.load.with_defaults(scenario.load);
    let seed = args.seed.unwrap_or_else(rand::random);
    let latency_limit = args.p99_limit.or(scenario.latency_limit).unwrap_or(LATENCY_LIMIT);
    driver.report = Report {
        scenario: scenario.name.clone(),
        fault: scenario.fault.clone(),
        description: scenario.description.clone(),
        seed: Some(seed),
        rate: load.rate,
        window: args.window,
        latency_limit,
        objectives: Objectives {
            has_workload: args.workload.is_some(),
            ..args.limits.with_defaults(scenario.objectives)
        },
        ..Report::default()
    };
    let is_node_preset = scenario.is_preset && scenario.workload != Workload::Writes;
    let follows_clients = home.is_none() && !is_node_preset;
    let access = args.access.clone();
    let regions =
        driver.prepare(&access, regions(&scenario, home, &mut args, cluster_file)).await?;
    let home = regions[0].clone();
    let playground = PlaygroundConfig {
        regions,
        witness: args.consistency.witness.clone(),
        nodes_per_region: args.nodes_per_region,
        latency_ms: u64::try_from(args.latency.as_millis())?,
        engine: args.engine.clone(),
        data_dir: args.data_dir.clone(),
        ..PlaygroundConfig::default()
    };
    // The last step undoes the drill's changes.
    let progress =
        driver.start_progress(ScenarioTrials::steps(load.trials) + 1).verbose(args.verbose);
    let mut command = UserCommand::default();
    let drill = async |session: &Session, report: &mut Report| {
        if let Some(length) = scenario.chaos {
            scenario.variants = vec![chaos::draw(seed, length, &session.survey.nodes)];
        }
        let cluster = session.operator.access.cluster()?;
        let ingress = Ingress::detect(&cluster, args.via.as_deref().or(cluster.balancer())).await;
        let mut context = TrialContext {
            clock: Clock::start(),
            scenario,
            args: args.clone(),
            load,
            latency_limit,
            operator: Rc::clone(&session.operator),
            faults: admin::fault_client(&cluster)?,
            survey: session.survey.clone(),
            ingress: ingress.context("the drill changed nothing")?,
            home,
            table: session.table.clone(),
            seed,
            writers: Arc::new(Writers::new(load.clients + 1, POOL_KEYS)),
            history: Vec::new(),
            past: PastTrials::default(),
            progress: progress.clone(),
            fault_count: Cell::new(0),
        };
        context.survey.routed =
            clients_region(&context).await.context("the drill changed nothing")?;
        if let Some(routed) = context.survey.routed.as_ref().filter(|_| follows_clients) {
            context.home.clone_from(routed);
        }
        announce(&context, report).await?;
        session.confirm(&progress).await?;
        let watch =
            unattended::watch(session, &args.schedule, report.objectives.rto_max, &progress);
        tokio::select! {
            ended = Box::pin(perform(&mut context, &mut command, report)) => ended,
            halt = watch, if args.schedule.unattended => Err(halt.into()),
        }
    };
    let options = SessionOptions {
        access: &args.access,
        schedule: &args.schedule,
        abort_unless: args.limits.abort_unless.as_deref(),
        mode: args.mode,
    };
    driver.with_session(&playground, options, &progress, drill).await?;
    // A supervisor may kill this process during the following wait.
    driver.record_run().await;
    // A trial that was cancelled has terminated its workload, but has not waited for it.
    command.ended().await.map(drop)
}

/// The region that serves the drill's clients. It can be unknown if the cluster has only one region.
async fn clients_region(context: &TrialContext) -> anyhow::Result<Option<String>> {
    let cluster = context.cluster()?;
    if cluster.regions.len() == 1 || context.asks_router(&cluster) {
        return Ok(context.survey.routed.clone());
    }
    ingress::await_serving_region(&cluster, &context.table).await.map(Some)
}

async fn ensure_shell_for_commands(args: &ScenarioArgs) -> anyhow::Result<()> {
    for (flag, command) in [
        ("--workload", &args.workload),
        ("--stop-node", &args.stop_node),
        ("--start-node", &args.access.start_node),
    ] {
        if command.is_some() {
            process::ensure_shell(flag, "omit it, or run the drill on a host with a shell").await?;
        }
    }
    Ok(())
}

/// The data regions of the cluster or of the playground, with the drill's default region first. A playground's router
/// prefers the first. The witness of the cluster becomes the default of `--witness`.
async fn regions(
    scenario: &Scenario,
    home: Option<String>,
    args: &mut ScenarioArgs,
    cluster_file: Option<&Path>,
) -> anyhow::Result<Vec<String>> {
    let is_about_regions = scenario.workload == Workload::Writes;
    let needs_regions = args.consistency.rpo_max().is_some();
    let mut names = match cluster_file {
        Some(file) => {
            let cluster =
                Cluster::read_validated(file, args.access.cluster_secret_file.as_deref())?;
            let witnesses = admin::witnesses(&cluster).await;
            let mut names = Vec::from_iter(cluster.regions.into_iter().map(|region| region.name));
            names.retain(|name| !witnesses.contains(name));
            args.consistency.default_witness(&witnesses, names.len());
            names
        }
        None if !args.regions.is_empty() => args.regions.clone(),
        None if args.consistency.witness.is_some() => {
            REGIONS.into_iter().take(2).map(str::to_owned).collect()
        }
        None if is_about_regions || needs_regions || scenario.has_clock_fault() => {
            REGIONS.map(str::to_owned).to_vec()
        }
        None => vec![REGIONS[0].to_owned()],
    };
    if let Some(home) = home {
        let index = names.iter().position(|name| *name == home);
        let index =
            index.with_context(|| format!("region {home} is not one of {}", names.join(", ")))?;
        names[..=index].rotate_right(1);
    }
    anyhow::ensure!(
        !(scenario.is_preset && is_about_regions) || names.len() > 1,
        "this drill requires a second region to fail over to"
    );
    args.consistency.check(&names.iter().map(String::as_str).collect::<Vec<_>>())?;
    Ok(names)
}

/// Checks the scenario against the cluster, and prints its steps.
async fn announce(context: &TrialContext, report: &mut Report) -> anyhow::Result<()> {
    report.settings = settings(context);
    if context.args.schedule.unattended {
        let impact = Impact::of(context).context("the drill changed nothing")?;
        impact.admit(context).await?;
    }
    let plan = plan::check(context).await.context("the drill changed nothing")?;
    // The trials of a preset with several variants take one step each.
    let order = if context.scenario.variants.len() > 1 { "each with the next of" } else { "with" };
    let trials = count_of(u64::from(context.load.trials), "trial");
    let mut through = String::new();
    // The transactions go directly to the nodes of their region.
    if context.ingress.is_balanced() && context.scenario.workload != Workload::Transactions {
        through = format!(" through {}", context.cluster()?.router);
    }
    let steps = vec![
        format!("Create the table {}, and put it under load{through}.", context.table),
        format!("Run {trials} {order} these steps:\n{}", plan.steps.join("\n")),
        "Undo each step, check the data against the clients' history, and delete the table."
            .to_owned(),
    ];
    show_plan(report, &context.progress, steps);
    for warning in plan.warnings {
        warn(report, &context.progress, warning);
    }
    Ok(())
}

async fn perform(
    context: &mut TrialContext,
    command: &mut UserCommand,
    report: &mut Report,
) -> anyhow::Result<()> {
    context.operator.record_table(&context.table)?;
    let indexes = context.load.indexes;
    let consistency = &context.args.consistency;
    table::prepare(&context.cluster()?, &context.home, &context.table, indexes, consistency)
        .await?;
    if let Some(limit) = consistency.limit() {
        rpo_limit::set(&context.cluster()?, &context.table, Some(limit)).await?;
    }
    calibrate(context, report).await?;
    let workload = context.scenario.workload;
    match workload {
        Workload::Writes => {}
        Workload::SharedKeys => node_loss::seed_pool(context).await?,
        Workload::Transactions => transactions::seed(context).await?,
    }
    let count = context.load.trials;
    let mut trials = ScenarioTrials {
        context,
        command,
        command_guard: None,
        transaction_history: transactions::History::default(),
    };
    run_trials(&mut trials, count, report).await?;
    if workload == Workload::Writes
        && let Some(last) = report.trials.last_mut()
    {
        let lost = region_trial::final_check(context).await?;
        last.trial.lost += u64::try_from(lost.len()).unwrap_or(u64::MAX);
        if let Some(first) = lost.first() {
            last.findings.push(format!("{} writes gone after the last trial: {first}", lost.len()));
        }
    }
    Ok(())
}

/// Lowers the load to what a playground sustains, unless the command line or a scenario file states a rate.
async fn calibrate(context: &mut TrialContext, report: &mut Report) -> anyhow::Result<()> {
    // The rate of a chaos run is only a default.
    let of_file = context.scenario.load.rate.filter(|_| context.scenario.chaos.is_none());
    let cluster = context.cluster()?;
    if context.args.load.rate.or(of_file).is_some() || !calibration::is_playground(&cluster) {
        return Ok(());
    }
    let calibration = Calibration {
        cluster: &cluster,
        table: &context.table,
        writers: &context.writers,
        clients: context.load.clients,
        item_bytes: context.load.item_bytes,
        latency_limit: context.latency_limit,
    };
    let rate = calibration.run(context.load.rate, &context.progress, report).await?;
    context.load =
        LoadArgs { rate: Some(rate), ..context.args.load }.with_defaults(context.scenario.load);
    report.settings = settings(context);
    Ok(())
}

struct ScenarioTrials<'a> {
    context: &'a mut TrialContext,
    /// The command of `--workload`.
    command: &'a mut UserCommand,
    /// Present while that command runs.
    command_guard: Option<CommandGuard>,
    transaction_history: transactions::History,
}

impl Trials for ScenarioTrials<'_> {
    const STEPS_BEFORE: u64 = 1;
    const STEPS_PER_TRIAL: u64 = 6;

    fn progress(&mut self) -> &mut Progress {
        &mut self.context.progress
    }

    async fn before_trial(&mut self, number: u32) -> anyhow::Result<()> {
        let context = &*self.context;
        if context.scenario.slows_nodes() && context.scenario.chaos.is_none() {
            preflight::await_no_slow_node(&context.cluster()?, &context.progress).await?;
        }
        // The cluster may have become unhealthy during a prompt or the previous trial.
        preflight::survey(&context.cluster()?, context.args.recovery_timeout.max(HEALTH_TIMEOUT))
            .await?;
        self.command_guard = user_workload::start(context, self.command, number)?;
        Ok(())
    }

    async fn run_trial(&mut self, number: u32, _: &mut Report) -> anyhow::Result<TrialReport> {
        match self.context.scenario.workload {
            Workload::Writes => region_trial::run(self.context, number).await,
            Workload::SharedKeys => node_loss::run(self.context, number).await,
            Workload::Transactions => {
                transactions::run(self.context, number, &mut self.transaction_history).await
            }
        }
    }

    async fn after_trial(&mut self, number: u32, report: &mut Report) -> anyhow::Result<()> {
        if let Some(guard) = self.command_guard.take() {
            user_workload::finish(self.context, self.command, guard, number, report).await?;
        }
        self.context.operator.release_region_claims().await?;
        self.context.await_original_region().await
    }

    fn summary(result: &TrialReport, report: &Report) -> String {
        let trial = &result.trial;
        let rpo = report.show("rpo_ms", Some(trial.rpo_ms));
        let rto = report.show("rto_ms", Some(trial.rto_ms.unwrap_or(f64::INFINITY)));
        format!("RTO {rto}, RPO {rpo}, {} lost", count_of(trial.lost, "write"))
    }
}

fn settings(context: &TrialContext) -> Vec<(String, String)> {
    let LoadSettings { trials, rate, clients, hot_percent, update_rate, .. } = context.load;
    let mut client_setting = format!("{clients}, 1 s timeout, no retries");
    // A client of the transactions has only one call in flight.
    if context.scenario.workload != Workload::Transactions {
        let places = pool_size(2.0 * rate / f64::from(clients), context.latency_limit);
        client_setting += &format!(", at most {places} calls in flight each");
    }
    let settings = [
        ("region", context.home.clone()),
        ("trials", trials.to_string()),
        ("load", format!("{rate} writes/s and {rate} reads/s, open loop")),
        ("clients", client_setting),
        ("hot writes", format!("{hot_percent} %")),
        ("table", context.table.clone()),
    ];
    let settings = settings.into_iter().map(|(name, value)| (name.to_owned(), value));
    let updates = (context.scenario.workload == Workload::Writes)
        .then(|| ("counters".to_owned(), format!("{update_rate} requests/s, open loop")));
    let balancer = match context.ingress {
        Ingress::Router => None,
        Ingress::BalancedRouters => Some("in front of routers"),
        Ingress::Nodes => Some("in front of the nodes"),
    };
    let balancer = balancer.map(|position| {
        let value = format!("{position}; clients reconnect every {CONNECTION_AGE_MAX:?}");
        ("load balancer".to_owned(), value)
    });
    // The command of --workload is omitted, because it can contain credentials and reports are shared.
    settings.chain(balancer).chain(updates).chain(context.args.consistency.setting()).collect()
}
