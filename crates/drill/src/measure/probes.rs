//! Probes application tables through the router or load balancer, in an open loop.
//!
//! # Invariants
//!
//! - The probes of all tables together commit at most [`ENTRIES_PER_S_MAX`] log entries a second.
//! - Probing of a table stops when the table rejects probes, or when the [`Prober`] is dropped.
//!
//! Tested below, and by `rehearsal.rs` and `monitor/tests.rs`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesOrdered;
use meridian_admin::calls;
use meridian_admin::tool_tables::is_application_table;
use meridian_admin::types::{Objectives, Table};
use meridian_client::cluster_file::Cluster;
use meridian_client::dynamo::{Client, Operation, Outcome, error_message, is_refusal};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use crate::cluster::admin;
use crate::measure::downtime::{ProbeHistory, Response};
use crate::workload::record::{Clock, Nanos, nanos};

const ENTRIES_PER_S_MAX: u64 = 100;
const INTERVAL_MS_MIN: u64 = 100;
/// Up to this interval, a probe reaches all partitions of a new table. Beyond it, a probe reaches fewer partitions.
const FULL_INTERVAL_MS_MAX: u64 = 1_000;
const PARTITIONS_OF_NEW_TABLE: u64 = 4;
/// The limit of `ProbeTable`.
const PARTITIONS_MAX: u64 = 16;

/// The application tables that a region serves, according to the first of its nodes that responds.
pub async fn application_tables(cluster: &Cluster, region: &str) -> anyhow::Result<Vec<Table>> {
    let mut failure = anyhow::anyhow!("region {region} has no node");
    for node in admin::region_admins(cluster, region)? {
        match node.send(&calls::tables()).await {
            Ok(mut listed) => {
                listed
                    .tables
                    .retain(|table| !table.is_witness && is_application_table(&table.name));
                return Ok(listed.tables);
            }
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// Returns the probe interval for the given number of tables, and the number of partitions that a probe covers.
fn probe_schedule(tables: u64, entries_per_s: u64) -> (Duration, u64) {
    let round_ms = (tables.max(1) * 1_000).div_ceil(entries_per_s);
    let full_ms = (PARTITIONS_OF_NEW_TABLE * round_ms).clamp(INTERVAL_MS_MIN, FULL_INTERVAL_MS_MAX);
    let interval_ms = full_ms.max(round_ms);
    (Duration::from_millis(interval_ms), (interval_ms / round_ms).min(PARTITIONS_MAX))
}

/// The delay of a table's first probe, which spreads the tables over an interval. During an outage a delay would
/// inflate the RTO, so a round that fits into the rate of one second is sent immediately.
fn first_delay(interval: Duration, position: usize, count: usize, has_begun: bool) -> Duration {
    if has_begun && interval <= Duration::from_secs(1) {
        return Duration::ZERO;
    }
    interval.mul_f64(position as f64 / count as f64)
}

struct Shared {
    clock: Clock,
    client: Client,
    /// If set, probing of each table stops as soon as that table is up.
    is_ending: AtomicBool,
}

/// The running probes of some tables.
pub struct Prober {
    shared: Arc<Shared>,
    tracks: BTreeMap<String, Arc<Mutex<ProbeHistory>>>,
    tasks: JoinSet<()>,
}

impl Prober {
    /// Tables with an RTO objective get half of the rate, so that a few are measured precisely among thousands.
    /// See [`ProbeHistory::new`] for `outage_began`.
    pub fn start_with(
        client: Client,
        clock: Clock,
        tables: impl IntoIterator<Item = String>,
        objectives: &Objectives,
        outage_began: Option<Nanos>,
    ) -> Prober {
        let shared = Arc::new(Shared { clock, client, is_ending: AtomicBool::new(false) });
        let mut tracks = BTreeMap::new();
        let mut tasks = JoinSet::new();
        let has_objective = |table: &String| {
            objectives.tables.get(table).is_some_and(|objective| objective.rto_ms_max.is_some())
        };
        let (selected, others): (Vec<String>, Vec<String>) =
            tables.into_iter().partition(has_objective);
        let groups = if selected.is_empty() || others.is_empty() { 1 } else { 2 };
        for group in [selected, others] {
            let count = group.len();
            let (interval, partitions) = probe_schedule(count as u64, ENTRIES_PER_S_MAX / groups);
            for (position, table) in group.into_iter().enumerate() {
                let track = Arc::new(Mutex::new(ProbeHistory::new(nanos(interval), outage_began)));
                let first =
                    Instant::now() + first_delay(interval, position, count, outage_began.is_some());
                let request = json!({ "TableName": table, "Limit": partitions });
                tasks.spawn(probe(shared.clone(), track.clone(), request, first, interval));
                tracks.insert(table, track);
            }
        }
        Prober { shared, tracks, tasks }
    }

    /// The tables in order of their names. Each track is locked until it is dropped.
    pub fn tracks(&self) -> impl Iterator<Item = (&str, MutexGuard<'_, ProbeHistory>)> {
        self.tracks.iter().map(|(table, track)| (table.as_str(), lock(track)))
    }

    /// From now on, only the tables that are down or have not been probed yet are probed.
    pub fn stop_recovered_tables(&self) {
        self.shared.is_ending.store(true, Ordering::Relaxed);
    }

    pub fn stop(&mut self) {
        self.tasks.abort_all();
    }
}

fn lock(track: &Mutex<ProbeHistory>) -> MutexGuard<'_, ProbeHistory> {
    track.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn probe(
    shared: Arc<Shared>,
    track: Arc<Mutex<ProbeHistory>>,
    request: Value,
    first: Instant,
    interval: Duration,
) {
    let mut ticks = interval_at(first, interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut in_flight = FuturesOrdered::new();
    loop {
        let completed = tokio::select! {
            biased;
            Some(completed) = in_flight.next() => Some(completed),
            _ = ticks.tick() => None,
        };
        if let Some((sent, ended, response)) = completed {
            lock(&track).record(sent, ended, response);
        } else if is_finished(&shared, &track) {
            return;
        } else {
            in_flight.push_back(send(&shared, &request));
        }
    }
}

fn is_finished(shared: &Shared, track: &Mutex<ProbeHistory>) -> bool {
    let track = lock(track);
    track.is_refused() || shared.is_ending.load(Ordering::Relaxed) && track.is_settled(0)
}

async fn send(shared: &Shared, request: &Value) -> (Nanos, Nanos, Response) {
    let sent = shared.clock.now();
    let outcome = shared.client.call(Operation::ProbeTable, request).await;
    (sent, shared.clock.now(), response_of(outcome))
}

fn response_of(outcome: Outcome) -> Response {
    let (code, body) = match outcome {
        Outcome::Ok(_) => return Response::Served,
        Outcome::NotSent(_) | Outcome::Unknown(_) => return Response::Failed,
        Outcome::Failed { code, body } => (code, body),
    };
    Response::Refused(match code.as_str() {
        "UnknownOperationException" => "the endpoint does not support probes".to_owned(),
        "ResourceNotFoundException" => {
            "the table is being created or deleted, or a load balancer leads to a region without it"
                .to_owned()
        }
        "ValidationException" => error_message(&body).unwrap_or(&code).to_owned(),
        _ if is_refusal(&code) => format!("{code}; a probe needs dynamodb:DescribeTable"),
        _ => return Response::Failed,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_admin::tool_tables::MONITOR_TABLE;

    #[test]
    fn the_rate_is_bounded_for_any_number_of_tables() {
        let paced = |tables| {
            let (interval, partitions) = probe_schedule(tables, ENTRIES_PER_S_MAX);
            (interval.as_millis() as u64, partitions)
        };
        assert_eq!([1, 5, 100, 2_500].map(paced), [(100, 10), (200, 4), (1_000, 1), (25_000, 1)]);
        for tables in 1..10_000 {
            let (interval_ms, partitions) = paced(tables);
            assert!(
                partitions >= 1 && tables * partitions * 1_000 <= ENTRIES_PER_S_MAX * interval_ms
            );
        }
    }

    #[test]
    fn in_an_outage_only_a_large_round_is_spread() {
        let last = |tables: usize, has_begun| {
            let (interval, _) = probe_schedule(tables as u64, ENTRIES_PER_S_MAX);
            first_delay(interval, tables - 1, tables, has_begun).as_millis()
        };
        assert_eq!([last(4, false), last(4, true), last(100, true)], [120, 0, 0]);
        assert!(last(2_500, true) > 24_000);
    }

    #[test]
    fn only_errors_that_a_write_would_get_count_as_downtime() {
        let of = |code: &str| response_of(Outcome::Failed { code: code.into(), body: Value::Null });
        for code in ["ServiceUnavailable", "ThrottlingException", "503"] {
            assert_eq!(of(code), Response::Failed, "{code}");
        }
        for code in ["UnknownOperationException", "AccessDeniedException", "ValidationException"] {
            assert!(matches!(of(code), Response::Refused(_)), "{code}");
        }
    }

    #[test]
    fn the_tables_of_drills_and_monitors_are_not_probed() {
        let drill = crate::safety::journal::new_name();
        let scratch = format!("{drill}-calibration");
        assert_eq!(["orders", "drill-bits"].map(is_application_table), [true; 2]);
        let others = ["orders/by-date", MONITOR_TABLE, &drill, &scratch];
        assert_eq!(others.map(is_application_table), [false; 4]);
    }
}
