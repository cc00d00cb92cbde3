//! The schedule on which a load generator starts its calls.
//!
//! The pacer does not decide whether a call is retried, or whether the next call waits for it.
//!
//! Tested below.

use crate::workload::record::{Clock, Nanos};

const NANOS_PER_SECOND: f64 = 1e9;

/// Yields evenly spaced start times. A late caller gets the missed times without waiting, so a stall shows as latency.
pub struct Pacer {
    clock: Clock,
    /// The scheduled time of tick 0.
    origin: Nanos,
    period_ns: f64,
    next_tick: u64,
}

impl Pacer {
    /// Schedules `calls_per_s` calls a second, the first one now.
    pub fn new(clock: Clock, calls_per_s: f64) -> Pacer {
        Pacer {
            clock,
            origin: clock.now(),
            period_ns: NANOS_PER_SECOND / calls_per_s,
            next_tick: 0,
        }
    }

    /// Divides this schedule among `clients` that take turns, and returns the schedule of the client `index`.
    pub fn share(&self, index: u16, clients: u16) -> Pacer {
        Pacer {
            clock: self.clock,
            origin: self.time_of(u64::from(index)),
            period_ns: self.period_ns * f64::from(clients),
            next_tick: 0,
        }
    }

    /// Waits until the next call is due, and returns its scheduled time. It is cancel-safe.
    pub async fn tick(&mut self) -> Nanos {
        let due = self.time_of(self.next_tick);
        tokio::time::sleep_until(self.clock.instant(due).into()).await;
        self.next_tick += 1;
        due
    }

    /// Skips the missed calls: the next one is due one period after `now`.
    pub fn restart(&mut self, now: Nanos) {
        self.origin = now;
        self.next_tick = 1;
    }

    pub fn period(&self) -> Nanos {
        self.period_ns as Nanos
    }

    fn time_of(&self, tick: u64) -> Nanos {
        self.origin + (self.period_ns * tick as f64) as Nanos
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Nanos = 1_000_000;

    #[tokio::test(start_paused = true)]
    async fn clients_take_turns() {
        let pacer = Pacer::new(Clock::start(), 100.0);
        let mut clients = [0, 1].map(|index| pacer.share(index, 2));
        for turn in 0..6 {
            let due = clients[turn % 2].tick().await;
            assert_eq!(due - pacer.origin, turn as Nanos * 10 * MS);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_restart_skips_the_missed_calls() {
        let mut pacer = Pacer::new(Clock::start(), 100.0);
        pacer.restart(995 * MS);
        assert_eq!(pacer.tick().await, 1_005 * MS);
        assert_eq!(pacer.tick().await, 1_015 * MS);
    }
}
