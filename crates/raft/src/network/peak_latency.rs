//! The recent peak round-trip time of a node's batched heartbeats to each peer.
//!
//! This time includes the wait for a processor at both ends, so the groups of an overloaded node can adapt together,
//! before each has had timeouts of its own.

use meridian_base::NodeId;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

/// Each round of heartbeats lowers the estimate by one part in this many.
const DECAY: u64 = 10;
/// The longest round trip for which the regular timeouts of a region suffice.
const ROUND_TRIP_TOLERATED: Duration = Duration::from_millis(250);
/// Bounds the time in which an overloaded node detects a failure.
const SCALE_MAX: f64 = 8.0;

/// Decaying maxima, in microseconds.
#[derive(Default)]
pub struct PeakLatency {
    /// The maximum over all peers. While it is tolerable, requests need not take the lock.
    highest: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    peers: BTreeMap<NodeId, u64>,
    has_new_sample: bool,
}

impl PeakLatency {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }

    pub(crate) fn record(&self, peer: NodeId, took: Duration) {
        let sample = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let mut state = self.state();
        state.has_new_sample = true;
        state.peers.entry(peer).and_modify(|peak| *peak = sample.max(*peak)).or_insert(sample);
        self.highest.fetch_max(sample, Relaxed);
    }

    /// Must be called once per round. The estimates are kept while batches are sent and no response arrives.
    pub(crate) fn decay(&self, sends_batches: bool) {
        let mut state = self.state();
        if std::mem::take(&mut state.has_new_sample) || !sends_batches {
            state.peers.retain(|_, peak| {
                *peak -= peak.div_ceil(DECAY);
                *peak > 0
            });
            self.highest.store(state.peers.values().copied().max().unwrap_or(0), Relaxed);
        }
    }

    pub(crate) fn get(&self) -> Duration {
        Duration::from_micros(self.highest.load(Relaxed))
    }

    /// Extends a timeout in proportion to the highest latency of the peers that it depends on, if that is excessive.
    pub fn scale(&self, timeout: Duration, depends_on: impl Fn(NodeId) -> bool) -> Duration {
        if self.get() <= ROUND_TRIP_TOLERATED {
            return timeout;
        }
        let state = self.state();
        let peaks = state.peers.iter().filter(|(peer, _)| depends_on(**peer));
        let peak = Duration::from_micros(peaks.map(|(_, peak)| *peak).max().unwrap_or(0));
        if peak <= ROUND_TRIP_TOLERATED {
            return timeout;
        }
        timeout.mul_f64(peak.div_duration_f64(ROUND_TRIP_TOLERATED).min(SCALE_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_peer_extends_only_the_timeouts_that_depend_on_it() {
        let latency = PeakLatency::default();
        for (peer, ms) in [(1, 250), (2, 750), (3, 5000)] {
            latency.record(NodeId(peer), Duration::from_millis(ms));
        }
        let scaled = |peer| latency.scale(Duration::from_secs(1), |it| it.0 == peer).as_millis();
        assert_eq!([1, 2, 3, 4].map(scaled), [1000, 3000, 8000, 1000]);
        (0..30).for_each(|_| latency.decay(false));
        assert_eq!(scaled(3), 1000);
    }
}
