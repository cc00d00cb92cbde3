//! The monotonic clock of a simulated process. Timers run on virtual time instead, whose rate is the same everywhere.

use super::Process;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use std::time::Duration;
use tokio::time::Instant;

/// Percentages of virtual time. The ratio of the extremes is just within what read leases tolerate.
const RATES: [u32; 5] = [90, 90, 100, 112, 112];

pub(super) struct ProcessClock {
    origin: Instant,
    rate: u32,
    paused_at: Option<Instant>,
    paused_for: Duration,
}

impl ProcessClock {
    pub(super) fn new(seed: u64, process: Process) -> ProcessClock {
        let drawn = SmallRng::seed_from_u64(seed ^ process.0.rotate_left(32)).next_u32();
        let rate = RATES[drawn as usize % RATES.len()];
        ProcessClock { origin: Instant::now(), rate, paused_at: None, paused_for: Duration::ZERO }
    }

    pub(super) fn read(&self, counts_pauses: bool) -> Duration {
        let omitted = if counts_pauses { Duration::ZERO } else { self.paused_for };
        self.origin.elapsed().saturating_sub(omitted) * self.rate / 100
    }

    pub(super) fn pause(&mut self) {
        self.paused_at.get_or_insert_with(Instant::now);
    }

    pub(super) fn resume(&mut self) {
        self.paused_for += self.paused_at.take().map_or(Duration::ZERO, |at| at.elapsed());
    }
}
