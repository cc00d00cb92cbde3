//! Replication lag as a client sees it: a marker is written through the router and polled for in
//! every region.
//!
//! # Invariants
//!
//! - Only acknowledged markers are polled for, and the lag is measured from the acknowledgement.
//! - The region that took the write is not distinguished: it shows the marker at once, and a sample
//!   is the longest wait of any region that shows it.
//!
//! Tested by `rehearsal.rs`, the choice of samples below.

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
/// [`SILENT_PERIOD`].
const POLL_INTERVAL: Duration = Duration::from_millis(4);
/// Interval between polls of a region that does not respond.
const SILENT_PERIOD: Duration = Duration::from_millis(200);
/// Maximum markers polled for at once; the oldest and the newest are kept.
const MARKERS_MAX: usize = 64;
/// Samples that are kept; older ones are dropped.
const SAMPLES_MAX: usize = 100_000;
/// Key of the marker's item; no key of a drill's load.
const MARKER_KEY: &str = "lag";

#[derive(Debug, Clone, Copy)]
struct Marker {
    number: u64,
    written: Nanos,
}

#[derive(Default)]
struct Measured {
    /// Longest wait by time of writing.
    waits: BTreeMap<Nanos, Nanos>,
    /// See [`LagProbe::current`].
    current: Vec<Option<Nanos>>,
}

type Waits = Arc<Mutex<Measured>>;

fn lock(waits: &Waits) -> MutexGuard<'_, Measured> {
    waits.lock().unwrap_or_else(PoisonError::into_inner)
}

/// True for the key of any probe's marker.
pub fn is_marker(key: &str) -> bool {
    key.strip_prefix(MARKER_KEY).is_some_and(|id| id.bytes().all(|byte| byte.is_ascii_digit()))
}

/// A running measurement.
pub struct LagProbe {
    /// Key of its marker.
    pub key: String,
    waits: Waits,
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
        LagProbe::spawn(clock, cluster, (table, MARKER_KEY), first, MARKER_PERIOD)
    }

    /// Starts with a marker of its own, in a table that it shares with other probes.
    pub fn start_own(
        clock: Clock,
        cluster: &Cluster,
        table: &str,
        id: u16,
        period: Duration,
    ) -> anyhow::Result<LagProbe> {
        // Above any number that an earlier probe with this id left behind.
        let first = u64::try_from(SystemTime::UNIX_EPOCH.elapsed()?.as_millis())?;
        LagProbe::spawn(clock, cluster, (table, &format!("{MARKER_KEY}{id}")), first, period)
    }

    fn spawn(
        clock: Clock,
        cluster: &Cluster,
        (table, key): (&str, &str),
        first: u64,
        period: Duration,
    ) -> anyhow::Result<LagProbe> {
        let waits = Waits::default();
        lock(&waits).current = vec![None; cluster.regions.len()];
        let mut tasks = JoinSet::new();
        let (markers, _) = broadcast::channel(MARKERS_MAX);
        let get = json!({ "TableName": table, "Key": { "pk": { "S": key } } });
        for (region, urls) in cluster.regions.iter().map(|one| &one.endpoints).enumerate() {
            let clients = urls.iter().map(|url| Client::new(url)).collect::<Result<_, _>>()?;
            let marker_reader =
                MarkerReader { clock, region, clients, get: get.clone(), waits: waits.clone() };
            tasks.spawn(marker_reader.run(markers.subscribe()));
        }
        let router = Client::new(&cluster.router)?;
        let put = json!({ "TableName": table, "Item": { "pk": { "S": key } } });
        tasks.spawn(write_markers(clock, router, put, (first, period), markers));
        Ok(LagProbe { key: key.to_owned(), waits, tasks })
    }

    /// For each region, the lag of the latest marker, or the age of the oldest one that it lacks if
    /// that is greater; absent while the region does not respond.
    pub fn current(&self) -> Vec<Option<Nanos>> {
        lock(&self.waits).current.clone()
    }

    /// The samples of the markers that were written from `from` on.
    pub fn samples(&self, from: Nanos) -> Vec<LagSample> {
        let sample = |(written, lag): (&Nanos, &Nanos)| LagSample { written: *written, lag: *lag };
        lock(&self.waits).waits.range(from..).map(sample).collect()
    }

    /// Stops writing and reading; the samples remain.
    pub fn stop(&mut self) {
        self.tasks.abort_all();
    }

    pub fn finish(self) -> Vec<LagSample> {
        self.samples(0)
    }
}

/// The samples of the steady state: written from `from` on, and shown everywhere before `fault`. A
/// marker that the fault overtook is a stranded write; it counts as shown only when the new region's
/// markers are.
pub fn steady(
    samples: &[LagSample],
    (from, fault): (Nanos, Nanos),
) -> impl Iterator<Item = &LagSample> {
    let shown_by = |sample: &LagSample| sample.written.saturating_add(sample.lag);
    samples.iter().filter(move |sample| sample.written >= from && shown_by(sample) <= fault)
}

async fn write_markers(
    clock: Clock,
    router: Client,
    mut put: Value,
    (first, period): (u64, Duration),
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

struct MarkerReader {
    clock: Clock,
    /// Position in the cluster file.
    region: usize,
    clients: Vec<Client>,
    /// The request that reads the marker.
    get: Value,
    waits: Waits,
}

impl MarkerReader {
    async fn run(self, mut markers: broadcast::Receiver<Marker>) {
        let mut wanted: VecDeque<Marker> = VecDeque::new();
        let mut node = 0;
        loop {
            if wanted.is_empty() {
                match markers.recv().await {
                    Ok(marker) => wanted.push_back(marker),
                    Err(broadcast::error::RecvError::Lagged(_)) => {}
                    Err(broadcast::error::RecvError::Closed) => return,
                }
            }
            while let Ok(marker) = markers.try_recv() {
                wanted.push_back(marker);
            }
            while wanted.len() > MARKERS_MAX {
                wanted.remove(1);
            }
            let Some(client) = self.clients.get(node % self.clients.len().max(1)) else { return };
            match self.read_marker(client).await {
                Some(shown) => {
                    let age = Duration::from_nanos(self.note(&mut wanted, shown));
                    tokio::time::sleep((age / 10).clamp(POLL_INTERVAL, SILENT_PERIOD)).await;
                }
                None => {
                    // What is written while a region is away says nothing about its lag.
                    wanted.clear();
                    lock(&self.waits).current[self.region] = None;
                    node += 1;
                    tokio::time::sleep(SILENT_PERIOD).await;
                }
            }
        }
    }

    /// The number of the marker that the region shows.
    async fn read_marker(&self, client: &Client) -> Option<u64> {
        match client.call(Operation::GetItem, &self.get).await {
            Outcome::Ok(answer) => Some(
                answer["Item"]["n"]["N"].as_str().and_then(|text| text.parse().ok()).unwrap_or(0),
            ),
            Outcome::NotSent(_) | Outcome::Failed { .. } | Outcome::Unknown(_) => None,
        }
    }

    /// Records the markers that have arrived; returns the age of the oldest one that has not.
    fn note(&self, wanted: &mut VecDeque<Marker>, shown: u64) -> Nanos {
        let (now, mut measured) = (self.clock.now(), lock(&self.waits));
        while let Some(marker) = wanted.front().copied().filter(|one| one.number <= shown) {
            wanted.pop_front();
            let lag = now.saturating_sub(marker.written);
            let longest = measured.waits.entry(marker.written).or_insert(0);
            *longest = (*longest).max(lag);
            measured.current[self.region] = Some(lag);
            if measured.waits.len() > SAMPLES_MAX {
                measured.waits.pop_first();
            }
        }
        let age = wanted.front().map_or(0, |marker| now.saturating_sub(marker.written));
        measured.current[self.region] = measured.current[self.region].max(Some(age));
        age
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marker_that_the_fault_overtook_says_nothing_of_the_steady_state() {
        let sample = |written, lag| LagSample { written, lag };
        // A cold start; two of the steady state; a stranded one; one of the new region.
        let samples =
            [sample(1, 9), sample(20, 5), sample(40, 60), sample(98, 1_200), sample(120, 5)];
        let found: Vec<Nanos> = steady(&samples, (10, 100)).map(|one| one.written).collect();
        assert_eq!(found, [20, 40]);
    }
}
