//! The requests of each table over all nodes, which count them over the last 30 to 60 seconds.

use meridian_admin::types::Top;
use std::collections::{BTreeMap, BTreeSet};

/// Rates per second.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct TableTraffic {
    pub reads: f64,
    pub writes: f64,
    pub throttled: f64,
    pub failed: f64,
    pub p99_ms: Option<f64>,
}

pub struct Traffic {
    /// The regions of the nodes that have responded.
    pub regions: BTreeSet<String>,
    /// The tables that had requests.
    pub tables: BTreeMap<String, TableTraffic>,
}

/// Adds up the responses one by one, so that they need not all be in memory.
#[derive(Default)]
pub struct TrafficSum {
    regions: BTreeSet<String>,
    /// The sums of each table, and its requests by the upper bound of their latency in microseconds.
    tables: BTreeMap<String, (TableTraffic, BTreeMap<u64, u64>)>,
}

impl TrafficSum {
    pub fn add(&mut self, node: Top) {
        // A node that has just started has a very short window, over which a single request would appear as a high
        // rate.
        let window_s = node.window_ms.max(1000) as f64 / 1000.0;
        self.regions.insert(node.region);
        for counts in node.tables {
            let (sum, latencies) = self.tables.entry(counts.table).or_default();
            let access = if counts.is_write { &mut sum.writes } else { &mut sum.reads };
            *access += counts.requests as f64 / window_s;
            sum.throttled += counts.throttled as f64 / window_s;
            sum.failed += counts.failed as f64 / window_s;
            for bucket in counts.latencies {
                *latencies.entry(bucket.upto_us).or_default() += bucket.requests;
            }
        }
    }

    /// None if no node has responded.
    pub fn finish(self) -> Option<Traffic> {
        let tables = self.tables.into_iter().map(|(name, (sum, latencies))| {
            let p99_ms =
                (!latencies.is_empty()).then(|| meridian_admin::top::percentile_ms(&latencies, 99));
            (name, TableTraffic { p99_ms, ..sum })
        });
        let traffic = Traffic { regions: self.regions, tables: tables.collect() };
        (!traffic.regions.is_empty()).then_some(traffic)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_admin::types::{LatencyBucket, TableRequests};

    #[test]
    fn each_node_counts_with_its_own_window() {
        let mut sum = TrafficSum::default();
        for (window_ms, is_write, requests, upto_us) in
            [(30_000, true, 900, 500), (60_000, true, 60, 8000), (40_000, false, 40, 500)]
        {
            let table = "t".to_owned();
            let latencies = vec![LatencyBucket { upto_us, requests }];
            let counts =
                TableRequests { table, is_write, requests, latencies, ..Default::default() };
            sum.add(Top { window_ms, tables: vec![counts], ..Top::default() });
        }
        let expected =
            TableTraffic { reads: 1.0, writes: 31.0, p99_ms: Some(8.0), ..Default::default() };
        assert_eq!(sum.finish().unwrap().tables["t"], expected);
        assert!(TrafficSum::default().finish().is_none());
    }
}
