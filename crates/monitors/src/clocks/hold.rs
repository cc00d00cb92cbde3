//! Suspends the adjustment of a node's time during an injected clock fault.

use meridian_runtime as rt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// How long the hold outlasts the fault, which does not end at the same instant on the other nodes of the region.
const HOLD_AFTER_FAULT: Duration = Duration::from_secs(10);

/// Keeps a node from adjusting its time. A region that is cut off would otherwise follow its own faulty clocks.
#[derive(Clone, Default)]
pub struct ClockHold(Arc<Mutex<Hold>>);

#[derive(Default)]
enum Hold {
    #[default]
    Off,
    On,
    Until(rt::Instant),
}

impl ClockHold {
    /// Records whether a clock fault is active. The hold begins with the fault, and ends shortly after it.
    pub fn set(&self, has_fault: bool) {
        let mut hold = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if has_fault {
            *hold = Hold::On;
        } else if matches!(*hold, Hold::On) {
            *hold = Hold::Until(rt::now() + HOLD_AFTER_FAULT);
        }
    }

    pub fn is_on(&self) -> bool {
        match *self.0.lock().unwrap_or_else(PoisonError::into_inner) {
            Hold::Off => false,
            Hold::On => true,
            Hold::Until(end) => rt::now() < end,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_hold_outlasts_the_fault() {
        let hold = ClockHold::default();
        hold.set(false);
        assert!(!hold.is_on());
        hold.set(true);
        hold.set(false);
        assert!(hold.is_on());
        tokio::time::advance(HOLD_AFTER_FAULT).await;
        hold.set(false);
        assert!(!hold.is_on());
    }
}
