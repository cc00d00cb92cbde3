//! The clock from which a node takes its timestamps. It advances with the monotonic clock and
//! follows the wall clocks of the majority of nodes (`monitors::clocks`).
//!
//! # Invariants
//!
//! - A jump of the wall clock alone does not move it.
//!
//! Tested below.

use meridian_base::Clock;
use meridian_runtime as rt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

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
        let moved = |began: u64| Some(began.saturating_add_signed(ms));
        // It always gives a value, so it never fails.
        let _ = self.began_ms.fetch_update(Ordering::Relaxed, Ordering::Relaxed, moved);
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
