//! The provisional failover of a router that sends no writes.
//!
//! A router cannot tell a broken link from a lost region. If it has no writes to send, a notice would protect nothing,
//! but would move its whole group away from a region that may be healthy. It therefore leaves a silent region without
//! abandoning it, and returns through a handover when the region responds again.
//!
//! # Invariants
//!
//! - The router's first write before that return abandons the region, as any other failover does.
//! - A failback, a rebuild, an operator's return or a notice about the region ends the provisional state. So does
//!   the router's return to a more preferred region.
//!
//! Tested by `region_selector/tests/provisional.rs`.

use super::{Reason, RegionSelector};
use std::time::Duration;

/// A router that has sent no write for this long is idle.
const IDLE_AFTER: Duration = Duration::from_secs(60);

impl RegionSelector {
    /// Abandons a silent region, or leaves it provisionally if this router is idle.
    pub(super) fn leave_silent_region(&mut self, index: usize, now: Duration) {
        if self.policy.follow_routers && self.is_idle(now) {
            self.regions[index].is_left_provisionally = true;
        } else {
            self.abandon(index, Reason::Silent);
        }
    }

    /// Abandons the regions that the router left provisionally, if it has sent a write since. Returns their names.
    pub fn confirm_failovers(&mut self, now: Duration) -> Vec<String> {
        let mut names = Vec::new();
        for index in 0..self.regions.len() {
            if self.regions[index].is_left_provisionally && !self.is_idle(now) {
                self.abandon(index, Reason::Silent);
                names.push(self.regions[index].name.clone());
            }
        }
        names
    }

    /// Forgets the less preferred regions that the router passed through, because the handover has moved its whole
    /// group out of them.
    pub(super) fn end_provisional_failovers_after_return(&mut self) {
        let current = self.current;
        for index in self.order().skip_while(|index| *index != current) {
            self.regions[index].is_left_provisionally = false;
        }
    }

    fn is_idle(&self, now: Duration) -> bool {
        self.last_write().is_none_or(|write| now >= write + IDLE_AFTER)
    }
}
