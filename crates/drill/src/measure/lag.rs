//! Replication lag as a client sees it: a marker is written through the router and polled for in
//! every region.
//!
//! # Invariants
//!
//! - Only acknowledged markers are polled for, and the lag is measured from the acknowledgement.
//! - The region that accepted the write is polled like the others, and returns the marker immediately. A sample is the
//!   longest delay among the regions that return the marker.
//!
//! Tested by `rehearsal.rs`. The selection of samples and the delay of the first read are tested below.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use meridian_client::cluster_file::Cluster;
use serde_json::{Value, json};
use tokio::sync::broadcast;
use tokio::task::JoinSet;

use crate::report::LagSample;
use crate::workload::record::{Clock, Nanos};
use meridian_client::dynamo::{Client, Operation, Outcome};

/// Interval between markers.
const MARKER_PERIOD: Duration = Duration::from_millis(200);
/// Interval between reads of a marker; a tenth of its age if that is longer, up to
/// [`UNREACHABLE_POLL_INTERVAL`].
const POLL_INTERVAL: Duration = Duration::from_millis(4);
/// Interval between polls of a region that does not respond.
const UNREACHABLE_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The number of markers whose arrival determines the delay of the next marker's first read.
const ARRIVALS_MAX: usize = 8;
/// The maximum number of pending markers. The oldest and the newest are kept.
const MARKERS_MAX: usize = 64;
/// Samples that are kept; older ones are dropped.
const SAMPLES_MAX: usize = 100_000;
/// The key of the marker's item. No load generator uses it.
const MARKER_KEY: &str = "lag";

#[derive(Debug, Clone, Copy)]
struct Marker {
    number: u64,
    written: Nanos,
}

#[derive(Default)]
struct Lags {
    /// The longest lag of each marker, by the time at which the marker was written.
    lags: BTreeMap<Nanos, Nanos>,
    /// See [`LagProbe::current`].
    current: Vec<Option<Nanos>>,
}

type SharedLags = Arc<Mutex<Lags>>;

fn lock(lags: &SharedLags) -> MutexGuard<'_, Lags> {
    lags.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The key of the marker of the probe with this id.
pub fn marker_key(id: impl std::fmt::Display) -> String {
    format!("{MARKER_KEY}{id}")
}

/// True for the key of any probe's marker.
pub fn is_marker(key: &str) -> bool {
    key.strip_prefix(MARKER_KEY).is_some_and(|id| id.bytes().all(|byte| byte.is_ascii_digit()))
}

/// A running measurement.
pub struct LagProbe {
    /// Key of its marker.
    pub key: String,
    lags: SharedLags,
    tasks: JoinSet<()>,
}

impl LagProbe {
    /// Starts writing markers and polling for them.
    pub fn start(
        clock: Clock,
        cluster: &Cluster,
        table: &str,
        first: u64,
    ) -> anyhow::Result<LagProbe> {
        let mut readers = Vec::new();
        for region in &cluster.regions {
            let clients = region.endpoints.iter().map(|url| Client::new(url));
            readers.push(clients.collect::<anyhow::Result<Vec<Client>>>()?);
        }
        let router = Client::new(&cluster.router)?;
        Ok(LagProbe::spawn(clock, readers, router, table, MARKER_KEY, first, MARKER_PERIOD))
    }

    /// Starts a probe whose marker key includes `id`, so that several probes can share a table. `readers` has the
    /// clients of each region.
    pub fn start_with_id(
        clock: Clock,
        readers: Vec<Vec<Client>>,
        router: Client,
        table: &str,
        id: u16,
        period: Duration,
    ) -> anyhow::Result<LagProbe> {
        // The current time exceeds any marker number that an earlier probe with this id has written.
        let first = u64::try_from(SystemTime::UNIX_EPOCH.elapsed()?.as_millis())?;
        let key = marker_key(id);
        Ok(LagProbe::spawn(clock, readers, router, table, &key, first, period))
    }

    fn spawn(
        clock: Clock,
        readers: Vec<Vec<Client>>,
        router: Client,
        table: &str,
        key: &str,
        first: u64,
        period: Duration,
    ) -> LagProbe {
        let lags = SharedLags::default();
        lock(&lags).current = vec![None; readers.len()];
        let mut tasks = JoinSet::new();
        let (markers, _) = broadcast::channel(MARKERS_MAX);
        let get = json!({ "TableName": table, "Key": { "pk": { "S": key } } });
        for (region, clients) in readers.into_iter().enumerate() {
            let marker_reader =
                MarkerReader { clock, region, clients, get: get.clone(), lags: lags.clone() };
            tasks.spawn(marker_reader.run(markers.subscribe()));
        }
        let put = json!({ "TableName": table, "Item": { "pk": { "S": key } } });
        tasks.spawn(write_markers(clock, router, put, first, period, markers));
        LagProbe { key: key.to_owned(), lags, tasks }
    }

    /// For each region, the lag of the latest marker, or the age of the oldest one that it lacks if
    /// that is greater; absent while the region does not respond.
    pub fn current(&self) -> Vec<Option<Nanos>> {
        lock(&self.lags).current.clone()
    }

    /// The samples of the markers that were written from `from` on.
    pub fn samples(&self, from: Nanos) -> Vec<LagSample> {
        let sample = |(written, lag): (&Nanos, &Nanos)| LagSample { written: *written, lag: *lag };
        lock(&self.lags).lags.range(from..).map(sample).collect()
    }

    /// Stops writing and reading; the samples remain.
    pub fn stop(&mut self) {
        self.tasks.abort_all();
    }

    pub fn finish(self) -> Vec<LagSample> {
        self.samples(0)
    }
}

/// Returns the steady-state samples: those written at or after `from`, and visible in every region before `fault`.
/// A marker that was still replicating at the fault is a stranded write. It seems to arrive only with the markers
/// of the new region, so its lag is meaningless.
pub fn steady_state_samples(
    samples: &[LagSample],
    from: Nanos,
    fault: Nanos,
) -> impl Iterator<Item = &LagSample> {
    let shown_by = |sample: &LagSample| sample.written.saturating_add(sample.lag);
    samples.iter().filter(move |sample| sample.written >= from && shown_by(sample) <= fault)
}

async fn write_markers(
    clock: Clock,
    router: Client,
    mut put: Value,
    first: u64,
    period: Duration,
    markers: broadcast::Sender<Marker>,
) {
    let mut ticks = tokio::time::interval(period);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    for number in first.. {
        ticks.tick().await;
        put["Item"]["n"] = json!({ "N": number.to_string() });
        if let Outcome::Ok(_) = router.call(Operation::PutItem, &put).await {
            // An error means that no region is being polled, which can be ignored.
            let _ = markers.send(Marker { number, written: clock.now() });
        }
    }
}

/// Saves the reads of a marker that cannot have arrived yet, which would otherwise be a large share of a drill's load.
#[derive(Default)]
struct RecentArrivals {
    /// The age at which each recent marker was last seen missing, or zero if its first read found it. Unlike the
    /// measured lag, this is never more than the true lag, so a delay cannot sustain itself.
    missing_ages: VecDeque<Nanos>,
}

impl RecentArrivals {
    fn record(&mut self, missing_age: Nanos) {
        self.missing_ages.push_back(missing_age);
        if self.missing_ages.len() > ARRIVALS_MAX {
            self.missing_ages.pop_front();
        }
    }

    /// The age at which the next marker is first read.
    fn first_read_age(&self) -> Nanos {
        if self.missing_ages.len() < ARRIVALS_MAX {
            return 0;
        }
        self.missing_ages.iter().min().map_or(0, |age| age / 4 * 3)
    }
}

struct MarkerReader {
    clock: Clock,
    /// The index of the region in the cluster file.
    region: usize,
    clients: Vec<Client>,
    /// The request that reads the marker.
    get: Value,
    lags: SharedLags,
}

impl MarkerReader {
    async fn run(self, mut markers: broadcast::Receiver<Marker>) {
        let mut pending: VecDeque<Marker> = VecDeque::new();
        let mut node = 0;
        let mut arrivals = RecentArrivals::default();
        let mut previous_read_began: Nanos = 0;
        loop {
            if pending.is_empty() {
                match markers.recv().await {
                    Ok(marker) => {
                        pending.push_back(marker);
                        let first_read = marker.written + arrivals.first_read_age();
                        if first_read > self.clock.now() {
                            tokio::time::sleep_until(self.clock.instant(first_read).into()).await;
                        }
                    }
                    Err(broadcast::error::RecvError::Lagged(_)) => {}
                    Err(broadcast::error::RecvError::Closed) => return,
                }
            }
            while let Ok(marker) = markers.try_recv() {
                pending.push_back(marker);
            }
            while pending.len() > MARKERS_MAX {
                pending.remove(1);
            }
            let Some(client) = self.clients.get(node % self.clients.len().max(1)) else { return };
            let read_began = self.clock.now();
            match self.read_marker(client).await {
                Some(visible) => {
                    for marker in pending.iter().filter(|marker| marker.number <= visible) {
                        arrivals.record(previous_read_began.saturating_sub(marker.written));
                    }
                    previous_read_began = read_began;
                    let age = Duration::from_nanos(self.record_arrivals(&mut pending, visible));
                    tokio::time::sleep((age / 10).clamp(POLL_INTERVAL, UNREACHABLE_POLL_INTERVAL))
                        .await;
                }
                None => {
                    // Markers written while a region is unreachable do not measure its lag.
                    pending.clear();
                    lock(&self.lags).current[self.region] = None;
                    node += 1;
                    tokio::time::sleep(UNREACHABLE_POLL_INTERVAL).await;
                }
            }
        }
    }

    /// The number of the marker that the region shows.
    async fn read_marker(&self, client: &Client) -> Option<u64> {
        match client.call(Operation::GetItem, &self.get).await {
            Outcome::Ok(response) => Some(
                response["Item"]["n"]["N"].as_str().and_then(|text| text.parse().ok()).unwrap_or(0),
            ),
            Outcome::NotSent(_) | Outcome::Failed { .. } | Outcome::Unknown(_) => None,
        }
    }

    /// Records the markers that have arrived; returns the age of the oldest one that has not.
    fn record_arrivals(&self, pending: &mut VecDeque<Marker>, visible: u64) -> Nanos {
        let now = self.clock.now();
        let mut measured = lock(&self.lags);
        while let Some(marker) = pending.front().copied().filter(|marker| marker.number <= visible)
        {
            pending.pop_front();
            let lag = now.saturating_sub(marker.written);
            let longest = measured.lags.entry(marker.written).or_insert(0);
            *longest = (*longest).max(lag);
            measured.current[self.region] = Some(lag);
            if measured.lags.len() > SAMPLES_MAX {
                measured.lags.pop_first();
            }
        }
        let age = pending.front().map_or(0, |marker| now.saturating_sub(marker.written));
        measured.current[self.region] = measured.current[self.region].max(Some(age));
        age
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_read_precedes_every_recent_arrival() {
        let mut arrivals = RecentArrivals::default();
        arrivals.record(4_000);
        assert_eq!(arrivals.first_read_age(), 0, "one slow marker is no evidence");
        for _ in 1..ARRIVALS_MAX {
            arrivals.record(100);
        }
        assert_eq!(arrivals.first_read_age(), 75);
        // The lag has fallen below the delay.
        for missing_age in [0].into_iter().chain([40; ARRIVALS_MAX - 1]) {
            arrivals.record(missing_age);
            assert_eq!(arrivals.first_read_age(), 0);
        }
        arrivals.record(40);
        assert_eq!(arrivals.first_read_age(), 30);
    }

    #[test]
    fn a_marker_that_the_fault_overtook_says_nothing_of_the_steady_state() {
        let sample = |written, lag| LagSample { written, lag };
        // A cold start; two of the steady state; a stranded one; one of the new region.
        let samples =
            [sample(1, 9), sample(20, 5), sample(40, 60), sample(98, 1_200), sample(120, 5)];
        let found: Vec<Nanos> =
            steady_state_samples(&samples, 10, 100).map(|marker| marker.written).collect();
        assert_eq!(found, [20, 40]);
    }
}
