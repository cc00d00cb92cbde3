//! `meridian drill region-rebuild`: a region of a playground is lost with its data under load, and is rebuilt.
//!
//! # Invariants
//!
//! - Only the data of a playground that the drill started is deleted.
//! - One playground runs at a time, and every end of the drill stops it.
//! - The writes that the lost region had not replicated are the RPO. Any other missing write fails the drill.
//!
//! Tested in `judge.rs` and by `tests/operations/drills/test_region_rebuild.py`.

mod args;
mod judge;
mod steps;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use meridian_client::cluster_file::Cluster;
use meridian_client::dynamo::CALL_TIMEOUT;
use tokio::time::{Instant, sleep};

pub use args::RegionRebuildArgs;

use crate::calibration::Calibration;
use crate::cli::args::Shell;
use crate::cli::interrupts::Interrupts;
use crate::cli::progress::Progress;
use crate::cluster::playground::{Ground, Shape};
use crate::cluster::process::Signal;
use crate::measure::rpo_rto::{Rule, SECOND, count, longest_gap, recovery};
use crate::report::{Ending, Environment, Objectives, Report, Trial, TrialReport, buckets, ms};
use crate::restore::bulk::{Action, Bulk};
use crate::restore::scan;
use crate::safety::session::supervise;
use crate::verify;
use crate::workload::load::{Load, Mix, Profile, Writers, retry};
use crate::workload::record::{Clock, Fate, Key, Nanos, Record, nanos};
use crate::workload::table;
use steps::CHANGE_TIMEOUT;

/// The first is lost. The other two keep the majority of the global group.
const REGIONS: [&str; 3] = ["us-east-1", "eu-west-1", "ap-northeast-1"];
const TABLE: &str = "region-rebuild";
/// Writes per second.
const RATE_DEFAULT: f64 = 100.0;
const CLIENTS: u16 = 16;
const FILLING_BATCHES: usize = 8;
/// Load before the loss, and after the router's return.
const MARGIN: Duration = Duration::from_secs(3);
/// The load has recovered when it is served within the limit for this long.
const WINDOW: Duration = Duration::from_secs(5);
const LATENCY_LIMIT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Differences and lost writes that are named.
const NAMED_MAX: usize = 5;
const STEPS_PER_TRIAL: u64 = 7;

struct Drill {
    args: RegionRebuildArgs,
    progress: Progress,
    /// The playground that is running.
    ground: Option<Ground>,
}

/// The times of a trial.
struct Course {
    t0: Nanos,
    killed: Nanos,
    marked_lost: Nanos,
    nodes_started: Nanos,
    complete: Nanos,
    returned: Nanos,
}

pub async fn run(args: RegionRebuildArgs, shell: &Shell) -> anyhow::Result<Report> {
    ensure!(
        shell.cluster.is_none(),
        "this drill deletes the data of a region, so it takes no --cluster; it starts a playground of its own"
    );
    let items = format!("{}, {} bytes of padding each", args.items, args.item_bytes);
    let mut report = Report {
        scenario: "region-rebuild".to_owned(),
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
    let progress = Progress::new(u64::from(args.trials) * STEPS_PER_TRIAL);
    let mut drill = Drill { args, progress, ground: None };
    let mut interrupts = Interrupts::install()?;
    let ending = supervise(Box::pin(drill.perform(&mut report)), None, &mut interrupts).await;
    if let (Ending::Error(_), Some(words)) =
        (&ending, drill.ground.as_ref().and_then(Ground::last_words))
    {
        drill.progress.say(&words);
    }
    drill.stop().await;
    drill.progress.end();
    Ok(Report { ending, ..report })
}

impl Drill {
    async fn perform(&mut self, report: &mut Report) -> anyhow::Result<()> {
        let shape = Shape {
            regions: REGIONS.map(str::to_owned).to_vec(),
            nodes_per_region: self.args.nodes_per_region,
            latency_ms: u64::try_from(self.args.latency.as_millis())?,
            added_nodes: self.args.nodes_per_region,
            ..Shape::default()
        };
        for number in 1..=self.args.trials {
            self.stop().await;
            self.progress.part(format!("trial {number}/{}", self.args.trials));
            self.progress.step("starting the playground");
            let file = self.ground.insert(Ground::open(None, &shape).await?).file.clone();
            let trial =
                self.trial(&file, report).await.with_context(|| format!("trial {number}"))?;
            let rebuild_ms = trial.measures.get("rebuild_ms").copied().unwrap_or(f64::INFINITY);
            self.progress.say(&format!("trial {number}: complete after {rebuild_ms:.0} ms"));
            report.trials.push(trial);
        }
        Ok(())
    }

    async fn stop(&mut self) {
        if let Some(ground) = self.ground.take() {
            ground.stop().await;
        }
    }

    async fn trial(&self, file: &Path, report: &mut Report) -> anyhow::Result<TrialReport> {
        let cluster = Cluster::read_whole(file, None)?;
        let (clock, item_bytes) = (Clock::start(), self.args.item_bytes);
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
            mix: Mix::Own { hot_percent: 0 },
            regions: cluster.regions.iter().map(|region| region.name.clone()).collect(),
        };
        let load = Load::start(clock, &profile, &cluster.router, &writers, 0)?;
        sleep(MARGIN).await;
        ensure!(
            load.records().iter().any(Record::served),
            "the playground does not carry {} writes a second, so no region was lost; lower --rate",
            profile.rate
        );
        let (course, rebuilt) = self.lose_and_rebuild(&cluster, file, clock).await?;
        sleep(MARGIN).await;
        let calls = (profile.rate * 2.0 * WINDOW.as_secs_f64()) as usize;
        let rule = Rule { window: nanos(WINDOW), latency_max: nanos(LATENCY_LIMIT), calls };
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        let rto = loop {
            // Calls that were due before this time have all ended.
            let until = clock.now().saturating_sub(nanos(CALL_TIMEOUT + POLL_INTERVAL));
            let rto = recovery(&load.records(), course.t0, until, &rule);
            if rto.is_some() || Instant::now() >= deadline {
                break rto;
            }
            sleep(POLL_INTERVAL).await;
        };
        let records = load.finish().await;

        self.progress.step("comparing the regions");
        let mut trial = self.check(&rebuilt, &filled, &records, &course).await?;
        trial.trial.rto_ms = rto.map(ms);
        Ok(trial)
    }

    /// Creates the table in every region, and returns its items once they all have them.
    async fn fill(
        &self,
        cluster: &Cluster,
        writers: &Arc<Writers>,
        clock: Clock,
    ) -> anyhow::Result<scan::Table> {
        let (home, item_bytes) = (cluster.region(REGIONS[0])?, self.args.item_bytes);
        table::prepare(cluster, &home.name, TABLE, 0, &Default::default()).await?;
        let writers = Arc::clone(writers);
        let bulk =
            Bulk::new(&home.endpoints, TABLE.to_owned(), item_bytes, writers, (CLIENTS, clock))?;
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

    /// Also returns the cluster with the new nodes.
    async fn lose_and_rebuild(
        &self,
        cluster: &Cluster,
        file: &Path,
        clock: Clock,
    ) -> anyhow::Result<(Course, Cluster)> {
        let lost = cluster.region(REGIONS[0])?;
        let processes = steps::processes(lost).await?;
        self.progress.step(&format!("killing {} and deleting its data", lost.name));
        let t0 = clock.now();
        processes.iter().try_for_each(|process| process.signal(Signal::KILL))?;
        let killed = clock.now();
        steps::await_lost(cluster, &lost.name).await?;
        let marked_lost = clock.now();
        // Only now, because a process that is still exiting can create files.
        steps::delete_data(lost).await?;

        self.progress.step("rebuilding the region with new nodes");
        let rebuilt = steps::start_new_nodes(cluster, file, lost).await?;
        let nodes_started = clock.now();
        steps::rebuild(file, lost, self.args.recovery_timeout).await?;
        let complete = clock.now();

        self.progress.step("waiting for the router to return");
        steps::await_router(cluster, &lost.name).await?;
        let returned = clock.now();
        Ok((Course { t0, killed, marked_lost, nodes_started, complete, returned }, rebuilt))
    }

    /// Compares the regions with each other, and the rebuilt one with what was written. Leaves the RTO unset.
    async fn check(
        &self,
        cluster: &Cluster,
        filled: &scan::Table,
        records: &[Record],
        course: &Course,
    ) -> anyhow::Result<TrialReport> {
        let comparison = verify::compare(cluster, TABLE).await?;
        let mut findings: Vec<String> =
            comparison.differences.into_iter().take(NAMED_MAX).collect();
        if comparison.regions.len() != REGIONS.len() {
            findings.push(format!("only {} hold the table", comparison.regions.join(", ")));
        }
        let regions_equal = findings.is_empty();
        let endpoints = &cluster.region(REGIONS[0])?.endpoints;
        let found = scan::read(endpoints, TABLE, self.args.item_bytes).await?;
        findings
            .extend(found.odd.iter().take(NAMED_MAX).map(|odd| format!("unexpected item: {odd}")));
        let judgement = judge::judge(records, (course.t0, course.killed), &found.items);
        let changed = filled.items.iter().filter(|(key, it)| found.items.get(*key) != Some(*it));
        let mut lost: Vec<String> = changed.map(|(key, _)| key.clone()).collect();
        lost.extend(judgement.lost.iter().map(Key::to_string));
        if !lost.is_empty() {
            let named = lost[..lost.len().min(NAMED_MAX)].join(", ");
            findings.push(format!("{} items are missing or differ: {named}", lost.len()));
        }
        let measures = [
            ("rebuild_ms", ms(course.complete - course.t0)),
            ("rebuild_command_ms", ms(course.complete - course.nodes_started)),
            ("return_ms", ms(course.returned - course.t0)),
            ("rebuilt_mb", found.bytes as f64 / 1e6),
            ("acknowledged_writes", records.iter().filter_map(Record::acknowledged).count() as f64),
        ];
        let marks = [
            (course.t0, "region killed"),
            (course.marked_lost, "marked Lost"),
            (course.nodes_started, "new nodes started"),
            (course.complete, "region complete"),
            (course.returned, "router returned"),
        ];
        let seconds = |at: Nanos| (at - course.t0) as f64 / SECOND as f64;
        Ok(TrialReport {
            trial: Trial {
                rpo_ms: ms(judgement.rpo),
                rpo_writes: judgement.unreplicated,
                lost: u64::try_from(lost.len())?,
                failed: count(records, Fate::Failed, (0, Nanos::MAX)),
                unknown: count(records, Fate::Unknown, (0, Nanos::MAX)),
                gap_ms_max: ms(longest_gap(records, (course.t0, course.returned), |_| Some(()))),
                regions_equal,
                ..Trial::default()
            },
            measures: BTreeMap::from(measures.map(|(name, value)| (name.to_owned(), value))),
            buckets: buckets(records, &[], course.t0),
            marks: marks.map(|(at, name)| (seconds(at), name.to_owned())).into(),
            findings,
            ..TrialReport::default()
        })
    }
}
