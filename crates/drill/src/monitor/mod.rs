//! `meridian monitor`: a light, continuous canary that reports outages without injecting faults.
//!
//! `canary` sends the requests, `detector` finds outages in their outcomes, `ledger` follows every
//! acknowledged write to the other regions, and `outage` turns what they found into a report.
//! `routers` chooses the router, `regions` notices a silent region, `failover` names the lost one, and `cause`
//! recognizes drills and planned moves.
//! `tables` probes the application tables during an outage, and `runs` stores it in the cluster.
//! `target` reads the endpoints from the flags, `clients` signs for them, `connections` follows a change in DNS, `setup` and
//! `creation` prepare the table, and `moves` reports each change of the serving region.
//!
//! # Invariants
//!
//! - It injects nothing and writes only its own keys. Admin endpoints are optional; through them it changes only the
//!   history of runs and, with `--consistency`, its own table.
//! - With `--endpoint`, it uses only operations of DynamoDB, and depends on no header of Meridian.
//! - Memory and the table are bounded however long it runs.
//! - The exit status is that of the worst report. A run without an acknowledged write does not pass.
//!
//! Tested by `monitor/tests.rs` against scripted endpoints, and beside each part.

mod canary;
mod cause;
mod clients;
mod connections;
mod creation;
mod detector;
mod failover;
mod ledger;
mod lock_file;
mod metrics;
mod moves;
mod outage;
mod regions;
mod routers;
mod runs;
mod setup;
mod tables;
mod target;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Args;
use meridian_admin::tool_tables::MONITOR_TABLE;
use meridian_client::cluster_file::Cluster;
use meridian_client::dynamo::{CALL_TIMEOUT, Client};
use serde_json::json;

use crate::cli::args::{GlobalOptions, Output};
use crate::cli::consistency::ConsistencyArgs;
use crate::cli::durations::parse_duration;
use crate::cli::interrupts::Interrupts;
use crate::outln;
use crate::report::Verdict;
use canary::{Canary, PollKind};
use clients::Clients;
use lock_file::LockFile;
use metrics::Metrics;
use outage::Reports;
use routers::Routers;
use target::TargetArgs;

/// Interval between checks for the beginning and the end of an outage, and for updates of its report.
const TICK: Duration = Duration::from_millis(50);

/// Arguments of `meridian monitor`.
#[derive(Debug, Clone, Args)]
#[command(mut_arg("consistency", |flag| flag.help(
    "The mode of the table; `bounded` gives it an RPO limit [default: the table's mode, or eventual for a new one]"
)))]
pub struct MonitorArgs {
    #[command(flatten)]
    pub target: TargetArgs,
    /// Serve Prometheus metrics at /metrics of this address, such as 127.0.0.1:9464.
    #[arg(long, value_name = "ADDRESS")]
    pub listen: Option<SocketAddr>,
    /// Writes per second, and as many reads. An outage is measured to within 1/RATE seconds.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=200))]
    pub rate: u16,
    /// The directory for reports, with one subdirectory for each outage.
    #[arg(long, value_name = "DIR", default_value = "monitor-report")]
    pub report: PathBuf,
    /// The monitor's global table; created if it does not exist. Monitors can share it.
    #[arg(long, value_name = "NAME", default_value = MONITOR_TABLE)]
    pub table: String,
    #[command(flatten)]
    pub consistency: ConsistencyArgs,
    /// Stop after this time; without it, run until SIGINT or SIGTERM.
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_duration)]
    pub duration: Option<Duration>,
    /// How long 99 % of the requests must succeed for an outage to be over; 1s to 5m.
    #[arg(long, default_value = "10s", value_parser = window)]
    pub window: Duration,
    /// Latency above which a request does not count as served in time.
    #[arg(long, default_value = "500ms", value_parser = parse_duration)]
    pub p99_limit: Duration,
    /// Exit with status 3 at the end if an outage had a longer RTO.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub rto_max: Option<Duration>,
    /// Exit with status 3 at the end if an outage had a longer RPO.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub rpo_max: Option<Duration>,
    /// The file that contains the cluster secret, which gives reports versions, round-trip times and the objectives
    /// and RPO of application tables, and stores them in the cluster
    /// [default: $MERIDIAN_ADMIN_SECRET_FILE].
    #[arg(long, value_name = "FILE")]
    pub cluster_secret_file: Option<PathBuf>,
}

fn window(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_secs(1)..=Duration::from_secs(300);
    let window = parse_duration(text)?;
    if !allowed.contains(&window) {
        return Err("must be from 1s to 5m".to_owned());
    }
    Ok(window)
}

/// Monitors the cluster until `--for` has passed or a signal arrives.
pub async fn run(mut args: MonitorArgs, globals: GlobalOptions) -> anyhow::Result<ExitCode> {
    let cluster = find_cluster(&mut args, globals.cluster.as_deref()).await?;
    let regions: Vec<&str> = cluster.regions.iter().map(|region| region.name.as_str()).collect();
    args.consistency.check(&regions)?;
    std::fs::create_dir_all(&args.report)
        .and_then(|()| tempfile::tempfile_in(&args.report))
        .with_context(|| format!("cannot write reports to {}", args.report.display()))?;
    let metrics = Metrics::new();
    let listening = match args.listen {
        Some(address) => format!("; metrics at http://{}/metrics", metrics.serve(address).await?),
        None => String::new(),
    };
    let mut interrupts = Interrupts::install()?;
    let mut signal = std::pin::pin!(interrupts.next());
    let (clients, ingress) = tokio::select! {
        connected = connect(&cluster, &args) => connected?,
        () = &mut signal => return Ok(Verdict::Interrupted.exit_code()),
    };
    let canary = Canary::start(&cluster, &clients, ingress, &args, metrics)?;
    let lock = LockFile::create(&args.report, &args.table, canary.id)
        .with_context(|| format!("cannot lock a file in {}", args.report.display()))?;
    canary.delete_abandoned(LockFile::lock_abandoned(&args.report, &args.table)).await;
    meridian_client::stderr::line(format!(
        "monitor ready: {} writes/s to table {} through {}; reports go to {}{listening}",
        args.rate,
        args.table,
        clients.routers.describe(),
        args.report.display()
    ));
    let stop = async {
        // The expiry of `--for` and a signal both stop the monitor normally.
        let _ = tokio::time::timeout(args.duration.unwrap_or(Duration::MAX), signal).await;
    };
    let reports = watch(canary, Reports::new(cluster, clients, args.clone()), stop).await;
    lock.remove();
    let verdict = reports.verdict;
    let outages = reports.outages;
    let moves = reports.moves;
    match globals.output {
        Output::Json => {
            let summary = json!({"verdict": verdict.name(), "outages": outages, "moves": moves, "report": args.report});
            outln!("{summary}");
        }
        Output::Text => {
            let moves = if moves > 0 { format!("; moves: {moves}") } else { String::new() };
            outln!("{}; outages: {outages}{moves}", verdict.name().replace('_', " "));
        }
    }
    Ok(verdict.exit_code())
}

/// The data regions of the cluster file, or the store that `--endpoint` describes.
async fn find_cluster(args: &mut MonitorArgs, file: Option<&Path>) -> anyhow::Result<Cluster> {
    if args.target.has_endpoints() {
        ensure!(file.is_none(), "--endpoint replaces the cluster file; omit --cluster");
        return args.target.store();
    }
    let file = file.context("monitor needs --cluster FILE, MERIDIAN_CLUSTER or --endpoint")?;
    let cluster = Cluster::read_validated(file, args.cluster_secret_file.as_deref())?;
    let mut cluster = meridian_admin::members::refresh_members(cluster).await;
    let witnesses = crate::cluster::admin::witnesses(&cluster).await;
    cluster.regions.retain(|region| !witnesses.contains(&region.name));
    args.consistency.default_witness(&witnesses, cluster.regions.len());
    Ok(cluster)
}

/// Prepares the table. The client for the load is already connected, so that its first handshake is not an outage.
async fn connect(cluster: &Cluster, args: &MonitorArgs) -> anyhow::Result<(Clients, Client)> {
    let routers = match args.target.load_balancer()? {
        Some(url) => {
            meridian_client::http::trust_load_balancer(&url)?;
            Routers::behind(url)
        }
        None => Routers::discover(cluster).await,
    };
    let mut clients = Clients::new(cluster, routers, args.target.credentials().await?);
    setup::prepare(cluster, &clients, &args.table, &args.consistency).await?;
    clients.detect_regional_signatures(&cluster.regions, &args.table).await?;
    let ingress = clients.of_ingress(CALL_TIMEOUT)?;
    setup::check_ingress(&ingress, &args.table).await.with_context(|| {
        format!("cannot use table {} through {}", args.table, clients.routers.describe())
    })?;
    if clients.routers.is_balanced() {
        setup::check_same_store(cluster, &clients, &ingress, &args.table).await?;
    }
    Ok((clients, ingress))
}

/// Writes and updates reports until `stop` completes, and then reports an outage that is still open.
async fn watch(
    mut canary: Canary,
    mut reports: Reports,
    stop: impl Future<Output = ()>,
) -> Reports {
    let mut stop = std::pin::pin!(stop);
    let inventory = Rc::clone(&reports.inventory);
    let runs = Rc::clone(&reports.runs);
    let follow = async {
        while tokio::time::timeout(TICK, &mut stop).await.is_err() {
            reports.record(canary.poll(PollKind::Periodic), &canary).await;
        }
    };
    tokio::select! {
        () = follow => {}
        () = inventory.keep_current() => {}
        () = runs.keep_storing() => {}
    }
    canary.stop().await;
    reports.record(canary.poll(PollKind::Final), &canary).await;
    reports.moves = canary.moves;
    if !canary.has_written() {
        meridian_client::stderr::line(
            "error: no write was acknowledged, so the monitor measured nothing; check that its key may use PutItem",
        );
        reports.verdict = Verdict::Failed;
    }
    tokio::join!(canary.delete_keys(), runs.finish());
    reports
}
