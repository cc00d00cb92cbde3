//! The clock from which a node takes its timestamps. It advances with the monotonic clock and
//! follows the wall clocks of the majority of nodes (`monitors::clocks`).
//!
//! # Invariants
//!
//! - A jump of the wall clock alone does not move it.
//!
//! Tested below.

use meridian_base::{Clock, is_ahead_of_clock};
use meridian_runtime as rt;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

pub struct NodeClock {
    wall: Arc<dyn Clock>,
    /// The error that an injected fault adds to the wall clock, in ms.
    fault_ms: AtomicI64,
    began: rt::Instant,
    /// The current estimate of the time at `began`, in ms since the Unix epoch.
    began_ms: AtomicU64,
    was_compared: AtomicBool,
    is_wrong: AtomicBool,
    steps: Mutex<Steps>,
}

/// The latest steps of a node's time in each direction.
#[derive(Default)]
struct Steps {
    skipped_ms: Range<u64>,
    ambiguous_ms: Option<Range<u64>>,
}

impl Steps {
    fn record(&mut self, before_ms: u64, after_ms: u64) {
        if is_ahead_of_clock(after_ms, before_ms) {
            self.skipped_ms = before_ms..after_ms;
        } else if is_ahead_of_clock(before_ms, after_ms) {
            let undoes_skip = self.skipped_ms.contains(&after_ms);
            let from_ms = if undoes_skip { self.skipped_ms.start } else { after_ms };
            self.ambiguous_ms = Some(from_ms..before_ms);
        }
    }
}

impl NodeClock {
    /// Starts at the time of the wall clock.
    pub fn new(wall: Arc<dyn Clock>) -> NodeClock {
        NodeClock {
            began: rt::now(),
            began_ms: AtomicU64::new(wall.now_ms()),
            wall,
            fault_ms: AtomicI64::new(0),
            was_compared: AtomicBool::new(false),
            is_wrong: AtomicBool::new(false),
            steps: Mutex::default(),
        }
    }

    /// The time of the wall clock, including an injected fault.
    pub fn wall_ms(&self) -> u64 {
        self.wall.now_ms().saturating_add_signed(self.fault_ms.load(Ordering::Relaxed))
    }

    /// Injects an error into the wall clock, for a drill.
    pub fn set_fault(&self, ahead_ms: i64) {
        self.fault_ms.store(ahead_ms, Ordering::Relaxed);
    }

    /// By how much the wall clock is ahead of this clock, in ms.
    pub fn wall_ahead_ms(&self) -> i64 {
        signed_difference_ms(self.wall_ms(), self.now_ms())
    }

    /// Steps this clock forwards or backwards.
    pub fn move_by(&self, ms: i64) {
        let before_ms = self.now_ms();
        let mut steps = self.steps.lock().expect("the lock is not poisoned");
        steps.record(before_ms, before_ms.saturating_add_signed(ms));
        let moved = |began: u64| Some(began.saturating_add_signed(ms));
        // The update cannot fail, because the closure always returns a value.
        let _ = self.began_ms.try_update(Ordering::Relaxed, Ordering::Relaxed, moved);
    }

    /// The times that the latest backward step has made ambiguous: those that the clock shows twice, and those that it
    /// had skipped in the error that the step has corrected.
    pub fn ambiguous_ms(&self) -> Option<Range<u64>> {
        self.steps.lock().expect("the lock is not poisoned").ambiguous_ms.clone()
    }

    /// Records a comparison with the clocks of other nodes, and whether it found the wall clock wrong. Returns true if
    /// that result differs from the previous one.
    pub fn record_comparison(&self, is_wrong: bool) -> bool {
        self.was_compared.store(true, Ordering::Relaxed);
        self.is_wrong.swap(is_wrong, Ordering::Relaxed) != is_wrong
    }

    /// Whether the wall clock was found to be wrong. Such a node leads no group.
    pub fn is_wrong(&self) -> bool {
        self.is_wrong.load(Ordering::Relaxed)
    }
}

impl Clock for NodeClock {
    fn now_ms(&self) -> u64 {
        let since = u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.began_ms.load(Ordering::Relaxed).saturating_add(since)
    }

    fn is_verified(&self) -> bool {
        self.was_compared.load(Ordering::Relaxed)
    }
}

/// `one_ms - other_ms`, saturated to the range of the result.
pub fn signed_difference_ms(left_ms: u64, right_ms: u64) -> i64 {
    let ms = i128::from(left_ms) - i128::from(right_ms);
    i64::try_from(ms).unwrap_or(if ms > 0 { i64::MAX } else { i64::MIN })
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Wall(AtomicU64);

    impl Clock for Wall {
        fn now_ms(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }
    }

    #[test]
    fn a_backward_step_includes_the_skip_that_it_undoes() {
        let mut steps = Steps::default();
        steps.record(10_000, 70_000);
        steps.record(75_000, 74_900);
        assert_eq!(steps.ambiguous_ms, None);
        steps.record(76_000, 16_000);
        assert_eq!(steps.ambiguous_ms, Some(10_000..76_000));
        steps.record(500_000, 440_000);
        assert_eq!(steps.ambiguous_ms, Some(440_000..500_000));
    }

    #[tokio::test(start_paused = true)]
    async fn a_jump_of_the_wall_clock_moves_nothing() {
        let wall = Arc::new(Wall(AtomicU64::new(1_000_000)));
        let clock = NodeClock::new(Arc::clone(&wall) as Arc<dyn Clock>);
        wall.0.store(9_000_000, Ordering::Relaxed);
        tokio::time::advance(std::time::Duration::from_millis(500)).await;
        assert_eq!((clock.now_ms(), clock.wall_ahead_ms()), (1_000_500, 7_999_500));
        clock.move_by(-400);
        assert_eq!(clock.now_ms(), 1_000_100);
        assert_eq!((clock.is_verified(), clock.is_wrong()), (false, false));
        assert!(clock.record_comparison(true) && !clock.record_comparison(true));
        assert_eq!((clock.is_verified(), clock.is_wrong()), (true, true));
    }
}
