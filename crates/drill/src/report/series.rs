//! The load over time, in buckets relative to the fault.

use crate::measure::rpo_rto::{SECOND, percentile};
use crate::workload::record::{CallStatus, Nanos, Record};

/// Shortest length of a bucket: an outage of 200 ms empties at least one.
const BUCKET: Nanos = SECOND / 10;

/// A measured replication delay.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LagSample {
    /// When the marker's write was acknowledged.
    pub written: Nanos,
    /// How long until another region showed it.
    pub lag: Nanos,
}

/// A short interval of the load.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Bucket {
    /// Its middle, in seconds after T0.
    pub at_s: f64,
    /// Served calls a second.
    pub served: f64,
    /// Failed calls a second.
    pub failed: f64,
    /// Calls with an unknown outcome per second.
    pub unknown: f64,
    /// 99th percentile of the latency of the calls served here, in milliseconds.
    pub latency_ms: Option<f64>,
    /// Longest replication delay of the markers written here, in milliseconds.
    pub lag_ms: Option<f64>,
}

/// Sorts calls, by the time at which they completed, and lag samples into buckets around T0.
pub fn buckets(records: &[Record], lags: &[LagSample], t0: Nanos) -> Vec<Bucket> {
    let intended = || records.iter().map(|record| record.intended);
    let (Some(first), Some(last)) = (intended().min(), intended().max()) else { return Vec::new() };
    // A light load gets longer buckets, so that an empty one still means an outage.
    let spacing = (last - first) / records.len() as Nanos;
    let length = (2 * spacing).next_multiple_of(BUCKET).max(BUCKET);
    // Buckets are aligned with T0. Those in which the load starts and stops would show as drops.
    let start = first + length + (t0 % length + length - first % length) % length;
    let index_of = |time: Nanos| usize::try_from(time.checked_sub(start)? / length).ok();
    let per_second = SECOND as f64 / length as f64;
    let mut buckets = vec![Bucket::default(); index_of(last).unwrap_or(0)];
    let mut latencies: Vec<Vec<f64>> = vec![Vec::new(); buckets.len()];
    for record in records {
        let Some(index) = index_of(record.ended).filter(|index| *index < buckets.len()) else {
            continue;
        };
        match record.status {
            CallStatus::Ok | CallStatus::Refused => {
                buckets[index].served += per_second;
                latencies[index].push(record.latency() as f64 / 1e6);
            }
            CallStatus::Failed => buckets[index].failed += per_second,
            CallStatus::Unknown => buckets[index].unknown += per_second,
        }
    }
    for sample in lags {
        if let Some(bucket) = index_of(sample.written).and_then(|index| buckets.get_mut(index)) {
            let lag = sample.lag as f64 / 1e6;
            bucket.lag_ms = Some(bucket.lag_ms.map_or(lag, |longest| longest.max(lag)));
        }
    }
    for (number, (bucket, latencies)) in buckets.iter_mut().zip(&latencies).enumerate() {
        let middle = start as f64 + (number as f64 + 0.5) * length as f64;
        bucket.at_s = (middle - t0 as f64) / SECOND as f64;
        bucket.latency_ms = percentile(latencies, 99.0);
    }
    buckets
}
