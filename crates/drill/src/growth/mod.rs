//! `meridian drill growth`: a table with a global index, a stream, point-in-time recovery and a replica grows under load
//! while nodes are added. Afterwards every item, index entry and stream record, and several restore points, are
//! compared with what the clients wrote.
//!
//! # Invariants
//!
//! - Wrong data fails the drill. A failed request, a long pause or an uneven node misses an objective.
//! - The pause of writes is the nodes' own measurement, because few requests of the load meet a given split.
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

use crate::calibration;
use crate::cli::args::Shell;
use crate::cli::progress::Progress;
use crate::cluster::admin::Admin;
use crate::cluster::playground::Shape;
use crate::measure::rpo_rto::{SECOND, count, longest_gap, percentile};
use crate::report::{Objectives, Report, Trial, TrialReport, buckets, ms};
use crate::restore::backups::Backups;
use crate::restore::ledger::Ledger;
use crate::safety::operator::Operator;
use crate::safety::session::{Session, warn};
use crate::workload::record::{Asked, Clock, Fate, Key, Nanos};
use crate::workload::table;
use checks::Checked;
use grow::Course;
use load::{History, Load};
use stream::Reader;

const REGIONS: [&str; 2] = ["us-east-1", "eu-west-1"];
const NODES_PER_REGION: u16 = 3;
const LATENCY_MS: u64 = 60;
const INDEX: &str = "by-value";
const PAUSE_METRIC: &str = "meridian_partition_split_pause_seconds";
/// Time between two polls of all shards under load.
const STREAM_INTERVAL: Duration = Duration::from_secs(2);
const STEPS: u64 = 7;

/// Where the drill takes place.
struct Site<'a> {
    args: &'a GrowthArgs,
    operator: &'a Operator,
    progress: &'a Progress,
    clock: Clock,
    table: String,
    /// The region that takes the writes, and the one with the replica if the cluster has another.
    regions: Vec<String>,
    /// The drill has started the cluster.
    is_playground: bool,
}

impl Site<'_> {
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

pub async fn run(args: GrowthArgs, shell: &Shell) -> anyhow::Result<Report> {
    let seed = args.seed.unwrap_or_else(rand::random);
    let progress = Progress::new(STEPS).verbose(args.verbose);
    progress.say(&format!("seed {seed}"));
    let shape = Shape {
        regions: REGIONS.map(str::to_owned).to_vec(),
        nodes_per_region: NODES_PER_REGION,
        latency_ms: LATENCY_MS,
        data_dir: args.data_dir.clone(),
        split_bytes: Some(args.split_bytes),
        added_nodes: args.add_nodes,
        ..Shape::default()
    };
    let objectives = Objectives {
        failed_requests_max: Some(0),
        split_pause_max: Some(args.pause_max),
        deviation_percent_max: Some(args.deviation_max),
        ..Objectives::default()
    };
    let mut report = Report {
        scenario: "growth".to_owned(),
        seed: Some(seed),
        rate: args.rate(),
        objectives,
        ..Report::default()
    };
    let drill = async |session: &Session, report: &mut Report| {
        let cluster = session.operator.access.cluster()?;
        let mut regions: Vec<String> =
            cluster.regions.into_iter().map(|region| region.name).collect();
        regions.sort_by_key(|name| Some(name) != session.survey.routed.as_ref());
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
            let (operator, table) = (&session.operator, &session.table);
            let rate =
                calibration::on_scratch_table(operator, table, args.rate(), &progress, report);
            args.rate = Some(rate.await?);
        }
        let site = Site {
            args: &args,
            operator: &session.operator,
            progress: &progress,
            clock: Clock::start(),
            table: session.table.clone(),
            regions,
            is_playground: shell.cluster.is_none(),
        };
        report.settings = settings(&site);
        perform(&site, seed, report).await
    };
    let limits = (&args.access, args.abort_unless.as_deref(), args.report.as_path());
    let ground = (shell.cluster.as_deref(), &shape);
    let recorder = Session::run(ground, limits, &progress, &mut report, drill).await?;
    recorder.record(&mut report).await;
    Ok(report)
}

async fn perform(site: &Site<'_>, seed: u64, report: &mut Report) -> anyhow::Result<()> {
    site.progress.step("creating the table");
    create_table(site).await?;
    let cluster = site.cluster()?;
    let mut reader = Reader::of(table::client_of(&cluster, site.home())?, &site.table).await?;
    let pauses_before = pauses(site).await?;

    site.progress.step("growing the table");
    let began = site.clock.now();
    let load = Load::start(site.args, &cluster.router, &site.table, site.clock, seed)?;
    let course = tokio::select! {
        course = grow::run(site, &load) => course?,
        error = follow(&mut reader) => return Err(error.context("reading the stream")),
    };
    let history = load.finish().await?;
    let pauses = pauses(site).await?.since(&pauses_before);
    let keys = history
        .records
        .iter()
        .map(|record| if let Key::Pool(key) = record.key { key + 1 } else { 0 });
    let mut ledger = Ledger::new(keys.max().unwrap_or(0));
    history.records.iter().for_each(|record| ledger.note(record));

    let mut checked = Checked::default();
    checked.add("under load", &history.anomalies);
    let checks = async {
        site.progress.step("checking every item and index entry");
        checks::contents(site, &ledger, &mut checked).await?;
        site.progress.step("checking the stream");
        checks::stream(site, &mut reader, &ledger, &mut checked).await?;
        site.progress.step("checking restore points");
        checks::restore_points(site, &ledger, &course.seconds, &mut checked).await
    };
    // What has been measured is reported even if a check cannot be completed.
    if let Err(error) = checks.await {
        checked.findings.push(format!("the checks were not completed: {error:#}"));
    }
    if let Some(error) = history.errors.first() {
        warn(report, site.progress, format!("a request failed after its retries: {error}"));
    }
    if pauses.count() == 0 && course.last.partitions(&site.table).len() > course.partitions_at_start
    {
        checked.findings.push(format!("no node reports {PAUSE_METRIC}"));
    }
    let mut trial = trial(site, began, &course, &history, checked);
    let pause_ms = |percent| Some(pauses.bound(percent)? * 1e3);
    let further = [
        ("stream_shards", Some(reader.shards() as f64)),
        ("stream_records", Some(reader.records() as f64)),
        ("splits", Some(pauses.count() as f64)),
        ("split_pause_p50_ms", pause_ms(50.0)),
        ("split_pause_p99_ms", pause_ms(99.0)),
    ];
    trial
        .measures
        .extend(further.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))));
    report.trials.push(trial);
    Ok(())
}

async fn create_table(site: &Site<'_>) -> anyhow::Result<()> {
    site.progress.say(&format!("table {} in {}", site.table, site.regions.join(" and ")));
    site.operator.record_table(&site.table)?;
    let create = json!({
        "TableName": site.table,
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
    let cluster = site.cluster()?;
    table::create_table(&table::client_of(&cluster, site.home())?, &create).await?;
    for region in &site.regions[1..] {
        table::add_replica(&cluster, site.home(), &site.table, region).await?;
    }
    if site.args.restore_points > 0 {
        site.backups()?.turn_on().await?;
    }
    Ok(())
}

/// Returns only if the stream cannot be read.
async fn follow(reader: &mut Reader) -> anyhow::Error {
    loop {
        if let Err(error) = reader.poll().await {
            return error;
        }
        tokio::time::sleep(STREAM_INTERVAL).await;
    }
}

/// The pauses of all splits since the nodes started.
async fn pauses(site: &Site<'_>) -> anyhow::Result<Histogram> {
    let (cluster, mut pauses) =
        (meridian_admin::members::refreshed(site.cluster()?).await, Histogram::default());
    for (_, node) in cluster.nodes() {
        pauses.add(&Admin::of_node(&cluster, node.id)?.text("/metrics").await?, PAUSE_METRIC, None);
    }
    Ok(pauses)
}

fn trial(
    site: &Site<'_>,
    began: Nanos,
    course: &Course,
    history: &History,
    checked: Checked,
) -> TrialReport {
    let (records, layout, whole) = (&history.records, &course.last, (0, Nanos::MAX));
    let writes =
        || records.iter().filter(|record| record.asked != Asked::Get && record.fate == Fate::Ok);
    let latencies: Vec<f64> = writes().map(|record| ms(record.ended - record.started)).collect();
    let measures = [
        ("partitions_at_start", course.partitions_at_start as f64),
        ("partitions_at_end", layout.partitions(&site.table).len() as f64),
        (
            "index_partitions_at_end",
            layout.partitions(&format!("{}/{INDEX}", site.table)).len() as f64,
        ),
        ("nodes_at_end", layout.node_bytes().len() as f64),
        ("bytes_deviation_percent", layout.deviation_max()),
        (
            "balanced_after_ms",
            course.balanced_after.map_or(f64::INFINITY, |time| time.as_millis() as f64),
        ),
        ("acknowledged_writes", latencies.len() as f64),
        ("retries", history.retries as f64),
        ("write_p99_ms", percentile(&latencies, 99.0).unwrap_or(0.0)),
        ("write_max_ms", percentile(&latencies, 100.0).unwrap_or(0.0)),
        ("items_checked", checked.items as f64),
        ("index_entries", checked.index_entries as f64),
        ("restore_points", checked.restore_points as f64),
    ];
    let mut measures: BTreeMap<String, f64> =
        measures.map(|(name, value)| (name.to_owned(), value)).into();
    let (bytes, deviations) = (layout.node_bytes(), layout.deviations());
    measures.extend(
        bytes.into_iter().map(|(node, bytes)| (format!("node_{node}_bytes"), bytes as f64)),
    );
    measures.extend(
        deviations.into_iter().map(|(node, off)| (format!("node_{node}_deviation_percent"), off)),
    );
    let ended = records.iter().map(|record| record.ended).max().unwrap_or(began);
    let at = |time: Nanos| time.saturating_sub(began) as f64 / SECOND as f64;
    TrialReport {
        trial: Trial {
            rto_ms: Some(0.0),
            lost: checked.lost,
            failed: count(records, Fate::Failed, whole),
            unknown: count(records, Fate::Unknown, whole),
            gap_ms_max: ms(longest_gap(records, (began, ended), |_| Some(()))),
            regions_equal: checked.findings.is_empty(),
            ..Trial::default()
        },
        measures,
        buckets: buckets(records, &[], began),
        marks: course.marks.iter().map(|(time, what)| (at(*time), what.clone())).collect(),
        findings: checked.findings,
        ..TrialReport::default()
    }
}

fn settings(site: &Site<'_>) -> Vec<(String, String)> {
    let args = site.args;
    let by = if site.is_playground { "the nodes" } else { "the drill" };
    let settings = [
        ("regions", site.regions.join(", ")),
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
        ("table", site.table.clone()),
    ];
    settings.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}
