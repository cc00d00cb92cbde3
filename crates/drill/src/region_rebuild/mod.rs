//! `meridian drill region-rebuild`: a region of a playground is lost with its data under load, and is rebuilt.
//!
//! # Invariants
//!
//! - Only the data of a playground that the drill started is deleted.
//! - The writes that the lost region had not replicated are the RPO. Any other missing write fails the drill.
//!
//! Tested in `judge.rs` and by `tests/operations/drills/test_region_rebuild.py`.

mod args;
mod judge;
mod steps;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use meridian_client::cluster_file::Cluster;
use tokio::time::{Instant, sleep};

pub use args::RegionRebuildArgs;

use crate::cli::progress::Progress;
use crate::cluster::playground::PlaygroundConfig;
use crate::cluster::process::Signal;
use crate::driver::calibration::Calibration;
use crate::driver::trials::{Trials, run_trials};
use crate::driver::{Driver, Playgrounds};
use crate::measure::rpo_rto::{RecoveryRule, SECOND, count, longest_gap, recovery};
use crate::report::{Environment, Objectives, Report, Trial, TrialReport, buckets, count_of, ms};
use crate::restore::bulk::{Action, BatchWriter};
use crate::restore::scan;
use crate::verify;
use crate::workload::connection_pool::CALL_TIME_MAX;
use crate::workload::load::{Load, Mix, Profile, Writers, retry};
use crate::workload::record::{CallStatus, Clock, Key, Nanos, Record, nanos};
use crate::workload::table;
use steps::CHANGE_TIMEOUT;

pub const SCENARIO: &str = "region-rebuild";
/// The drill destroys the first region. The other two keep the majority of the global group.
const REGIONS: [&str; 3] = ["us-east-1", "eu-west-1", "ap-northeast-1"];
const TABLE: &str = "region-rebuild";
/// Writes per second.
const RATE_DEFAULT: f64 = 100.0;
const CLIENTS: u16 = 16;
const FILLING_BATCHES: usize = 8;
/// The duration of the load before the loss, and after the router's return.
const MARGIN: Duration = Duration::from_secs(3);
/// The load has recovered when it is served within the limit for this long.
const WINDOW: Duration = Duration::from_secs(5);
const LATENCY_LIMIT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of differences and lost writes that a report lists.
const LISTED_MAX: usize = 5;

struct RebuildTrials<'a> {
    args: RegionRebuildArgs,
    progress: Progress,
    playgrounds: &'a mut Playgrounds,
    /// The cluster file of the current trial's playground.
    cluster_file: PathBuf,
}

/// The times of a trial.
struct Milestones {
    /// The time just before the region was killed (T0).
    t0: Nanos,
    killed: Nanos,
    marked_lost: Nanos,
    nodes_started: Nanos,
    complete: Nanos,
    returned: Nanos,
}

pub async fn run(args: RegionRebuildArgs, driver: &mut Driver<'_>) -> anyhow::Result<()> {
    ensure!(
        driver.cluster_file.is_none(),
        "this drill deletes the data of a region, so it takes no --cluster; it starts a playground of its own"
    );
    let items = format!("{}, {} bytes of padding each", args.items, args.item_bytes);
    driver.report = Report {
        scenario: SCENARIO.to_owned(),
        fault: "lost-disks".to_owned(),
        description: "A region is lost with its data under load, and is rebuilt with new nodes."
            .to_owned(),
        rate: args.rate.unwrap_or(RATE_DEFAULT),
        window: WINDOW,
        latency_limit: LATENCY_LIMIT,
        settings: vec![
            ("region".to_owned(), REGIONS[0].to_owned()),
            ("trials".to_owned(), args.trials.to_string()),
            ("items".to_owned(), items),
        ],
        objectives: Objectives { rto_max: args.rto_max, ..Objectives::default() },
        ..Report::default()
    };
    let playground = PlaygroundConfig {
        regions: REGIONS.map(str::to_owned).to_vec(),
        nodes_per_region: args.nodes_per_region,
        latency_ms: u64::try_from(args.latency.as_millis())?,
        added_nodes: args.nodes_per_region,
        ..PlaygroundConfig::default()
    };
    let count = args.trials;
    let plan = vec![
        format!(
            "Start a playground for each trial, and write {} to a global table.",
            count_of(u64::from(args.items), "item")
        ),
        format!(
            "Run {}: kill {} under load, delete its data, and rebuild it with new nodes.",
            count_of(u64::from(count), "trial"),
            REGIONS[0]
        ),
        "Check the rebuilt region against the clients' history.".to_owned(),
    ];
    let progress = driver.start_progress(RebuildTrials::steps(count));
    let drill = async |playgrounds: &mut Playgrounds, report: &mut Report| {
        let mut trials = RebuildTrials {
            args,
            progress: progress.clone(),
            playgrounds,
            cluster_file: PathBuf::new(),
        };
        run_trials(&mut trials, count, report).await
    };
    driver.with_playgrounds(playground, plan, &progress, drill).await
}

impl Trials for RebuildTrials<'_> {
    const STEPS_BEFORE: u64 = 0;
    const STEPS_PER_TRIAL: u64 = 7;

    fn progress(&mut self) -> &mut Progress {
        &mut self.progress
    }

    async fn before_trial(&mut self, _: u32) -> anyhow::Result<()> {
        self.progress.step("starting the playground");
        self.cluster_file = self.playgrounds.start().await?;
        Ok(())
    }

    async fn run_trial(&mut self, _: u32, report: &mut Report) -> anyhow::Result<TrialReport> {
        self.trial(&self.cluster_file, report).await
    }

    fn summary(trial: &TrialReport, _: &Report) -> String {
        let rebuild_ms = trial.measures.get("rebuild_ms").copied().unwrap_or(f64::INFINITY);
        format!("complete after {rebuild_ms:.0} ms")
    }
}

impl RebuildTrials<'_> {
    async fn trial(&self, file: &Path, report: &mut Report) -> anyhow::Result<TrialReport> {
        let cluster = Cluster::read_validated(file, None)?;
        let clock = Clock::start();
        let item_bytes = self.args.item_bytes;
        // The additional client fills the table.
        let writers = Arc::new(Writers::new(CLIENTS + 1, 0));
        self.progress.step("writing the items");
        let filled = self.fill(&cluster, &writers, clock).await?;
        report.environment = Environment::survey(&cluster).await;
        if self.args.rate.is_none() && report.trials.is_empty() {
            let calibration = Calibration {
                cluster: &cluster,
                table: TABLE,
                writers: &writers,
                clients: CLIENTS,
                item_bytes,
                latency_limit: LATENCY_LIMIT,
            };
            calibration.run(RATE_DEFAULT, &self.progress, report).await?;
        }

        self.progress.step("warming up");
        let profile = Profile {
            table: TABLE.to_owned(),
            rate: report.rate,
            clients: CLIENTS,
            item_bytes,
            mix: Mix::OwnKeys { hot_percent: 0 },
            regions: cluster.regions.iter().map(|region| region.name.clone()).collect(),
        };
        let load = Load::start(clock, &profile, &cluster.router, &writers, 0)?;
        sleep(MARGIN).await;
        ensure!(
            load.records().iter().any(Record::is_served),
            "the playground does not carry {} writes a second, so no region was lost; lower --rate",
            profile.rate
        );
        let (milestones, rebuilt) = self.lose_and_rebuild(&cluster, file, clock).await?;
        sleep(MARGIN).await;
        let calls = (profile.rate * 2.0 * WINDOW.as_secs_f64()) as usize;
        let rule = RecoveryRule { window: nanos(WINDOW), latency_max: nanos(LATENCY_LIMIT), calls };
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        let rto = loop {
            // Calls that were due before this time have all ended.
            let until = clock.now().saturating_sub(nanos(CALL_TIME_MAX + POLL_INTERVAL));
            let rto = recovery(&load.records(), milestones.t0, until, &rule);
            if rto.is_some() || Instant::now() >= deadline {
                break rto;
            }
            sleep(POLL_INTERVAL).await;
        };
        let records = load.finish().await;

        self.progress.step("comparing the regions");
        let mut trial = self.check(&rebuilt, &filled, &records, &milestones).await?;
        trial.trial.rto_ms = rto.map(ms);
        Ok(trial)
    }

    /// Creates and fills the table, and returns its items once every region has them.
    async fn fill(
        &self,
        cluster: &Cluster,
        writers: &Arc<Writers>,
        clock: Clock,
    ) -> anyhow::Result<scan::Table> {
        let home = cluster.region(REGIONS[0])?;
        let item_bytes = self.args.item_bytes;
        table::prepare(cluster, &home.name, TABLE, 0, &Default::default()).await?;
        let writers = Arc::clone(writers);
        let bulk = BatchWriter::new(
            &home.endpoints,
            TABLE.to_owned(),
            item_bytes,
            writers,
            CLIENTS,
            clock,
        )?;
        let puts = (0..self.args.items).map(|number| (Key::Pool(number), Action::Put));
        bulk.parallel(FILLING_BATCHES).perform(puts.collect()).await?;
        let filled = scan::read(&home.endpoints, TABLE, item_bytes).await?;
        for region in cluster.others(&home.name) {
            let has_all = async || {
                let found = scan::read(&region.endpoints, TABLE, item_bytes).await?;
                ensure!(found.items == filled.items, "{} has not received the items", region.name);
                Ok(())
            };
            retry(self.args.recovery_timeout, has_all).await?;
        }
        Ok(filled)
    }

    /// Returns the times of the steps, and the cluster with the new nodes.
    async fn lose_and_rebuild(
        &self,
        cluster: &Cluster,
        file: &Path,
        clock: Clock,
    ) -> anyhow::Result<(Milestones, Cluster)> {
        let lost = cluster.region(REGIONS[0])?;
        let processes = steps::processes(lost).await?;
        self.progress.step(&format!("killing {} and deleting its data", lost.name));
        let t0 = clock.now();
        processes.iter().try_for_each(|process| process.signal(Signal::KILL))?;
        let killed = clock.now();
        steps::await_lost(cluster, &lost.name).await?;
        let marked_lost = clock.now();
        // The data is deleted only now, because a process that is still exiting can create files.
        steps::delete_data(lost).await?;

        self.progress.step("rebuilding the region with new nodes");
        let rebuilt = steps::start_new_nodes(cluster, file, lost).await?;
        let nodes_started = clock.now();
        steps::rebuild(file, lost, self.args.recovery_timeout).await?;
        let complete = clock.now();

        self.progress.step("waiting for the router to return");
        steps::await_router(cluster, &lost.name).await?;
        let returned = clock.now();
        Ok((Milestones { t0, killed, marked_lost, nodes_started, complete, returned }, rebuilt))
    }

    /// Compares the regions with each other, and the rebuilt one with what was written. Leaves the RTO unset.
    async fn check(
        &self,
        cluster: &Cluster,
        filled: &scan::Table,
        records: &[Record],
        milestones: &Milestones,
    ) -> anyhow::Result<TrialReport> {
        let comparison = verify::compare(cluster, TABLE).await?;
        let mut findings: Vec<String> =
            comparison.differences.into_iter().take(LISTED_MAX).collect();
        if comparison.regions.len() != REGIONS.len() {
            findings.push(format!("only {} hold the table", comparison.regions.join(", ")));
        }
        let regions_equal = findings.is_empty();
        let endpoints = &cluster.region(REGIONS[0])?.endpoints;
        let found = scan::read(endpoints, TABLE, self.args.item_bytes).await?;
        findings.extend(
            found
                .anomalies
                .iter()
                .take(LISTED_MAX)
                .map(|anomalies| format!("unexpected item: {anomalies}")),
        );
        let judgement = judge::judge(records, milestones.t0, milestones.killed, &found.items);
        let changed =
            filled.items.iter().filter(|(key, item)| found.items.get(*key) != Some(*item));
        let mut lost: Vec<String> = changed.map(|(key, _)| key.clone()).collect();
        lost.extend(judgement.lost.iter().map(Key::to_string));
        if !lost.is_empty() {
            let named = lost[..lost.len().min(LISTED_MAX)].join(", ");
            findings.push(format!("{} items are missing or differ: {named}", lost.len()));
        }
        let measures = [
            ("rebuild_ms", ms(milestones.complete - milestones.t0)),
            ("rebuild_command_ms", ms(milestones.complete - milestones.nodes_started)),
            ("return_ms", ms(milestones.returned - milestones.t0)),
            ("rebuilt_mb", found.bytes as f64 / 1e6),
            (
                "acknowledged_writes",
                records.iter().filter_map(Record::acknowledged_write).count() as f64,
            ),
        ];
        let marks = [
            (milestones.t0, "region killed"),
            (milestones.marked_lost, "marked Lost"),
            (milestones.nodes_started, "new nodes started"),
            (milestones.complete, "region complete"),
            (milestones.returned, "router returned"),
        ];
        let seconds = |time: Nanos| (time - milestones.t0) as f64 / SECOND as f64;
        Ok(TrialReport {
            trial: Trial {
                rpo_ms: ms(judgement.rpo),
                rpo_writes: judgement.unreplicated,
                lost: u64::try_from(lost.len())?,
                failed: count(records, CallStatus::Failed, ..),
                unknown: count(records, CallStatus::Unknown, ..),
                gap_ms_max: ms(longest_gap(records, milestones.t0..=milestones.returned, |_| {
                    Some(())
                })),
                regions_equal,
                ..Trial::default()
            },
            measures: BTreeMap::from(measures.map(|(name, value)| (name.to_owned(), value))),
            buckets: buckets(records, &[], milestones.t0),
            marks: marks.map(|(time, name)| (seconds(time), name.to_owned())).into(),
            findings,
            ..TrialReport::default()
        })
    }
}
