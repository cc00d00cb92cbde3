//! A limit on the bandwidth of a link, which all of its connections share.
//!
//! A connection transfers a small amount, and then waits until the link has carried it and everything that was
//! transferred before. Connections therefore take turns, and a busy one cannot starve the keepalives of another.

use std::sync::Mutex;
use std::time::Duration;

use metrics::{Counter, counter};
use tokio::time::Instant;

use crate::poison::lock;

/// How long one turn occupies the link. An idle link accumulates credit for one turn, which compensates for late
/// timers.
const TURN_MS: u64 = 20;
const TURN_BYTES_MIN: usize = 64;

/// The limit of one link, which applies to each direction separately.
pub struct Bandwidth {
    pub(super) inbound: Pacer,
    pub(super) outbound: Pacer,
}

impl Bandwidth {
    pub fn new(bytes_per_s: u64) -> Bandwidth {
        let pacer = || Pacer {
            bytes_per_s: bytes_per_s.max(1),
            busy_until: Mutex::new(Instant::now()),
            carried: counter!("meridian_fault_limited_bytes_total"),
        };
        Bandwidth { inbound: pacer(), outbound: pacer() }
    }
}

/// One direction of a limited link.
pub(super) struct Pacer {
    bytes_per_s: u64,
    busy_until: Mutex<Instant>,
    carried: Counter,
}

impl Pacer {
    /// The most bytes that a connection transfers in one turn.
    pub(super) fn turn_bytes(&self) -> usize {
        let bytes = self.bytes_per_s.saturating_mul(TURN_MS) / 1000;
        usize::try_from(bytes).unwrap_or(usize::MAX).max(TURN_BYTES_MIN)
    }

    /// Accounts for a transfer, and returns the time at which its connection may continue.
    pub(super) fn charge(&self, bytes: usize) -> Instant {
        self.carried.increment(bytes as u64);
        let now = Instant::now();
        let earliest = now.checked_sub(Duration::from_millis(TURN_MS)).unwrap_or(now);
        let cost = Duration::from_secs_f64(bytes as f64 / self.bytes_per_s as f64);
        let mut busy_until = lock(&self.busy_until);
        *busy_until = (*busy_until).max(earliest) + cost;
        *busy_until
    }
}
