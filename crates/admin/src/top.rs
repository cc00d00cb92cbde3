//! Combines what several nodes report about their requests, for `admin top` and the console.
//!
//! Tested below.

use crate::types::{HotKeys, InsightsSubject, SlowRequest, Top};
use serde::Serialize;
use serde_json::Value;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The most rows in the list of slow requests, and in each ranking of keys.
const ROWS_MAX: usize = 10;

/// The reads or the writes of a table in one region. A percentile is up to 19 % too high.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct TableRow {
    pub region: String,
    pub table: String,
    pub access: &'static str,
    pub requests_per_s: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub throttled: u64,
    pub failed: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct KeyRow {
    pub region: String,
    pub table: String,
    pub index: Option<String>,
    pub key: Value,
    pub accesses_per_s: f64,
    pub throttled: u64,
}

fn per_second(count: u64, window_ms: u64) -> f64 {
    count as f64 * 1000.0 / window_ms.max(1) as f64
}

fn round_rate(rate: f64) -> f64 {
    (rate * 10.0).round() / 10.0
}

/// `buckets` has the number of requests by the upper bound of their latency in microseconds.
pub fn percentile_ms(buckets: &BTreeMap<u64, u64>, percent: u64) -> f64 {
    let all = buckets.values().sum::<u64>();
    let mut below = 0;
    let reached = buckets.iter().find(|(_, requests)| {
        below += **requests;
        below * 100 >= all * percent
    });
    reached.map_or(0.0, |(upto_us, _)| *upto_us as f64 / 1000.0)
}

/// One row for the reads and one for the writes of each table in each region, the busiest first.
pub fn tables(nodes: &[Top]) -> Vec<TableRow> {
    let mut totals: BTreeMap<_, (TableRow, BTreeMap<u64, u64>)> = BTreeMap::new();
    for (node, table) in nodes.iter().flat_map(|node| node.tables.iter().map(move |it| (node, it)))
    {
        let (row, buckets) =
            totals.entry((&node.region, &table.table, table.is_write)).or_default();
        row.requests_per_s += per_second(table.requests, node.window_ms);
        row.throttled += table.throttled;
        row.failed += table.failed;
        for bucket in &table.latencies {
            *buckets.entry(bucket.upto_us).or_default() += bucket.requests;
        }
    }
    let rows = totals.into_iter().map(|((region, table, is_write), (row, buckets))| TableRow {
        region: region.clone(),
        table: table.clone(),
        access: if is_write { "write" } else { "read" },
        requests_per_s: round_rate(row.requests_per_s),
        p50_ms: percentile_ms(&buckets, 50),
        p99_ms: percentile_ms(&buckets, 99),
        ..row
    });
    let mut rows: Vec<TableRow> = rows.collect();
    rows.sort_by(|one, other| other.requests_per_s.total_cmp(&one.requests_per_s));
    rows
}

/// The most recent slow requests, the newest first.
pub fn slow_requests<'t>(nodes: &'t [Top], table: Option<&str>) -> Vec<&'t SlowRequest> {
    let all = nodes.iter().flat_map(|node| &node.slow_requests);
    let mut rows: Vec<_> = all.filter(|it| table.is_none_or(|table| it.table == table)).collect();
    rows.sort_by_key(|it| Reverse(it.at_ms));
    rows.truncate(ROWS_MAX);
    rows
}

pub fn insights(nodes: &[Top]) -> BTreeSet<&InsightsSubject> {
    nodes.iter().flat_map(|node| &node.insights).collect()
}

/// The most accessed keys, followed by the most throttled of the remaining keys.
pub fn keys(subject: &InsightsSubject, nodes: &[HotKeys]) -> Vec<KeyRow> {
    let mut totals: BTreeMap<(&str, String), KeyRow> = BTreeMap::new();
    for (node, hot) in nodes.iter().flat_map(|node| node.keys.iter().map(move |it| (node, it))) {
        let row = totals.entry((&node.region, hot.key.to_string())).or_insert_with(|| KeyRow {
            region: node.region.clone(),
            table: subject.table.clone(),
            index: subject.index.clone(),
            key: hot.key.clone(),
            accesses_per_s: 0.0,
            throttled: 0,
        });
        row.accesses_per_s += per_second(hot.accesses, node.window_ms);
        row.throttled += hot.throttled;
    }
    let mut rows: Vec<KeyRow> = totals.into_values().collect();
    rows.sort_by(|one, other| other.accesses_per_s.total_cmp(&one.accesses_per_s));
    let accessed = rows.iter().take(ROWS_MAX).take_while(|row| row.accesses_per_s > 0.0).count();
    let mut others = rows.split_off(accessed);
    others.sort_by_key(|row| Reverse(row.throttled));
    rows.extend(others.into_iter().take(ROWS_MAX).filter(|row| row.throttled > 0));
    rows.iter_mut().for_each(|row| row.accesses_per_s = round_rate(row.accesses_per_s));
    rows
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{HotKey, LatencyBucket, TableRequests};
    use serde_json::json;

    #[test]
    fn percentiles_and_rates_cover_all_nodes_of_a_region() {
        let node = |window_ms, requests, upto_us| Top {
            window_ms,
            tables: vec![TableRequests {
                requests,
                latencies: vec![LatencyBucket { upto_us, requests }],
                ..TableRequests::default()
            }],
            ..Top::default()
        };
        let rows = tables(&[node(49_000, 980, 500), node(10_000, 20, 80_000)]);
        let [row] = rows.as_slice() else { panic!("{rows:?}") };
        assert_eq!((row.requests_per_s, row.p50_ms, row.p99_ms), (22.0, 0.5, 80.0));
    }

    #[test]
    fn a_throttled_key_is_listed_although_others_are_accessed_more() {
        let key = |n: u64| HotKey { key: json!(n), accesses: n, throttled: u64::from(n == 3) };
        let node =
            HotKeys { window_ms: 1_000, keys: (1..=20).map(key).collect(), ..HotKeys::default() };
        let rows = keys(&InsightsSubject::default(), &[node.clone(), node]);
        let listed: Vec<_> = rows.iter().map(|row| (row.accesses_per_s, row.throttled)).collect();
        assert_eq!((listed.len(), listed[0], listed[10]), (11, (40.0, 0), (6.0, 2)));
    }
}
