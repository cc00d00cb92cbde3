//! A histogram of durations in seconds.

use metrics::{GaugeFn, HistogramFn};
use std::sync::atomic::{AtomicU64, Ordering};

/// Inclusive upper bounds.
const BOUNDS_S: [f64; 19] = [
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.15, 0.2, 0.3, 0.5,
    1.0, 2.5, 5.0, 10.0, 30.0,
];

#[derive(Default)]
pub(super) struct Buckets {
    /// The last one counts the samples above all bounds.
    counts: [AtomicU64; BOUNDS_S.len() + 1],
    sum_bits: AtomicU64,
}

impl Buckets {
    /// The label `le` of each bucket, and the number of samples in that bucket alone.
    pub fn counts(&self) -> impl Iterator<Item = (String, u64)> {
        let bounds = BOUNDS_S.iter().map(f64::to_string).chain(["+Inf".to_owned()]);
        bounds.zip(self.counts.iter().map(|count| count.load(Ordering::Relaxed)))
    }

    pub fn sum(&self) -> f64 {
        f64::from_bits(self.sum_bits.load(Ordering::Relaxed))
    }
}

impl HistogramFn for Buckets {
    fn record(&self, seconds: f64) {
        let bucket = BOUNDS_S.partition_point(|bound| *bound < seconds);
        self.counts[bucket].fetch_add(1, Ordering::Relaxed);
        GaugeFn::increment(&self.sum_bits, seconds);
    }
}
