//! The report of each outage: written when it is over, and updated when its stranded writes arrive or its
//! application tables recover.
//!
//! # Invariants
//!
//! - A stranded write counts as recovered or lost only when the ledger has resolved it.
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

use super::MonitorArgs;
use super::canary::{Canary, News};
use super::detector::Outage;
use super::ledger::Resolution;
use super::runs::RunStore;
use super::tables::{Failover, Inventory, OutageTables};
use crate::cluster::admin::Admin;
use crate::measure::lag;
use crate::measure::rpo_rto::{SECOND, percentile};
use crate::report::{Objectives, Report, Trial, TrialReport, Verdict, buckets, ms};
use crate::workload::record::{Nanos, Record, Write};

/// Reports that wait for stranded writes; the oldest beyond this is no longer updated.
const UNSETTLED_MAX: usize = 32;
/// Outages that are over and whose tables are still probed. The oldest are kept, because they know when those went down.
const PROBED_OUTAGES_MAX: usize = 2;
/// The time before an outage from which its replication lag is taken.
const LAG_PERIOD: Nanos = 60 * SECOND;
/// Longest wait for the router's list of moves.
const ROUTER_TIMEOUT: Duration = Duration::from_secs(1);

struct Unsettled {
    folder: PathBuf,
    report: Report,
    t0: Nanos,
    stranded: BTreeSet<Write>,
    tables: Option<OutageTables>,
    /// Its position among the outages of this run, from 1.
    number: u64,
    /// The fields of its record in the cluster that the report does not determine.
    run: Run,
}

/// The reports of one run.
pub(super) struct Reports {
    cluster: Cluster,
    args: MonitorArgs,
    unsettled: VecDeque<Unsettled>,
    /// Resolutions of the writes of the outage that is still open.
    early: BTreeMap<Write, Resolution>,
    /// The application tables of that outage.
    probed: Option<OutageTables>,
    pub(super) inventory: Rc<Inventory>,
    pub(super) runs: Rc<RunStore>,
    pub(super) outages: u64,
    /// The worst so far.
    pub(super) verdict: Verdict,
}

impl Reports {
    pub(super) fn new(cluster: Cluster, args: MonitorArgs) -> Reports {
        Reports {
            inventory: Rc::new(Inventory::new(cluster.clone(), args.table.clone())),
            runs: Rc::new(RunStore::new(cluster.clone())),
            cluster,
            args,
            unsettled: VecDeque::new(),
            early: BTreeMap::new(),
            probed: None,
            outages: 0,
            verdict: Verdict::Passed,
        }
    }

    pub(super) async fn record(&mut self, news: News, canary: &Canary, is_last: bool) {
        if let Some(t0) = news.open_since.or(news.outage.as_ref().map(|outage| outage.t0))
            && self.probed.is_none()
        {
            self.probed = self.inventory.probe(canary.clock, t0, self.args.p99_limit);
        }
        let lost = news.resolved.iter().filter(|one| one.1 == Resolution::Lost).count();
        canary.metrics.add("meridian_monitor_lost_writes_total", lost as u64);
        self.early.extend(news.resolved);
        for mut one in std::mem::take(&mut self.unsettled) {
            let has_resolved = one.resolve(&mut self.early);
            let trial = &mut one.report.trials[0];
            if has_resolved && one.stranded.is_empty() {
                let at = seconds(canary.clock.now(), one.t0);
                trial.marks.push((at, "last stranded write resolved".to_owned()));
            }
            let has_changed = one.tables.as_mut().is_some_and(|it| it.update(trial, is_last));
            if has_resolved || has_changed {
                self.publish(&one, "update", canary);
            }
            self.unsettled.push_back(one);
        }
        if let Some(outage) = news.outage {
            let mut one = self.open(&outage, canary).await;
            one.resolve(&mut std::mem::take(&mut self.early));
            one.tables = self.probed.take();
            if let Some(tables) = &mut one.tables {
                let earlier = self.unsettled.iter().filter_map(|other| other.tables.as_ref());
                let keeps_probing = earlier.filter(|it| it.is_probing).count() < PROBED_OUTAGES_MAX;
                let failover = self.failover(&outage);
                one.report.trials[0].tables =
                    tables.conclude(&self.cluster, failover, keeps_probing);
            }
            self.outages += 1;
            self.publish(&one, "outage", canary);
            let trial = &one.report.trials[0].trial;
            canary.metrics.add("meridian_monitor_outages_total", 1);
            canary.metrics.set("meridian_monitor_last_rto_ms", trial.rto_ms.unwrap_or(f64::NAN));
            canary.metrics.set("meridian_monitor_last_rpo_ms", trial.rpo_ms);
            self.unsettled.push_back(one);
        }
        self.unsettled.retain(|one| {
            !one.stranded.is_empty() || one.tables.as_ref().is_some_and(OutageTables::is_pending)
        });
        self.unsettled.drain(..self.unsettled.len().saturating_sub(UNSETTLED_MAX));
    }

    fn publish(&mut self, one: &Unsettled, what: &str, canary: &Canary) {
        let report = &one.report;
        let Run { id, region, began_ms, ended_ms, .. } = one.run.clone();
        self.runs.add(Run { region, began_ms, ended_ms, ..report.record(&id, RunKind::Outage) });
        if one.number == self.outages {
            canary.metrics.set_tables(report.tables());
        }
        let verdict = match report.write(&one.folder) {
            Ok(()) => report.verdict(),
            Err(error) => {
                meridian_client::stderr::line(format!("error: {error:#}"));
                Verdict::Failed
            }
        };
        if self.verdict != Verdict::Failed && verdict != Verdict::Passed {
            self.verdict = verdict;
        }
        let (date, page) = (&report.environment.date, one.folder.join("report.html"));
        meridian_client::stderr::line(format!(
            "{what} {date}: {} Report: {}",
            report.statement(),
            page.display()
        ));
    }

    async fn open(&self, outage: &Outage, canary: &Canary) -> Unsettled {
        let began = SystemTime::now() - Duration::from_nanos(canary.clock.now() - outage.t0);
        let mut environment = canary.environment();
        environment.date = humantime::format_rfc3339_seconds(began).to_string();
        let stamp = humantime::format_rfc3339_millis(began).to_string().replace([':', '-'], "");
        let mut trial = self.trial(outage, canary);
        trial.marks.extend(self.moves(outage, canary).await);
        let settings = [
            ("router", self.cluster.router.clone()),
            ("table", self.args.table.clone()),
            ("client", "open loop, 1 s timeout, no retries".to_owned()),
        ];
        let settings = settings.into_iter().map(|(name, value)| (name.to_owned(), value));
        let consistency = &self.args.consistency;
        let (rto_max, rpo_max) = (self.args.rto_max, self.args.rpo_max.or(consistency.rpo_max()));
        let report = Report {
            scenario: "monitor".to_owned(),
            fault: "observed outage".to_owned(),
            description:
                "The monitor observed this outage through the router; it injected no fault."
                    .to_owned(),
            environment,
            rate: f64::from(self.args.rate),
            window: Duration::from_nanos(outage.window),
            latency_limit: self.args.p99_limit,
            settings: settings.chain(consistency.setting()).collect(),
            objectives: Objectives { rto_max, rpo_max, ..Objectives::default() },
            warnings: self.warnings(outage),
            trials: vec![trial],
            ..Report::default()
        };
        let id = format!("outage-{stamp}-{:04x}", canary.id);
        let folder = self.args.report.join(&id);
        let ended = outage.rto.map_or(canary.clock.now(), |rto| outage.t0 + rto);
        let run = Run {
            id,
            region: match self.failover(outage) {
                Failover::From(region) => Some(region),
                Failover::None | Failover::Unknown => None,
            },
            began_ms: canary.clock.unix_ms(outage.t0),
            ended_ms: canary.clock.unix_ms(ended),
            ..Run::default()
        };
        let stranded = outage.missing.iter().filter_map(Record::write).collect();
        let number = self.outages + 1;
        Unsettled { folder, report, t0: outage.t0, stranded, tables: None, number, run }
    }

    /// Which region the clients left. A move to a region that the router prefers may be a failback, unless writes are
    /// missing.
    fn failover(&self, outage: &Outage) -> Failover {
        let served = || outage.records.iter().filter(|one| one.served() && one.region.is_some());
        let before = served().take_while(|one| one.ended <= outage.t0).last();
        let left = match before.zip(served().next_back()) {
            _ if !outage.missing.is_empty() => outage.missing.first(),
            Some((before, after)) if before.region < after.region => Some(before),
            Some((before, after)) if before.region == after.region && outage.rto.is_some() => {
                return Failover::None;
            }
            _ => None,
        };
        let name = left.and_then(|record| self.region(record));
        name.map_or(Failover::Unknown, |name| Failover::From(name.to_owned()))
    }

    fn region(&self, record: &Record) -> Option<&str> {
        Some(&self.cluster.regions.get(usize::from(record.region?))?.name)
    }

    fn trial(&self, outage: &Outage, canary: &Canary) -> TrialReport {
        let t0 = outage.t0;
        let acknowledged = || outage.missing.iter().map(|write| write.ended);
        let newest = acknowledged().fold(t0.max(outage.untracked.1), Nanos::max);
        let lags = canary.lag.samples(t0.saturating_sub(LAG_PERIOD));
        let steady: Vec<f64> = lag::steady(&lags, (0, t0)).map(|sample| ms(sample.lag)).collect();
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
        let mark = |(at, label): (Option<Nanos>, &str)| Some((seconds(at?, t0), label.to_owned()));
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
            region: outage.missing.first().and_then(|write| self.region(write)).map(str::to_owned),
            ..TrialReport::default()
        }
    }

    /// The router's moves during the outage; without access to its status, those that responses show.
    async fn moves(&self, outage: &Outage, canary: &Canary) -> Vec<(f64, String)> {
        let status = async {
            let admin =
                Admin::new(self.cluster.router_admin.as_ref()?, self.cluster.secret.as_ref())
                    .ok()?;
            tokio::time::timeout(ROUTER_TIMEOUT, admin.send(&calls::router_status()))
                .await
                .ok()?
                .ok()
        };
        let status = status.await.unwrap_or_default();
        let now = seconds(canary.clock.now(), outage.t0);
        if let Some(moves) = status.moves {
            let moves = moves.iter().map(|one| {
                let label = format!("router moved to {} ({})", one.to, one.reason);
                (now - one.age_ms as f64 / 1000.0, label)
            });
            return moves.filter(|one| one.0 > -1.0).collect();
        }
        let served = outage.records.iter().filter(|one| one.served());
        let mut regions: Vec<_> =
            served.filter_map(|one| Some((one.ended, self.region(one)?))).collect();
        regions.dedup_by_key(|one| one.1);
        let mark = |(at, region): &(Nanos, &str)| {
            (seconds(*at, outage.t0), format!("first response from {region}"))
        };
        regions.iter().skip(1).map(mark).collect()
    }

    fn warnings(&self, outage: &Outage) -> Vec<String> {
        let (window, untracked) = (Duration::from_nanos(outage.window), outage.untracked.0);
        let warnings = [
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
            self.inventory.problem(),
        ];
        warnings.into_iter().flatten().collect()
    }
}

impl Unsettled {
    /// Takes the resolutions of its own writes; true if there was one.
    fn resolve(&mut self, resolutions: &mut BTreeMap<Write, Resolution>) -> bool {
        let (before, trial) = (self.stranded.len(), &mut self.report.trials[0].trial);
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

fn seconds(at: Nanos, t0: Nanos) -> f64 {
    (at as f64 - t0 as f64) / SECOND as f64
}
