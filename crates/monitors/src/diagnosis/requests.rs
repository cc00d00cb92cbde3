//! The latency of each table, and the slow-request log.
//!
//! # Invariants
//!
//! - Nothing here contains an item, a key or an expression.
//! - The memory is bounded by the tables that had requests in the last minute.
//!
//! Tested by `tests/operations/node/test_diagnosis.py`.

use super::window::Window;
use meridian_admin::types::{InsightsSubject, LatencyBucket, SlowRequest, TableRequests, Top};
use meridian_api::timing::FinishedRequest;
use meridian_base::TableId;
use meridian_replica::context::NodeContext;
use meridian_runtime as rt;
use metrics::Histogram;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

const SLOW_REQUESTS_MAX: usize = 100;
/// An overloaded node has thousands of slow requests a second, which must not fill its log.
const LOG_INTERVAL: Duration = Duration::from_millis(200);
/// Each doubling of the latency has four buckets, from 1 µs to over a minute.
const BUCKETS: usize = 4 * 26 + 1;

#[derive(Default)]
pub struct RecentRequests {
    /// Keyed by the table and by whether the requests are writes.
    tables: Mutex<Window<BTreeMap<(TableId, bool), Counts>>>,
    slow: Mutex<SlowLog>,
}

struct Counts {
    throttled: u64,
    failed: u64,
    buckets: [u32; BUCKETS],
    seconds: Histogram,
}

#[derive(Default)]
struct SlowLog {
    newest_first: VecDeque<SlowRequest>,
    next_line_at: Option<rt::Instant>,
    /// The number of slow requests that were not logged since the last log line.
    unlogged: u64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("the lock is not poisoned")
}

fn bucket_of(took: Duration) -> usize {
    (((took.as_secs_f64() * 1e6).max(1.0).log2() * 4.0).ceil() as usize).min(BUCKETS - 1)
}

fn upper_bound_us(bucket: usize) -> u64 {
    (bucket as f64 / 4.0).exp2().ceil() as u64
}

fn milliseconds(time: Duration) -> f64 {
    (time.as_secs_f64() * 1e4).round() / 10.0
}

impl RecentRequests {
    pub fn record(&self, node: &NodeContext, request: &FinishedRequest<'_>) {
        let Some(table) = request.timing.table else { return };
        let is_write = request.timing.is_write;
        let new_counts = || {
            let name = node.table_name(table);
            let access = if is_write { "write" } else { "read" };
            let seconds = metrics::histogram!("meridian_table_request_seconds", "table" => name, "access" => access);
            Counts { throttled: 0, failed: 0, buckets: [0; BUCKETS], seconds }
        };
        {
            let mut tables = lock(&self.tables);
            let counts = tables.current().entry((table, is_write)).or_insert_with(new_counts);
            counts.throttled += u64::from(request.timing.is_throttled);
            counts.failed += u64::from(request.is_server_error);
            counts.buckets[bucket_of(request.took)] += 1;
            counts.seconds.record(request.took);
        }
        if request.is_slow {
            self.record_slow(node, table, request);
        }
    }

    fn record_slow(&self, node: &NodeContext, table: TableId, request: &FinishedRequest<'_>) {
        metrics::counter!("meridian_slow_requests_total").increment(1);
        let timing = request.timing;
        let phases = request.timing.phases();
        let slow = SlowRequest {
            at_ms: node.options.clock.now_ms(),
            request_id: request.id.to_owned(),
            operation: request.operation.to_owned(),
            table: node.table_name(table),
            partition: timing.slowest.map(|part| part.partition.0),
            node: node.id().0,
            served_by: timing.slowest.map(|part| part.node.0),
            total_ms: milliseconds(request.took),
            queued_ms: milliseconds(phases.queued),
            forwarded_ms: milliseconds(phases.forwarded),
            raft_ms: milliseconds(phases.raft),
            disk_ms: milliseconds(phases.disk),
            error: request.error.map(str::to_owned),
            trace_id: timing.trace.map(|trace| trace.trace_id_hex()),
        };
        let mut log = lock(&self.slow);
        let now = rt::now();
        if log.next_line_at.is_none_or(|at| at <= now) {
            log.next_line_at = Some(now + LOG_INTERVAL);
            tracing::info!(
                event = "slow_request",
                request_id = slow.request_id,
                operation = slow.operation,
                table = slow.table,
                partition = slow.partition,
                served_by = slow.served_by,
                total_ms = slow.total_ms,
                queued_ms = slow.queued_ms,
                forwarded_ms = slow.forwarded_ms,
                raft_ms = slow.raft_ms,
                disk_ms = slow.disk_ms,
                error = slow.error,
                trace_id = slow.trace_id,
                omitted = std::mem::take(&mut log.unlogged),
                "a request was slow"
            );
        } else {
            log.unlogged += 1;
        }
        log.newest_first.truncate(SLOW_REQUESTS_MAX - 1);
        log.newest_first.push_front(slow);
    }

    pub fn top(&self, node: &NodeContext) -> Top {
        let mut totals: BTreeMap<(TableId, bool), (TableRequests, BTreeMap<u64, u64>)> =
            BTreeMap::new();
        let mut tables = lock(&self.tables);
        let (periods, window_ms) = tables.read();
        for (key, counts) in periods.flatten() {
            let (total, buckets) = totals.entry(*key).or_default();
            total.throttled += counts.throttled;
            total.failed += counts.failed;
            for (bucket, requests) in counts.buckets.iter().enumerate().filter(|(_, it)| **it > 0) {
                total.requests += u64::from(*requests);
                *buckets.entry(upper_bound_us(bucket)).or_default() += u64::from(*requests);
            }
        }
        drop(tables);
        let state = node.control.region_state();
        let tables = totals.into_iter().filter_map(|((table, is_write), (total, buckets))| {
            let latencies =
                buckets.into_iter().map(|(upto_us, requests)| LatencyBucket { upto_us, requests });
            let table = state.table_by_id(table)?.name.clone();
            Some(TableRequests { table, is_write, latencies: latencies.collect(), ..total })
        });
        let insights = state.tables().values().flat_map(|table| {
            let indexes = table.own.index_insights.iter().map(|(name, it)| (Some(name), it));
            let switches = table.own.insights.iter().map(|it| (None, it)).chain(indexes);
            let enabled = switches.filter(|(_, switch)| switch.mode.is_some());
            enabled.map(|(index, _)| InsightsSubject {
                table: table.name.clone(),
                index: index.cloned(),
            })
        });
        Top {
            node: node.id().0,
            region: node.options.region.clone(),
            window_ms,
            tables: tables.collect(),
            slow_requests: lock(&self.slow).newest_first.iter().cloned().collect(),
            insights: insights.collect(),
        }
    }
}
