//! Limits the read capacity that a migration consumes on one table.

use std::sync::Mutex;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The bytes of a strongly consistent read that cost one unit.
pub const UNIT_BYTES: usize = 4096;

pub struct ReadLimit {
    /// Zero for no limit.
    units_per_s: u32,
    /// The time until which all reads so far use up the limit. `by_key` is that time for the reads by key alone.
    all: Mutex<Instant>,
    by_key: Mutex<Instant>,
}

impl ReadLimit {
    pub fn new(units_per_s: u32) -> Self {
        ReadLimit { units_per_s, all: Instant::now().into(), by_key: Instant::now().into() }
    }

    pub fn units_per_s(&self) -> Option<usize> {
        usize::try_from(self.units_per_s).ok().filter(|units| *units > 0)
    }

    /// Records a page of a scan, and returns when the limit allows it. The cost of a read is known only afterwards.
    pub async fn charge_scan(&self, units: usize) {
        if let Some(until) = self.add(&self.all, units) {
            sleep_until(until).await;
        }
    }

    /// Reads by key delay the scans but do not wait for them, so that the copy cannot hold back the stream.
    pub async fn charge_get(&self, units: usize) {
        self.add(&self.all, units);
        if let Some(until) = self.add(&self.by_key, units) {
            sleep_until(until).await;
        }
    }

    fn add(&self, until: &Mutex<Instant>, units: usize) -> Option<Instant> {
        let cost = Duration::from_secs_f64(units as f64 / self.units_per_s()? as f64);
        let mut until = until.lock().expect("the lock is not poisoned");
        // Unused capacity is kept for one second.
        let oldest = Instant::now().checked_sub(Duration::from_secs(1));
        *until = oldest.map_or(*until, |oldest| oldest.max(*until)) + cost;
        Some(*until)
    }
}

pub fn read_units(bytes: usize) -> usize {
    bytes.div_ceil(UNIT_BYTES).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[tokio::test(start_paused = true)]
    async fn reads_by_key_take_precedence_over_scans() {
        let limit = ReadLimit::new(10);
        let began = Instant::now();
        assert!(limit.charge_scan(100).now_or_never().is_none());
        limit.charge_get(10).await;
        assert_eq!(began.elapsed().as_secs(), 1);
        limit.charge_scan(10).await;
        assert_eq!(began.elapsed().as_secs(), 12);
    }
}
