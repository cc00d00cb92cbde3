//! The metrics and events of the last 24 hours.
//!
//! # Invariants
//!
//! - The layouts and the limits of the event log keep the history below 50 MB, regardless of the size of the cluster.
//! - The history contains only data that the permission `read` allows.
//! - Only current data is recorded, so a source that is down leaves a gap, as does a console that was suspended.
//!
//! Tested below, and by `tests/console/test_console_history.py`.

mod changes;
pub mod events;
mod series;

pub use series::{Metric, Points};

use super::rates::Requests;
use super::snapshot::Snapshot;
use changes::Watcher;
use events::{Change, Event, EventLog, Kind, Severity};
use series::{Family, Layout, SAMPLE_INTERVAL_S_MAX, Sample, Tier};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

/// Tables are sampled less often than the rest, because there can be thousands.
const TABLE_INTERVAL_S: u64 = 5;
/// If the wall clock advances this much more than the monotonic clock between two samples, the machine was suspended.
const CLOCK_GAIN_MAX: Duration = Duration::from_secs(5);

const CLUSTER_TIERS: &[Tier] = &[Tier { step_s: 1, slots: 3600 }, Tier { step_s: 60, slots: 1440 }];
const HOUR: Tier = Tier { step_s: 15, slots: 240 };
const DAY: Tier = Tier { step_s: 300, slots: 288 };

static CLUSTER: Layout = Layout {
    tiers: CLUSTER_TIERS,
    metrics: &[Metric::Refused, Metric::Failed, Metric::MedianLatency, Metric::TailLatency],
    subjects_max: 1,
};
static REGIONS: Layout =
    Layout { tiers: CLUSTER_TIERS, metrics: &[Metric::Requests], subjects_max: 16 };
static LINKS: Layout = Layout { tiers: CLUSTER_TIERS, metrics: &[Metric::Lag], subjects_max: 240 };
static NODES: Layout = Layout {
    tiers: &[Tier { step_s: 1, slots: 600 }, HOUR, DAY],
    metrics: &[
        Metric::Requests,
        Metric::Refused,
        Metric::Failed,
        Metric::MedianLatency,
        Metric::TailLatency,
        Metric::Cpu,
        Metric::Memory,
        Metric::FreeDisk,
        Metric::Size,
    ],
    subjects_max: 256,
};
static TABLES: Layout = Layout {
    tiers: &[HOUR, DAY],
    metrics: &[
        Metric::Reads,
        Metric::Writes,
        Metric::Throttled,
        Metric::Failed,
        Metric::TailLatency,
        Metric::Lag,
        Metric::Size,
    ],
    subjects_max: 4000,
};

/// The kind of subject that a series describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Its only subject has an empty name.
    Cluster,
    Region,
    /// The replication from one region to another.
    Link,
    Node,
    Table,
}

#[derive(Debug, Clone)]
pub struct Series {
    pub scope: Scope,
    pub subject: String,
    pub metric: Metric,
}

pub struct History {
    origin: Instant,
    /// The time for which the machine was suspended, which `Instant` does not count.
    suspended: Duration,
    sampled: Option<(Instant, SystemTime)>,
    /// In the order of `Scope`.
    families: [Family; 5],
    watcher: Watcher,
    log: EventLog,
}

impl History {
    pub fn new(now: Instant, time: SystemTime) -> History {
        let mut log = EventLog::default();
        let text = "the console started recording".to_owned();
        log.record(0.0, time, vec![Change::new(Kind::Console, "", text, Severity::Info)]);
        History {
            origin: now,
            suspended: Duration::ZERO,
            sampled: None,
            families: [&CLUSTER, &REGIONS, &LINKS, &NODES, &TABLES].map(Family::new),
            watcher: Watcher::new(time),
            log,
        }
    }

    /// The time on the history's clock, which counts the seconds since recording began.
    pub fn seconds(&self, now: Instant) -> f64 {
        (now.saturating_duration_since(self.origin) + self.suspended).as_secs_f64()
    }

    pub fn sample(&mut self, snapshot: &Snapshot, now: Instant, time: SystemTime) {
        let mut changes = Vec::from_iter(self.advance(now, time));
        changes.extend(self.watcher.observe(snapshot));
        let at_s = self.seconds(now);
        self.log.record(at_s, time, changes);
        let [cluster, regions, links, nodes, tables] = &mut self.families;
        let now_s = at_s as u64;
        cluster.record(now_s, vec![cluster_sample(snapshot)]);
        regions.record(now_s, region_samples(snapshot));
        links.record(now_s, link_samples(snapshot));
        nodes.record(now_s, node_samples(snapshot));
        if tables.age_s(now_s).is_none_or(|age_s| age_s >= TABLE_INTERVAL_S) {
            tables.record(now_s, table_samples(snapshot));
        }
    }

    /// Accounts for a suspension, and reports a pause of the recording.
    fn advance(&mut self, now: Instant, time: SystemTime) -> Option<Change> {
        let (previous_instant, previous_time) = self.sampled.replace((now, time))?;
        let mut passed = now.saturating_duration_since(previous_instant);
        let gain = time.duration_since(previous_time).unwrap_or_default().saturating_sub(passed);
        if gain > CLOCK_GAIN_MAX {
            self.suspended += gain;
            passed += gain;
        }
        (passed.as_secs() > SAMPLE_INTERVAL_S_MAX).then(|| {
            let pause = meridian_client::readable::duration(passed);
            Change::new(
                Kind::Console,
                "",
                format!("the console recorded nothing for {pause}"),
                Severity::Bad,
            )
        })
    }

    fn family(&self, scope: Scope) -> &Family {
        &self.families[scope as usize]
    }

    pub fn subjects(&self, scope: Scope) -> impl Iterator<Item = &str> {
        self.family(scope).subjects()
    }

    /// How many current subjects are not recorded, because there are too many.
    pub fn omitted(&self, scope: Scope) -> usize {
        self.family(scope).omitted
    }

    /// The points of the last `span_s` seconds, with times relative to `now`.
    pub fn points(&self, series: &Series, now: Instant, span_s: f64) -> Points {
        self.family(series.scope).points(&series.subject, series.metric, self.seconds(now), span_s)
    }

    /// The events of the last `span_s` seconds, the newest first.
    pub fn events(
        &self,
        now: Instant,
        span_s: f64,
        is_wanted: impl Fn(&Change) -> bool,
    ) -> Vec<Arc<Event>> {
        self.log.since(self.seconds(now) - span_s, is_wanted)
    }

    /// An upper bound of the memory of the series and the events.
    pub fn bytes(&self) -> usize {
        self.families.iter().map(Family::bytes).sum::<usize>() + self.log.bytes()
    }
}

fn cluster_sample(snapshot: &Snapshot) -> Sample {
    let nodes = snapshot.rates(None);
    let routers = snapshot.routers.values().filter_map(|router| router.current()?.rates.as_ref());
    let all = Requests::sum(nodes.iter().chain(routers));
    let latency = |quantile: f64| nodes.as_ref().and_then(|rates| rates.latency_ms(quantile));
    let values = vec![
        (Metric::Refused, all.as_ref().map(|rates| rates.refused)),
        (Metric::Failed, all.as_ref().map(|rates| rates.failed)),
        (Metric::MedianLatency, latency(0.5)),
        (Metric::TailLatency, latency(0.99)),
    ];
    (String::new(), values)
}

fn region_samples(snapshot: &Snapshot) -> Vec<Sample> {
    let sample = |name: &str| {
        (name.to_owned(), vec![(Metric::Requests, snapshot.rates(Some(name)).map(|it| it.all))])
    };
    snapshot.region_names().into_iter().map(sample).collect()
}

fn link_samples(snapshot: &Snapshot) -> Vec<Sample> {
    let mut samples = Vec::new();
    for target in snapshot.region_names() {
        for (origin, lag_ms) in snapshot.region(target).into_iter().flat_map(|view| &view.lag_ms) {
            samples.push((format!("{origin} → {target}"), vec![(Metric::Lag, *lag_ms)]));
        }
    }
    samples
}

fn node_samples(snapshot: &Snapshot) -> Vec<Sample> {
    let samples = snapshot.nodes.iter().filter_map(|(id, observed)| {
        let view = observed.current()?;
        let rates = view.rates.as_ref();
        let values = vec![
            (Metric::Requests, rates.map(|rates| rates.all)),
            (Metric::Refused, rates.map(|rates| rates.refused)),
            (Metric::Failed, rates.map(|rates| rates.failed)),
            (Metric::MedianLatency, rates.and_then(|rates| rates.latency_ms(0.5))),
            (Metric::TailLatency, rates.and_then(|rates| rates.latency_ms(0.99))),
            (Metric::Cpu, view.cpu_percent),
            (Metric::Memory, view.resident_bytes),
            (Metric::FreeDisk, view.disk_free_bytes),
            (Metric::Size, view.replica_bytes),
        ];
        Some((id.to_string(), values))
    });
    samples.collect()
}

/// The figures of a table, combined over all regions that report it.
#[derive(Default)]
struct TableFigures {
    /// Whether a node of one of those regions has reported its requests.
    is_measured: bool,
    lag_ms: Option<f64>,
    bytes: Option<u64>,
}

fn table_samples(snapshot: &Snapshot) -> Vec<Sample> {
    let traffic = snapshot.traffic.current();
    let mut tables: BTreeMap<&str, TableFigures> = BTreeMap::new();
    for region in snapshot.region_names() {
        let is_measured = traffic.is_some_and(|traffic| traffic.regions.contains(region));
        let listed = snapshot.region(region).into_iter().flat_map(|view| &view.tables);
        // The requests of a global index count for its table.
        for (name, table) in listed.filter(|(name, _)| !name.contains('/')) {
            let figures = tables.entry(name.as_str()).or_default();
            figures.is_measured |= is_measured;
            let lags = table.lag_ms.values().flatten().copied();
            figures.lag_ms = lags.chain(figures.lag_ms).reduce(f64::max);
            let bytes =
                table.partitions.iter().map(|partition| partition.bytes).sum::<Option<u64>>();
            figures.bytes = figures.bytes.max(bytes);
        }
    }
    let samples = tables.into_iter().map(|(name, figures)| {
        let load = traffic.and_then(|traffic| traffic.tables.get(name)).copied();
        let load = load.or(figures.is_measured.then(Default::default));
        let values = vec![
            (Metric::Reads, load.map(|load| load.reads)),
            (Metric::Writes, load.map(|load| load.writes)),
            (Metric::Throttled, load.map(|load| load.throttled)),
            (Metric::Failed, load.map(|load| load.failed)),
            (Metric::TailLatency, load.and_then(|load| load.p99_ms)),
            (Metric::Lag, figures.lag_ms),
            (Metric::Size, figures.bytes.map(|bytes| bytes as f64)),
        ];
        (name.to_owned(), values)
    });
    samples.collect()
}

#[cfg(test)]
mod tests {
    use super::events::EVENTS_PER_KIND_MAX;
    use super::*;
    use crate::monitor::snapshot::{NodeView, RegionView, TableView};
    use crate::monitor::traffic::{TableTraffic, Traffic};
    use crate::options::Source;

    /// A cluster of node 1 in the region `eu`, which has these tables.
    pub(super) fn snapshot_with(tables: &[&str]) -> Snapshot {
        let source =
            Source::Node { region: "eu".to_owned(), endpoint: String::new(), admin: String::new() };
        let mut snapshot = Snapshot::of(source.read().unwrap().into());
        let tables = tables.iter().map(|name| ((*name).to_owned(), TableView::default())).collect();
        let region = RegionView { tables, ..RegionView::default() };
        snapshot.regions.get_mut("eu").unwrap().record(Ok(region));
        let node = NodeView { cpu_percent: Some(7.0), knows_faults: true, ..NodeView::default() };
        snapshot.nodes.get_mut(&1).unwrap().record(Ok(node));
        snapshot
    }

    /// The values of a series in order, without repetitions.
    fn distinct_values(history: &History, series: &Series, now: Instant) -> Vec<Option<f64>> {
        let points = history.points(series, now, 600.0);
        let mut values: Vec<_> = points.into_iter().map(|point| point.1).collect();
        values.dedup();
        values
    }

    #[test]
    fn an_idle_table_is_zero_and_an_outage_is_a_gap() {
        let start = Instant::now();
        let time = SystemTime::now();
        let mut history = History::new(start, time);
        let mut up = snapshot_with(&["busy", "busy/index", "idle"]);
        let busy = TableTraffic { writes: 40.0, ..TableTraffic::default() };
        let regions = ["eu".to_owned()].into();
        let tables = [("busy".to_owned(), busy)].into();
        up.traffic.record(Ok(Traffic { regions, tables }));
        let mut down = up.clone();
        down.nodes.get_mut(&1).unwrap().record(Err("timed out".to_owned()));
        for (round, snapshot) in (0..).zip([&up, &up, &down, &down, &down, &up]) {
            let passed = Duration::from_secs(15 * round);
            history.sample(snapshot, start + passed, time + passed);
        }
        let now = start + Duration::from_secs(80);
        for ((scope, subject, metric), value) in [
            ((Scope::Node, "1", Metric::Cpu), Some(7.0)),
            ((Scope::Table, "busy", Metric::Writes), Some(40.0)),
            ((Scope::Table, "idle", Metric::Writes), Some(0.0)),
        ] {
            let series = Series { scope, subject: subject.to_owned(), metric };
            assert_eq!(
                distinct_values(&history, &series, now),
                [value, None, value],
                "{subject} {metric:?}"
            );
        }
        assert_eq!(history.subjects(Scope::Table).collect::<Vec<_>>(), ["busy", "idle"]);
    }

    #[test]
    fn a_suspended_machine_leaves_a_gap_and_a_clock_that_is_set_back_does_not() {
        let start = Instant::now();
        let time = SystemTime::now();
        let mut history = History::new(start, time);
        let snapshot = snapshot_with(&[]);
        let cpu = Series { scope: Scope::Node, subject: "1".to_owned(), metric: Metric::Cpu };
        let mut sample = |running_s: u64, wall_s: u64| {
            let now = start + Duration::from_secs(running_s);
            history.sample(&snapshot, now, time + Duration::from_secs(wall_s));
            let pauses = history
                .events(now, 600.0, |it| it.kind == Kind::Console && it.severity == Severity::Bad);
            (distinct_values(&history, &cpu, now), pauses.len())
        };
        sample(0, 1000);
        assert_eq!(sample(15, 0), (vec![Some(7.0)], 0));
        assert_eq!(sample(30, 200), (vec![Some(7.0), None, Some(7.0)], 1));
    }

    /// A subject's memory does not depend on the number of its samples, as `series.rs` tests, so a few suffice.
    #[test]
    fn a_day_of_busy_tables_that_come_and_go_stays_below_50_mb() {
        let mut history = History::new(Instant::now(), SystemTime::now());
        let name = |number: u64| format!("{number:-<255}");
        let layouts = [&CLUSTER, &REGIONS, &LINKS, &NODES, &TABLES];
        for hour in (0..=24_u64).step_by(4) {
            for (family, layout) in history.families.iter_mut().zip(layouts) {
                // 2,500 tables, 250 nodes and so on, of which 5 % are replaced every hour.
                let count = (layout.subjects_max as u64).min(2500);
                let first = (hour * count).div_ceil(20);
                let values: Vec<_> = layout.metrics.iter().map(|it| (*it, Some(1e3))).collect();
                let samples = (first..first + count).map(|at| (name(at), values.clone()));
                family.record(hour * 3600, samples.collect());
                assert_eq!(family.omitted, 0);
            }
        }
        for kind in Kind::ALL {
            let numbers = 0..EVENTS_PER_KIND_MAX as u64 + 30;
            let changes =
                numbers.map(|at| Change::new(kind, &name(at), "x".repeat(999), Severity::Info));
            history.log.record(24.0 * 3600.0, SystemTime::now(), changes.collect());
        }
        for (family, layout) in history.families.iter().zip(layouts) {
            assert_eq!(family.subjects().count(), layout.subjects_max);
        }
        let bytes = history.bytes();
        assert!((40_000_000..50_000_000).contains(&bytes), "{bytes}");
    }
}
