//! Request rates and latency, from two readings of a node's counters.

use meridian_admin::metrics::series;
use std::collections::BTreeMap;

/// Either counters or their increase per second.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Requests {
    pub all: f64,
    /// Responses with status 4xx.
    pub refused: f64,
    /// Responses with status 5xx, and requests that a router could not deliver.
    pub failed: f64,
    /// Requests by the upper bound of their latency in microseconds, cumulative.
    latencies: BTreeMap<u64, f64>,
}

impl Requests {
    pub fn of_node(page: &str) -> Requests {
        let mut counters = Requests::default();
        for sample in series(page, "meridian_requests_total") {
            counters.all += sample.value;
            match sample.label("outcome") {
                Some("refused") => counters.refused += sample.value,
                Some("failed") => counters.failed += sample.value,
                _ => {}
            }
        }
        for sample in series(page, "meridian_request_seconds_bucket") {
            if let Some(seconds) = sample.label("le").and_then(|bound| bound.parse::<f64>().ok()) {
                // The cast saturates for the infinite bound.
                *counters.latencies.entry((seconds * 1e6).round() as u64).or_default() +=
                    sample.value;
            }
        }
        counters
    }

    pub fn of_router(page: &str) -> Requests {
        let mut counters = Requests::default();
        for sample in series(page, "meridian_router_requests_total") {
            counters.all += sample.value;
            match sample.label("outcome") {
                Some("answered") => {}
                Some("throttled") => counters.refused += sample.value,
                _ => counters.failed += sample.value,
            }
        }
        counters
    }

    /// The rates between two readings, or `None` if the process has restarted in between.
    pub fn rates_since(&self, earlier: &Requests, seconds: f64) -> Option<Requests> {
        let rate = |now: f64, before: f64| (now - before).max(0.0) / seconds;
        let latencies = self.latencies.iter().map(|(bound, count)| {
            (*bound, rate(*count, earlier.latencies.get(bound).copied().unwrap_or(0.0)))
        });
        (self.all >= earlier.all && seconds > 0.0).then(|| Requests {
            all: rate(self.all, earlier.all),
            refused: rate(self.refused, earlier.refused),
            failed: rate(self.failed, earlier.failed),
            latencies: latencies.collect(),
        })
    }

    /// The sum, or `None` if there are no parts.
    pub fn sum<'a>(parts: impl Iterator<Item = &'a Requests>) -> Option<Requests> {
        parts.cloned().reduce(|mut total, part| {
            total.all += part.all;
            total.refused += part.refused;
            total.failed += part.failed;
            for (bound, count) in part.latencies {
                *total.latencies.entry(bound).or_default() += count;
            }
            total
        })
    }

    /// A latency quantile, interpolated within its bucket as in Prometheus, or `None` if there were no requests.
    pub fn latency_ms(&self, quantile: f64) -> Option<f64> {
        let target_rank =
            quantile * self.latencies.values().next_back().filter(|all| **all > 0.0)?;
        let mut lower = 0.0;
        let mut below = 0.0;
        for (bound, count) in self.latencies.iter().filter(|(bound, _)| **bound < u64::MAX) {
            let upper = *bound as f64 / 1000.0;
            if *count >= target_rank {
                return Some(lower + (upper - lower) * (target_rank - below) / (count - below));
            }
            (lower, below) = (upper, *count);
        }
        Some(lower)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(fast: u32, slow: u32) -> Requests {
        let all = fast + slow;
        Requests::of_node(&format!(
            "meridian_requests_total{{operation=\"GetItem\",outcome=\"ok\"}} {fast}\n\
             meridian_requests_total{{operation=\"GetItem\",outcome=\"failed\"}} {slow}\n\
             meridian_request_seconds_bucket{{operation=\"GetItem\",le=\"0.001\"}} {fast}\n\
             meridian_request_seconds_bucket{{operation=\"GetItem\",le=\"0.101\"}} {all}\n\
             meridian_request_seconds_bucket{{operation=\"GetItem\",le=\"+Inf\"}} {all}\n"
        ))
    }

    #[test]
    fn rates_and_latency_cover_only_the_interval() {
        let rates = reading(1100, 100).rates_since(&reading(1000, 0), 2.0).unwrap();
        assert_eq!((rates.all, rates.failed), (100.0, 50.0));
        assert_eq!((rates.latency_ms(0.25), rates.latency_ms(0.75)), (Some(0.5), Some(51.0)));
        assert_eq!(reading(5, 0).rates_since(&reading(5, 0), 1.0).unwrap().latency_ms(0.5), None);
        assert_eq!(reading(1, 0).rates_since(&reading(5, 0), 1.0), None);
    }
}
