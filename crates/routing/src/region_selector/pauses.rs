//! How long a region must be silent before its traffic leaves.
//!
//! On a path that loses packets, TCP's retransmissions sometimes delay the probes of all nodes for `leave_after`. A
//! failover would not help: in a group with a router in every region, the next region is as remote for another router,
//! and the traffic would go round in circles. Such a path shows shorter pauses far more often, so each of those extends
//! the wait.
//!
//! # Invariants
//!
//! - Outages, a single pause and a constantly long round trip extend nothing.
//! - Only a failover for silence is delayed. Crashes, notices and records move the traffic as usual.
//!
//! Tested by `region_selector/tests/pauses.rs`.

use super::RegionSelector;
use std::collections::VecDeque;
use std::time::Duration;

/// How long a pause counts.
const PAUSE_AGE_MAX: Duration = Duration::from_secs(120);
/// How many pauses count.
const PAUSES_MAX: usize = 10;
/// Pauses do not extend the wait beyond this.
const EXTENDED_WAIT_MAX: Duration = Duration::from_secs(10);

/// The pauses between a region's responses that almost caused a failover.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Pauses {
    /// The time between two responses if nothing is lost.
    usual: Duration,
    /// When the latest pauses ended, oldest first.
    ends: VecDeque<Duration>,
}

impl Pauses {
    /// A pause counts if it used at least half of the margin between the usual one and `leave_after`.
    pub(super) fn record(&mut self, pause: Duration, end: Duration, leave_after: Duration) {
        let threshold = (self.usual + leave_after) / 2;
        if !(threshold..leave_after).contains(&pause) {
            return;
        }
        if self.ends.len() == PAUSES_MAX {
            self.ends.pop_front();
        }
        self.ends.push_back(end);
    }

    pub(super) fn tolerated_silence(&self, leave_after: Duration, now: Duration) -> Duration {
        let recent = self.ends.iter().filter(|end| now < **end + PAUSE_AGE_MAX);
        let extended: Duration = recent.map(|_| leave_after).sum();
        extended.min(EXTENDED_WAIT_MAX).max(leave_after)
    }
}

impl RegionSelector {
    /// Records the time between two responses of `region` if nothing is lost.
    pub fn set_usual_pause(&mut self, region: usize, pause: Duration) {
        if let Some(region) = self.regions.get_mut(region) {
            region.pauses.usual = pause;
        }
    }

    /// Whether a region has been silent for so long that its traffic must leave.
    pub(super) fn has_exceeded_tolerated_silence(&self, index: usize, now: Duration) -> bool {
        let region = &self.regions[index];
        let silence = now.saturating_sub(region.last_response.unwrap_or_default());
        silence >= region.pauses.tolerated_silence(self.policy.leave_after, now)
    }
}
