//! `meridian drill growth`: a table with a global index, a stream, point-in-time recovery and a replica grows under load
//! while nodes are added. Afterwards every item, index entry and stream record, and several restore points, are
//! compared with what the clients wrote.
//!
//! # Invariants
//!
//! - Wrong data fails the drill. A failed request, a long pause or an uneven node misses an objective.
//! - The nodes measure the pause of writes, because few of the load's requests coincide with a given split.
//!
//! Tested by the tests of its parts and by `tests/operations/drills/test_growth.py`.

mod args;
mod checks;
mod grow;
mod layout;
mod load;
mod stream;

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_admin::metrics::Histogram;
use meridian_client::cluster_file::Cluster;
use serde_json::json;

pub use args::GrowthArgs;

use crate::cli::progress::Progress;
use crate::cli::schedule::ScheduleArgs;
use crate::cluster::admin::Admin;
use crate::cluster::playground::PlaygroundConfig;
use crate::driver::{Driver, calibration};
use crate::measure::rpo_rto::{SECOND, count, longest_gap, percentile};
use crate::report::{Objectives, Report, Trial, TrialReport, buckets, ms};
use crate::restore::backups::Backups;
use crate::restore::ledger::Ledger;
use crate::safety::operator::Operator;
use crate::safety::session::{Session, SessionOptions, show_plan, warn};
use crate::workload::record::{CallStatus, Clock, ItemRequest, Key, Nanos};
use crate::workload::table;
use checks::CheckResults;
use grow::GrowthLog;
use load::{History, Load};
use stream::Reader;

pub const SCENARIO: &str = "growth";
const REGIONS: [&str; 2] = ["us-east-1", "eu-west-1"];
const NODES_PER_REGION: u16 = 3;
const LATENCY_MS: u64 = 60;
const INDEX: &str = "by-value";
const PAUSE_METRIC: &str = "meridian_partition_split_pause_seconds";
/// Time between two polls of all shards under load.
const STREAM_INTERVAL: Duration = Duration::from_secs(2);
const STEPS: u64 = 7;

/// The state that the phases of the growth drill share.
struct GrowthContext<'a> {
    args: &'a GrowthArgs,
    operator: &'a Operator,
    progress: &'a Progress,
    clock: Clock,
    table: String,
    /// The region that takes the writes, and the one with the replica if the cluster has another.
    regions: Vec<String>,
    /// Whether the drill has started the cluster itself.
    is_playground: bool,
}

impl GrowthContext<'_> {
    fn cluster(&self) -> anyhow::Result<Cluster> {
        self.operator.access.cluster()
    }

    fn home(&self) -> &str {
        &self.regions[0]
    }

    fn backups(&self) -> anyhow::Result<Backups> {
        let cluster = self.cluster()?;
        Backups::new(
            &cluster.region(self.home())?.endpoints,
            &self.table,
            self.args.recovery_timeout,
        )
    }

    /// An upper bound on how fast the table grows.
    fn bytes_per_s(&self) -> f64 {
        self.args.rate() * f64::from(self.args.item_bytes)
    }
}

pub async fn run(args: GrowthArgs, driver: &mut Driver<'_>) -> anyhow::Result<()> {
    let is_playground = driver.cluster_file.is_none();
    let seed = args.seed.unwrap_or_else(rand::random);
    let playground = PlaygroundConfig {
        regions: REGIONS.map(str::to_owned).to_vec(),
        nodes_per_region: NODES_PER_REGION,
        latency_ms: LATENCY_MS,
        data_dir: args.data_dir.clone(),
        split_bytes: Some(args.split_bytes),
        added_nodes: args.add_nodes,
        ..PlaygroundConfig::default()
    };
    let objectives = Objectives {
        failed_requests_max: Some(0),
        split_pause_max: Some(args.pause_max),
        deviation_percent_max: Some(args.deviation_max),
        ..Objectives::default()
    };
    driver.report = Report {
        scenario: SCENARIO.to_owned(),
        seed: Some(seed),
        rate: args.rate(),
        objectives,
        ..Report::default()
    };
    let progress = driver.start_progress(STEPS).verbose(args.verbose);
    let drill = async |session: &Session, report: &mut Report| {
        let home = session.clients_region().await?;
        show_plan(report, &progress, plan(&args, &session.table));
        session.confirm(&progress).await?;
        let cluster = session.operator.access.cluster()?;
        let mut regions: Vec<String> =
            cluster.regions.into_iter().map(|region| region.name).collect();
        regions.sort_by_key(|name| *name != home);
        regions.truncate(REGIONS.len());
        if regions.len() < REGIONS.len() {
            warn(
                report,
                &progress,
                "the cluster has one region, so the table has no replica".to_owned(),
            );
        }
        let mut args = args.clone();
        if args.rate.is_none() {
            let rate =
                calibration::calibrate_on_scratch_table(session, args.rate(), &progress, report);
            args.rate = Some(rate.await?);
        }
        let context = GrowthContext {
            args: &args,
            operator: &session.operator,
            progress: &progress,
            clock: Clock::start(),
            table: session.table.clone(),
            regions,
            is_playground,
        };
        report.settings = settings(&context);
        perform(&context, seed, report).await
    };
    let options = SessionOptions {
        access: &args.access,
        schedule: &ScheduleArgs::default(),
        abort_unless: args.abort_unless.as_deref(),
        mode: args.mode,
    };
    driver.with_session(&playground, options, &progress, drill).await
}

fn plan(args: &GrowthArgs, table: &str) -> Vec<String> {
    vec![
        format!("Create the table {table} with an index, a stream and point-in-time recovery."),
        format!("Grow it under load until it has {} partitions.", args.until_partitions),
        "Check its items, index, stream and restore points, and delete the tables.".to_owned(),
    ]
}

async fn perform(
    context: &GrowthContext<'_>,
    seed: u64,
    report: &mut Report,
) -> anyhow::Result<()> {
    context.progress.step("creating the table");
    create_table(context).await?;
    let cluster = context.cluster()?;
    let mut reader =
        Reader::of(table::client_of(&cluster, context.home())?, &context.table).await?;
    let pauses_before = split_pauses(context).await?;

    context.progress.step("growing the table");
    let began = context.clock.now();
    let load = Load::start(context.args, &cluster.router, &context.table, context.clock, seed)?;
    let log = tokio::select! {
        log = grow::run(context, &load) => log?,
        error = poll_stream(&mut reader) => return Err(error.context("reading the stream")),
    };
    let history = load.finish().await?;
    let pauses = split_pauses(context).await?.since(&pauses_before);
    let keys = history
        .records
        .iter()
        .map(|record| if let Key::Pool(key) = record.key { key + 1 } else { 0 });
    let mut ledger = Ledger::new(keys.max().unwrap_or(0));
    history.records.iter().for_each(|record| ledger.record(record));

    let mut results = CheckResults::default();
    results.add("under load", &history.anomalies);
    let checks = async {
        context.progress.step("checking every item and index entry");
        checks::contents(context, &ledger, &mut results).await?;
        context.progress.step("checking the stream");
        checks::stream(context, &mut reader, &ledger, &mut results).await?;
        context.progress.step("checking restore points");
        checks::restore_points(context, &ledger, &log.seconds, &mut results).await
    };
    // What has been measured is reported even if a check cannot be completed.
    if let Err(error) = checks.await {
        results.findings.push(format!("the checks were not completed: {error:#}"));
    }
    if let Some(error) = history.errors.first() {
        warn(report, context.progress, format!("a request failed after its retries: {error}"));
    }
    if pauses.count() == 0 && log.last.partitions(&context.table).len() > log.partitions_at_start {
        results.findings.push(format!("no node reports {PAUSE_METRIC}"));
    }
    let mut trial = trial_report(context, began, &log, &history, results);
    let pause_ms = |percent| Some(pauses.bound(percent)? * 1e3);
    let extra = [
        ("stream_shards", Some(reader.shards() as f64)),
        ("stream_records", Some(reader.records() as f64)),
        ("splits", Some(pauses.count() as f64)),
        ("split_pause_p50_ms", pause_ms(50.0)),
        ("split_pause_p99_ms", pause_ms(99.0)),
    ];
    trial
        .measures
        .extend(extra.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))));
    report.trials.push(trial);
    Ok(())
}

async fn create_table(context: &GrowthContext<'_>) -> anyhow::Result<()> {
    context.progress.println(&format!(
        "table {} in {}",
        context.table,
        context.regions.join(" and ")
    ));
    context.operator.record_table(&context.table)?;
    let create = json!({
        "TableName": context.table,
        "KeySchema": [{ "AttributeName": "pk", "KeyType": "HASH" }],
        "AttributeDefinitions": [
            { "AttributeName": "pk", "AttributeType": "S" },
            { "AttributeName": "v", "AttributeType": "S" },
        ],
        "BillingMode": "PAY_PER_REQUEST",
        // Every write changes `v`, and so moves the item's entry.
        "GlobalSecondaryIndexes": [{
            "IndexName": INDEX,
            "KeySchema": [{ "AttributeName": "v", "KeyType": "HASH" }],
            "Projection": { "ProjectionType": "KEYS_ONLY" },
        }],
        "StreamSpecification": { "StreamEnabled": true, "StreamViewType": "NEW_AND_OLD_IMAGES" },
    });
    let cluster = context.cluster()?;
    table::create_table(&table::client_of(&cluster, context.home())?, &create).await?;
    for region in &context.regions[1..] {
        table::add_replica(&cluster, context.home(), &context.table, region).await?;
    }
    if context.args.restore_points > 0 {
        context.backups()?.enable_recovery().await?;
    }
    Ok(())
}

/// Returns only if the stream cannot be read.
async fn poll_stream(reader: &mut Reader) -> anyhow::Error {
    loop {
        if let Err(error) = reader.poll().await {
            return error;
        }
        tokio::time::sleep(STREAM_INTERVAL).await;
    }
}

/// The pauses of all splits since the nodes started.
async fn split_pauses(context: &GrowthContext<'_>) -> anyhow::Result<Histogram> {
    let cluster = meridian_admin::members::refresh_members(context.cluster()?).await;
    let mut pauses = Histogram::default();
    for (_, node) in cluster.nodes() {
        pauses.add(&Admin::of_node(&cluster, node.id)?.text("/metrics").await?, PAUSE_METRIC, None);
    }
    Ok(pauses)
}

fn trial_report(
    context: &GrowthContext<'_>,
    began: Nanos,
    log: &GrowthLog,
    history: &History,
    results: CheckResults,
) -> TrialReport {
    let records = &history.records;
    let layout = &log.last;

    let writes = || {
        records
            .iter()
            .filter(|record| record.request != ItemRequest::Get && record.status == CallStatus::Ok)
    };
    let latencies: Vec<f64> = writes().map(|record| ms(record.ended - record.started)).collect();
    let measures = [
        ("partitions_at_start", log.partitions_at_start as f64),
        ("partitions_at_end", layout.partitions(&context.table).len() as f64),
        (
            "index_partitions_at_end",
            layout.partitions(&format!("{}/{INDEX}", context.table)).len() as f64,
        ),
        ("nodes_at_end", layout.node_bytes().len() as f64),
        ("bytes_deviation_percent", layout.deviation_max()),
        (
            "balanced_after_ms",
            log.balanced_after.map_or(f64::INFINITY, |time| time.as_millis() as f64),
        ),
        ("acknowledged_writes", latencies.len() as f64),
        ("retries", history.retries as f64),
        ("write_p99_ms", percentile(&latencies, 99.0).unwrap_or(0.0)),
        ("write_max_ms", percentile(&latencies, 100.0).unwrap_or(0.0)),
        ("items_checked", results.items as f64),
        ("index_entries", results.index_entries as f64),
        ("restore_points", results.restore_points as f64),
    ];
    let mut measures: BTreeMap<String, f64> =
        measures.map(|(name, value)| (name.to_owned(), value)).into();
    let bytes = layout.node_bytes();
    let deviations = layout.deviations();
    measures.extend(
        bytes.into_iter().map(|(node, bytes)| (format!("node_{node}_bytes"), bytes as f64)),
    );
    measures.extend(
        deviations
            .into_iter()
            .map(|(node, deviation)| (format!("node_{node}_deviation_percent"), deviation)),
    );
    let ended = records.iter().map(|record| record.ended).max().unwrap_or(began);
    let seconds = |time: Nanos| time.saturating_sub(began) as f64 / SECOND as f64;
    TrialReport {
        trial: Trial {
            rto_ms: Some(0.0),
            lost: results.lost,
            failed: count(records, CallStatus::Failed, ..),
            unknown: count(records, CallStatus::Unknown, ..),
            gap_ms_max: ms(longest_gap(records, began..=ended, |_| Some(()))),
            regions_equal: results.findings.is_empty(),
            ..Trial::default()
        },
        measures,
        buckets: buckets(records, &[], began),
        marks: log.marks.iter().map(|(time, label)| (seconds(*time), label.clone())).collect(),
        findings: results.findings,
        ..TrialReport::default()
    }
}

fn settings(context: &GrowthContext<'_>) -> Vec<(String, String)> {
    let args = context.args;
    let by = if context.is_playground { "the nodes" } else { "the drill" };
    let settings = [
        ("regions", context.regions.join(", ")),
        ("splits", format!("at {} bytes, initiated by {by}", args.split_bytes)),
        (
            "load",
            format!(
                "{0} writes/s of {1} bytes of padding, and {0} reads/s",
                args.rate(),
                args.item_bytes
            ),
        ),
        ("clients", format!("{}, with the retries of an SDK", args.clients)),
        ("table", context.table.clone()),
    ];
    settings.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}
