//! The recent successful requests of each table, from which the router sees when the clients of another router arrive.
//!
//! Tested by `tests.rs`.

use meridian_admin::types::RouterTraffic;
use std::collections::{BTreeMap, VecDeque};

/// How long samples are kept.
const HISTORY_MS: u64 = 30_000;
/// The period of the counts in heartbeats.
const RATE_PERIOD_MS: u64 = 3_000;
/// The period over which an increase of the traffic is detected.
const RISE_PERIOD_MS: u64 = 1_000;
/// A table without a successful request for this long has no clients on this router.
const IDLE_MS_MIN: u64 = 10_000;

#[derive(Default)]
pub(super) struct Activity {
    tables: BTreeMap<String, Samples>,
}

#[derive(Default)]
struct Samples {
    total: u64,
    recent: VecDeque<Sample>,
}

/// Requests that had succeeded by `at_ms`, but not by the previous sample.
struct Sample {
    at_ms: u64,
    succeeded: u64,
}

/// How this router recognizes the clients that another router had for a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ArrivalSign {
    /// This router had no clients of its own.
    AnyRequest,
    /// This many requests succeed within [`RISE_PERIOD_MS`]: its own, and half of the other router's.
    Requests(u64),
    /// They would be too few to stand out among its own.
    Invisible,
}

impl Activity {
    pub(super) fn record(&mut self, traffic: &RouterTraffic) {
        let mut previous = std::mem::take(&mut self.tables);
        for table in &traffic.tables {
            let known = previous.remove_entry(&table.table);
            let (name, mut samples) =
                known.unwrap_or_else(|| (table.table.clone(), Samples::default()));
            let succeeded = table.succeeded.saturating_sub(samples.total);
            samples.total = table.succeeded;
            samples.recent.retain(|sample| sample.at_ms + HISTORY_MS > traffic.now_ms);
            if succeeded > 0 {
                samples.recent.push_back(Sample { at_ms: traffic.now_ms, succeeded });
            }
            self.tables.insert(name, samples);
        }
    }

    fn samples(&self, table: &str) -> impl Iterator<Item = &Sample> {
        self.tables.get(table).into_iter().flat_map(|samples| &samples.recent)
    }

    /// The successful requests in the period that ends at `until_ms`.
    fn succeeded(&self, table: &str, period_ms: u64, until_ms: u64) -> u64 {
        let is_within = |it: &&Sample| it.at_ms <= until_ms && it.at_ms + period_ms > until_ms;
        self.samples(table).filter(is_within).map(|sample| sample.succeeded).sum()
    }

    /// The count of a table in a heartbeat.
    pub(super) fn rate(&self, table: &str, now_ms: u64) -> u64 {
        self.succeeded(table, RATE_PERIOD_MS, now_ms)
    }

    pub(super) fn was_served_after(&self, table: &str, at_ms: u64) -> bool {
        self.samples(table).any(|sample| sample.at_ms > at_ms)
    }

    /// The sign for the clients of a router that was last heard at `since_ms`, with the count `rate` in its heartbeat.
    pub(super) fn arrival_sign(
        &self,
        table: &str,
        rate: u64,
        since_ms: u64,
        now_ms: u64,
    ) -> ArrivalSign {
        let own_rate = self.rate(table, since_ms);
        if now_ms.saturating_sub(since_ms) + IDLE_MS_MIN > HISTORY_MS {
            ArrivalSign::Invisible
        } else if self.succeeded(table, IDLE_MS_MIN, since_ms) == 0 {
            ArrivalSign::AnyRequest
        } else if rate.saturating_mul(2) < own_rate {
            ArrivalSign::Invisible
        } else {
            let periods = RATE_PERIOD_MS / RISE_PERIOD_MS;
            let expected = own_rate.saturating_add(rate / 2).div_ceil(periods);
            ArrivalSign::Requests(expected.max(own_rate.div_ceil(periods) + 2))
        }
    }

    /// The time of the first sample after `since_ms` that shows the sign.
    pub(super) fn arrival_ms(&self, table: &str, sign: ArrivalSign, since_ms: u64) -> Option<u64> {
        let mut times = self.samples(table).map(|it| it.at_ms).filter(|at_ms| *at_ms > since_ms);
        match sign {
            ArrivalSign::AnyRequest => times.next(),
            ArrivalSign::Requests(count) => {
                times.find(|at_ms| self.succeeded(table, RISE_PERIOD_MS, *at_ms) >= count)
            }
            ArrivalSign::Invisible => None,
        }
    }
}
