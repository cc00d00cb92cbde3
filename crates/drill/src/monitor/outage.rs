//! The report of each outage: written when it is over, and updated when its stranded writes arrive or its
//! application tables recover.
//!
//! # Invariants
//!
//! - A stranded write counts as recovered or lost only when the ledger has resolved it.
//! - The RPO meets an objective only if all writes that may be missing were read after the recovery.
//! - A drill or a planned move gets a report, but is neither counted, judged nor stored in the cluster.
//! - A report that cannot be written fails the run, but does not stop the monitor.
//!
//! Tested by `monitor/tests.rs`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use meridian_admin::calls;
use meridian_admin::types::{Run, RunKind};
use meridian_client::cluster_file::Cluster;
use tokio::task::JoinHandle;

use super::MonitorArgs;
use super::canary::{Canary, PollResult};
use super::cause::{Activity, Cause, Symptoms};
use super::clients::Clients;
use super::detector::Outage;
use super::failover::Failover;
use super::ledger::Resolution;
use super::runs::RunStore;
use super::tables::{Inventory, OutageTables};
use crate::cluster::admin::Admin;
use crate::measure::client_moves::{Response, responses};
use crate::measure::lag;
use crate::measure::rpo_rto::{MS, SECOND, percentile};
use crate::report::{Objectives, Report, Trial, TrialReport, Verdict, buckets, ms};
use crate::workload::record::{Nanos, Record, Write};

/// The maximum number of reports that wait for stranded writes. Beyond it, the oldest is no longer updated.
const UNSETTLED_MAX: usize = 32;
/// The maximum number of ended outages whose tables are still probed. The oldest outages are kept, because their
/// probes recorded when the tables went down.
const PROBED_OUTAGES_MAX: usize = 2;
/// The time before an outage from which its replication lag is taken.
const LAG_PERIOD: Nanos = 60 * SECOND;
/// Longest wait for the router's list of moves.
const ROUTER_TIMEOUT: Duration = Duration::from_secs(1);

/// The report of an outage that has ended, while its stranded writes or its tables can still change it.
struct PendingReport {
    folder: PathBuf,
    report: Report,
    /// The start of the outage (T0).
    t0: Nanos,
    stranded: BTreeSet<Write>,
    tables: Option<OutageTables>,
    silent_regions: BTreeSet<usize>,
    /// Its position among the outages of this run, from 1. A planned interruption has none.
    number: Option<u64>,
    /// The fields of its record in the cluster that the report does not determine.
    run: Run,
}

/// The reports of one run.
pub(super) struct Reports {
    cluster: Cluster,
    clients: Clients,
    args: MonitorArgs,
    unsettled: VecDeque<PendingReport>,
    /// Resolutions of the writes of the outage that is still open.
    open_resolutions: BTreeMap<Write, Resolution>,
    /// The application tables of that outage, or of one that may have begun.
    probed: Option<OutageTables>,
    /// What the cluster was doing when that outage began.
    activity: Option<JoinHandle<Activity>>,
    pub(super) inventory: Rc<Inventory>,
    pub(super) runs: Rc<RunStore>,
    pub(super) outages: u64,
    /// How often the traffic has moved to another region.
    pub(super) moves: u64,
    /// The worst verdict so far.
    pub(super) verdict: Verdict,
}

impl Reports {
    pub(super) fn new(cluster: Cluster, clients: Clients, args: MonitorArgs) -> Reports {
        Reports {
            inventory: Rc::new(Inventory::new(
                cluster.clone(),
                clients.clone(),
                args.table.clone(),
            )),
            runs: Rc::new(RunStore::new(cluster.clone())),
            cluster,
            clients,
            activity: None,
            args,
            unsettled: VecDeque::new(),
            open_resolutions: BTreeMap::new(),
            probed: None,
            outages: 0,
            moves: 0,
            verdict: Verdict::Passed,
        }
    }

    pub(super) async fn record(&mut self, polled: PollResult, canary: &Canary) {
        let is_last = polled.is_last;
        let t0 = polled.open_since.or(polled.outage.as_ref().map(|outage| outage.t0));
        self.probe_from(t0.or(polled.in_doubt_since), canary);
        if t0.is_some() && self.activity.is_none() {
            self.activity = Some(tokio::spawn(Activity::at_beginning(self.cluster.clone())));
        }
        let lost =
            polled.resolved.iter().filter(|resolution| resolution.1 == Resolution::Lost).count();
        canary.metrics.add("meridian_monitor_lost_writes_total", lost as u64);
        self.open_resolutions.extend(polled.resolved);
        for mut pending in std::mem::take(&mut self.unsettled) {
            let has_resolved = pending.resolve(&mut self.open_resolutions);
            let trial = &mut pending.report.trials[0];
            if has_resolved && pending.stranded.is_empty() {
                let time = seconds(canary.clock.now(), pending.t0);
                trial.marks.push((time, "last stranded write resolved".to_owned()));
            }
            let is_silent = !pending.silent_regions.is_disjoint(&polled.silent_regions);
            let has_changed = pending
                .tables
                .as_mut()
                .is_some_and(|tables| tables.update(trial, is_last, is_silent));
            if has_resolved || has_changed {
                self.publish(&pending, "update", canary);
            }
            self.unsettled.push_back(pending);
        }
        if let Some(outage) = polled.outage {
            self.conclude(&outage, canary).await;
        }
        self.unsettled.retain(|pending| {
            !pending.stranded.is_empty()
                || pending.tables.as_ref().is_some_and(OutageTables::is_pending)
        });
        self.unsettled.drain(..self.unsettled.len().saturating_sub(UNSETTLED_MAX));
    }

    /// A table whose first probe fails counts as down since T0. The probes therefore begin as soon as a region is
    /// overdue, and are discarded if it responds.
    fn probe_from(&mut self, t0: Option<Nanos>, canary: &Canary) {
        let Some(t0) = t0 else {
            self.probed = None;
            return;
        };
        if self.probed.as_ref().is_none_or(|probed| t0 < probed.t0) {
            self.probed = self.inventory.probe(canary.clock, t0, self.args.p99_limit);
        }
    }

    async fn conclude(&mut self, outage: &Outage, canary: &Canary) {
        // The queries below can take seconds, in which the probes must not record the next outage.
        if let Some(tables) = &self.probed
            && outage.still_silent_regions.is_empty()
        {
            tables.stop_recovered_tables();
        }
        let cause = self.cause_of(outage, canary).await;
        let mut pending = self.open(outage, &cause, canary).await;
        pending.resolve(&mut std::mem::take(&mut self.open_resolutions));
        pending.tables = self.probed.take();
        let is_outage = pending.number.is_some();
        if let Some(tables) = &mut pending.tables {
            let earlier = self.unsettled.iter().filter_map(|other| other.tables.as_ref());
            let keeps_probing =
                earlier.filter(|tables| tables.is_probing).count() < PROBED_OUTAGES_MAX;
            let failover = Failover::of(outage, &self.cluster.regions);
            pending.report.trials[0].tables =
                tables.conclude(&self.cluster, failover, keeps_probing);
        }
        if is_outage {
            self.outages += 1;
            let TrialReport { trial, rpo_gap, .. } = &pending.report.trials[0];
            let rpo_ms = if rpo_gap.is_none() { trial.rpo_ms } else { f64::NAN };
            canary.metrics.add("meridian_monitor_outages_total", 1);
            canary.metrics.set("meridian_monitor_last_rto_ms", trial.rto_ms.unwrap_or(f64::NAN));
            canary.metrics.set("meridian_monitor_last_rpo_ms", rpo_ms);
        }
        self.publish(&pending, if is_outage { "outage" } else { "planned" }, canary);
        self.unsettled.push_back(pending);
    }

    async fn cause_of(&mut self, outage: &Outage, canary: &Canary) -> Cause {
        let mut activity = match self.activity.take() {
            Some(query) => query.await.unwrap_or_default(),
            None => Activity::default(),
        };
        let began_ms = canary.clock.unix_ms(outage.t0);
        activity.complete(&self.cluster, began_ms).await;
        activity.cause_of(&Symptoms {
            began_ms,
            rto_ms: outage.rto.map(|rto| rto / MS),
            has_missing_writes: !outage.missing.is_empty(),
            has_failed_requests: outage.failed + outage.unknown > 0,
            silent_regions: self.names(&outage.silent_regions),
            lost_regions: self.names(&outage.lost_regions()),
        })
    }

    fn names(&self, regions: &BTreeSet<usize>) -> Vec<String> {
        regions.iter().map(|index| self.cluster.regions[*index].name.clone()).collect()
    }

    fn publish(&mut self, pending: &PendingReport, heading: &str, canary: &Canary) {
        let report = &pending.report;
        if pending.number.is_some() && !self.args.target.has_endpoints() {
            self.runs.add(pending.current_run());
        }
        if pending.number == Some(self.outages) {
            canary.metrics.set_tables(report.tables());
        }
        let verdict = match report.write(&pending.folder) {
            // A lost write fails the monitor whatever caused it.
            Ok(()) if pending.number.is_none() && report.trials[0].trial.lost == 0 => {
                Verdict::Passed
            }
            Ok(()) => report.verdict(),
            Err(error) => {
                meridian_client::stderr::line(format!("error: {error:#}"));
                Verdict::Failed
            }
        };
        if self.verdict != Verdict::Failed && verdict != Verdict::Passed {
            self.verdict = verdict;
        }
        let date = &report.environment.date;
        let page = pending.folder.join("report.html");
        meridian_client::stderr::line(format!(
            "{heading} {date}: {} Report: {}",
            report.statement(),
            page.display()
        ));
    }

    async fn open(&self, outage: &Outage, cause: &Cause, canary: &Canary) -> PendingReport {
        let began = SystemTime::now() - Duration::from_nanos(canary.clock.now() - outage.t0);
        let mut environment = canary.environment();
        environment.date = humantime::format_rfc3339_seconds(began).to_string();
        let stamp = humantime::format_rfc3339_millis(began).to_string().replace([':', '-'], "");
        let mut trial = self.trial(outage, canary);
        trial.marks.extend(self.moves(outage, canary).await);
        let regions = Vec::from_iter(self.cluster.regions.iter().map(|it| it.name.as_str()));
        let settings = [
            ("router", self.clients.routers.describe()),
            ("regions", regions.join(", ")),
            ("table", self.args.table.clone()),
            ("client", "open loop, 1 s timeout, no retries".to_owned()),
        ];
        let settings = settings.into_iter().map(|(name, value)| (name.to_owned(), value));
        let consistency = &self.args.consistency;
        let rto_max = self.args.rto_max;
        let rpo_max = self.args.rpo_max.or(consistency.rpo_max());
        let is_planned = matches!(cause, Cause::Planned(_));
        let description = match cause {
            Cause::Planned(reason) => {
                format!(
                    "The monitor observed this interruption. It is not counted as an outage, because {reason}."
                )
            }
            Cause::Outage | Cause::FailedMove => {
                let ingress = self.clients.routers.describe();
                format!("The monitor observed this outage through {ingress}; it injected no fault.")
            }
        };
        let report = Report {
            scenario: "monitor".to_owned(),
            fault: if is_planned { "planned interruption" } else { "observed outage" }.to_owned(),
            description,
            environment,
            rate: f64::from(self.args.rate),
            window: Duration::from_nanos(outage.window),
            latency_limit: self.args.p99_limit,
            settings: settings.chain(consistency.setting()).collect(),
            objectives: Objectives { rto_max, rpo_max, ..Objectives::default() },
            warnings: self.warnings(outage, canary),
            trials: vec![trial],
            ..Report::default()
        };
        let kind = if is_planned { "planned" } else { "outage" };
        let id = format!("{kind}-{stamp}-{:04x}", canary.id);
        let folder = self.args.report.join(&id);
        let ended = outage.rto.map_or(canary.clock.now(), |rto| outage.t0 + rto);
        let run = Run {
            id,
            region: match Failover::of(outage, &self.cluster.regions) {
                Failover::From(region) => Some(region),
                Failover::None | Failover::Unknown => None,
            },
            is_planned: *cause == Cause::FailedMove,
            began_ms: canary.clock.unix_ms(outage.t0),
            ended_ms: canary.clock.unix_ms(ended),
            ..Run::default()
        };
        let stranded = outage.missing.iter().filter_map(Record::write).collect();
        let number = if is_planned { None } else { Some(self.outages + 1) };
        let silent_regions = outage.silent_regions.clone();
        PendingReport {
            folder,
            report,
            t0: outage.t0,
            stranded,
            tables: None,
            silent_regions,
            number,
            run,
        }
    }

    fn trial(&self, outage: &Outage, canary: &Canary) -> TrialReport {
        let t0 = outage.t0;
        let acknowledged = || outage.missing.iter().map(|write| write.ended);
        let newest = acknowledged().fold(t0.max(outage.untracked.last_acknowledged), Nanos::max);
        let lags = canary.lag.samples(t0.saturating_sub(LAG_PERIOD));
        let steady: Vec<f64> =
            lag::steady_state_samples(&lags, 0, t0).map(|sample| ms(sample.lag)).collect();
        let measures = [
            ("outage_ms", Some(ms(outage.silence.0))),
            ("lag_ms_p50", percentile(&steady, 50.0)),
            ("lag_ms_p99", percentile(&steady, 99.0)),
        ];
        let marks = [
            (Some(t0), "outage began"),
            (outage.rto.map(|rto| t0 + rto), "clients served again"),
            (outage.omitted.map(|span| span.0), "requests not plotted from here"),
            (outage.omitted.map(|span| span.1), "requests plotted again"),
        ];
        let mark =
            |(time, label): (Option<Nanos>, &str)| Some((seconds(time?, t0), label.to_owned()));
        TrialReport {
            trial: Trial {
                rto_ms: outage.rto.map(ms),
                rpo_ms: acknowledged().min().map_or(0.0, |oldest| ms(newest - oldest)),
                rpo_writes: outage.missing.len() as u64,
                failed: outage.failed,
                unknown: outage.unknown,
                gap_ms_max: ms(outage.silence.0),
                regions_equal: true,
                ..Trial::default()
            },
            measures: measures
                .into_iter()
                .filter_map(|(name, value)| Some((name.to_owned(), value?)))
                .collect(),
            buckets: buckets(&outage.records, &lags, t0),
            marks: marks.into_iter().filter_map(mark).collect(),
            region: outage.stranding_region().map(|index| self.cluster.regions[index].name.clone()),
            rpo_gap: outage.rpo_gap().map(str::to_owned),
            ..TrialReport::default()
        }
    }

    /// The router's moves during the outage; without access to its status, those that responses show.
    async fn moves(&self, outage: &Outage, canary: &Canary) -> Vec<(f64, String)> {
        let status = async {
            let admin =
                Admin::new(self.clients.routers.admin_url()?, self.cluster.secret.as_ref()).ok()?;
            tokio::time::timeout(ROUTER_TIMEOUT, admin.send(&calls::router_status()))
                .await
                .ok()?
                .ok()
        };
        let status = status.await;
        let now = seconds(canary.clock.now(), outage.t0);
        if let Some(status) = status {
            let moves = status.moves.iter().map(|change| {
                let label = format!("router moved to {} ({})", change.to, change.reason);
                (now - change.age_ms as f64 / 1000.0, label)
            });
            return moves.filter(|mark| mark.0 > -1.0).collect();
        }
        let mut changes = Vec::from_iter(responses(&outage.records, 0..=Nanos::MAX));
        changes.dedup_by_key(|response| response.region);
        let mark = |response: &Response| {
            let region = &self.cluster.regions[usize::from(response.region)].name;
            (seconds(response.time, outage.t0), format!("first response from {region}"))
        };
        changes.iter().skip(1).map(mark).collect()
    }

    fn warnings(&self, outage: &Outage, canary: &Canary) -> Vec<String> {
        let rejections = self.clients.rejections_since(canary.clock.instant(outage.t0));
        let window = Duration::from_nanos(outage.window);
        let untracked = outage.untracked.count;
        let silent = self.names(&outage.silent_regions);
        let warnings = [
            (!silent.is_empty()).then(|| format!("No node of {} responded to the monitor.", silent.join(" or "))),
            (outage.rto.is_none()).then(|| "The monitor was stopped during the outage.".to_owned()),
            (outage.rto.is_some() && window < self.args.window).then(|| {
                format!("The monitor was stopped soon after the recovery, which is confirmed for {window:?} only.")
            }),
            (outage.paused > 0).then(|| {
                format!("The monitor itself was paused for {:.0} ms; the RTO may be too long.", ms(outage.paused))
            }),
            (untracked > 0).then(|| {
                format!(
                    "{untracked} more writes were acknowledged while all of the monitor's keys waited \
                     for replication. The RPO includes them; the counts of writes do not."
                )
            }),
            (!rejections.is_empty()).then(|| {
                format!(
                    "The monitor received {}, so the cause may be a limit of its own table or its access key.",
                    rejections.join(" and ")
                )
            }),
            self.inventory.problem(),
        ];
        warnings.into_iter().flatten().collect()
    }
}

impl PendingReport {
    /// Its record in the cluster.
    fn current_run(&self) -> Run {
        let Run { id, region, is_planned, began_ms, ended_ms, .. } = self.run.clone();
        Run { region, is_planned, began_ms, ended_ms, ..self.report.record(&id, RunKind::Outage) }
    }

    /// Removes the resolutions of this outage's writes from the map and counts them. Returns true if there were any.
    fn resolve(&mut self, resolutions: &mut BTreeMap<Write, Resolution>) -> bool {
        let before = self.stranded.len();
        let trial = &mut self.report.trials[0].trial;
        self.stranded.retain(|write| {
            let Some(resolution) = resolutions.remove(write) else { return true };
            trial.stranded += u64::from(resolution != Resolution::Lost);
            trial.merged += u64::from(resolution == Resolution::Merged);
            trial.overwritten += u64::from(resolution == Resolution::Overwritten);
            trial.lost += u64::from(resolution == Resolution::Lost);
            false
        });
        self.stranded.len() < before
    }
}

fn seconds(time: Nanos, t0: Nanos) -> f64 {
    (time as f64 - t0 as f64) / SECOND as f64
}
