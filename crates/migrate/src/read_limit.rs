//! Limits the read capacity that a migration consumes on one table.

use std::sync::Mutex;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The bytes of a strongly consistent read that cost one unit.
pub const UNIT_BYTES: usize = 4096;

pub struct ReadLimit {
    /// Zero for no limit.
    units_per_s: u32,
    /// When everything that was read is paid for.
    paid_at: Mutex<Instant>,
}

impl ReadLimit {
    pub fn new(units_per_s: u32) -> Self {
        ReadLimit { units_per_s, paid_at: Mutex::new(Instant::now()) }
    }

    pub fn units_per_s(&self) -> Option<usize> {
        usize::try_from(self.units_per_s).ok().filter(|units| *units > 0)
    }

    /// Records a read, and returns when the limit allows it. The cost of a read is known only afterwards.
    pub async fn charge(&self, units: usize) {
        let Some(units_per_s) = self.units_per_s() else { return };
        let until = {
            let mut paid_at = self.paid_at.lock().expect("no holder panics");
            let cost = Duration::from_secs_f64(units as f64 / units_per_s as f64);
            // Unused capacity is kept for one second.
            let oldest = Instant::now().checked_sub(Duration::from_secs(1));
            *paid_at = oldest.map_or(*paid_at, |oldest| oldest.max(*paid_at)) + cost;
            *paid_at
        };
        sleep_until(until).await;
    }
}

pub fn units(bytes: usize) -> usize {
    bytes.div_ceil(UNIT_BYTES).max(1)
}
