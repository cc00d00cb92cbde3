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

/// A node's clock.
pub struct NodeClock {
    wall: Arc<dyn Clock>,
    /// By how much the wall clock is made wrong, ms.
    fault_ms: AtomicI64,
    began: rt::Instant,
    /// What the time was when `began` was read, as far as is known now, ms.
    began_ms: AtomicU64,
    compared: AtomicBool,
    wrong: AtomicBool,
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
    /// Goes on from what the wall clock says.
    pub fn new(wall: Arc<dyn Clock>) -> NodeClock {
        NodeClock {
            began: rt::now(),
            began_ms: AtomicU64::new(wall.now_ms()),
            wall,
            fault_ms: AtomicI64::new(0),
            compared: AtomicBool::new(false),
            wrong: AtomicBool::new(false),
            steps: Mutex::default(),
        }
    }

    /// What the wall clock says.
    pub fn wall_ms(&self) -> u64 {
        self.wall.now_ms().saturating_add_signed(self.fault_ms.load(Ordering::Relaxed))
    }

    /// Makes the wall clock wrong, for a rehearsal.
    pub fn set_fault(&self, ahead_ms: i64) {
        self.fault_ms.store(ahead_ms, Ordering::Relaxed);
    }

    /// By how much the wall clock is ahead of this one, ms.
    pub fn wall_ahead_ms(&self) -> i64 {
        difference(self.wall_ms(), self.now_ms())
    }

    /// Moves it, ms.
    pub fn move_by(&self, ms: i64) {
        let before_ms = self.now_ms();
        let mut steps = self.steps.lock().expect("no holder panics");
        steps.record(before_ms, before_ms.saturating_add_signed(ms));
        let moved = |began: u64| Some(began.saturating_add_signed(ms));
        // It always gives a value, so it never fails.
        let _ = self.began_ms.fetch_update(Ordering::Relaxed, Ordering::Relaxed, moved);
    }

    /// The times that the latest backward step has made ambiguous: those that the clock shows twice, and those that it
    /// had skipped in the error that the step has corrected.
    pub fn ambiguous_ms(&self) -> Option<Range<u64>> {
        self.steps.lock().expect("no holder panics").ambiguous_ms.clone()
    }

    /// Notes that it was compared with others, and whether the wall clock was found to be wrong. True when
    /// that is news.
    pub fn note(&self, wrong: bool) -> bool {
        self.compared.store(true, Ordering::Relaxed);
        self.wrong.swap(wrong, Ordering::Relaxed) != wrong
    }

    /// Whether the wall clock was found to be wrong: the node leads nothing then.
    pub fn is_wrong(&self) -> bool {
        self.wrong.load(Ordering::Relaxed)
    }
}

impl Clock for NodeClock {
    fn now_ms(&self) -> u64 {
        let since = u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.began_ms.load(Ordering::Relaxed).saturating_add(since)
    }

    fn is_sure(&self) -> bool {
        self.compared.load(Ordering::Relaxed)
    }
}

/// By how much one time is after another, ms.
pub fn difference(one_ms: u64, other_ms: u64) -> i64 {
    let ms = i128::from(one_ms) - i128::from(other_ms);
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
        assert_eq!((clock.is_sure(), clock.is_wrong()), (false, false));
        assert!(clock.note(true) && !clock.note(true));
        assert_eq!((clock.is_sure(), clock.is_wrong()), (true, true));
    }
}
