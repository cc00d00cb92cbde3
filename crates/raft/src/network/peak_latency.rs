//! How long a node's peers have lately taken to answer its batched heartbeats.
//!
//! That includes the wait for a processor at both ends, so the groups of an overloaded node can adapt together, before
//! each has had timeouts of its own.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Each sample lowers the estimate by at most one part in this many.
const DECAY: u64 = 16;

/// A decaying maximum, in microseconds.
#[derive(Default)]
pub(crate) struct PeakLatency(AtomicU64);

impl PeakLatency {
    pub(crate) fn record(&self, took: Duration) {
        let (sample, known) =
            (u64::try_from(took.as_micros()).unwrap_or(u64::MAX), self.0.load(Relaxed));
        self.0.store(sample.max(known - known / DECAY), Relaxed);
    }

    pub(crate) fn get(&self) -> Duration {
        Duration::from_micros(self.0.load(Relaxed))
    }
}
