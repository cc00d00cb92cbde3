//! A histogram of durations in seconds.

use metrics::{GaugeFn, HistogramFn};
use std::sync::atomic::{AtomicU64, Ordering};

/// The inclusive upper bounds of the histograms of nodes and routers.
pub(super) const DEFAULT_BOUNDS_S: [f64; 19] = [
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.15, 0.2, 0.3, 0.5,
    1.0, 2.5, 5.0, 10.0, 30.0,
];

pub(super) struct Buckets {
    bounds_s: &'static [f64],
    /// One for each bound, and one for the samples above all bounds.
    counts: Box<[AtomicU64]>,
    sum_bits: AtomicU64,
}

impl Buckets {
    pub fn new(bounds_s: &'static [f64]) -> Buckets {
        let counts = (0..=bounds_s.len()).map(|_| AtomicU64::new(0)).collect();
        Buckets { bounds_s, counts, sum_bits: AtomicU64::new(0) }
    }

    /// The label `le` of each bucket, and the number of samples in that bucket alone.
    pub fn counts(&self) -> impl Iterator<Item = (String, u64)> {
        let bounds = self.bounds_s.iter().map(f64::to_string).chain(["+Inf".to_owned()]);
        bounds.zip(self.counts.iter().map(|count| count.load(Ordering::Relaxed)))
    }

    pub fn sum(&self) -> f64 {
        f64::from_bits(self.sum_bits.load(Ordering::Relaxed))
    }
}

impl HistogramFn for Buckets {
    fn record(&self, seconds: f64) {
        let bucket = self.bounds_s.partition_point(|bound| *bound < seconds);
        self.counts[bucket].fetch_add(1, Ordering::Relaxed);
        GaugeFn::increment(&self.sum_bits, seconds);
    }
}
