//! Decides from the outcomes of direct reads when a region has stopped responding.
//!
//! # Invariants
//!
//! - A region that the monitor has never reached is not reported as lost.
//! - Any other region that keeps failing is reported, even if it has only just returned.
//!
//! Tested by `monitor/tests.rs`.

use std::ops::Range;

use crate::measure::rpo_rto::SECOND;
use crate::workload::record::Nanos;

/// A single failed read may be due to a pause of the monitor.
const FAILURES_MIN: usize = 2;
/// A region that was lost or left may fail reads while it recovers. For this long, only a silence of the same length
/// begins another outage.
const RECOVERY_TIME: Nanos = 10 * SECOND;
/// A healthy region responds twice in this time.
const OVERDUE_AFTER: Nanos = SECOND;

#[derive(Debug, Default)]
pub(super) struct RegionWatch {
    last_response: Option<Nanos>,
    /// The consecutive reads that have failed, each at another endpoint.
    failures: usize,
    is_silent: bool,
    /// A silence can be part of a recovery only if the last response was in this period. An earlier one may be the
    /// reason why the clients left.
    unstable: Range<Nanos>,
}

impl RegionWatch {
    pub(super) fn record_response(&mut self, now: Nanos) {
        if std::mem::take(&mut self.is_silent) {
            self.mark_unstable(now);
        }
        self.last_response = Some(now);
        self.failures = 0;
    }

    /// Returns the time of the last response if the region has just been found silent.
    pub(super) fn record_failure(
        &mut self,
        endpoints: usize,
        now: Nanos,
        in_outage: bool,
    ) -> Option<Nanos> {
        let since = self.last_response?;
        self.failures += 1;
        let may_be_recovering =
            !in_outage && self.unstable.contains(&since) && now < since + RECOVERY_TIME;
        if self.is_silent || self.failures < endpoints.max(FAILURES_MIN) || may_be_recovering {
            return None;
        }
        self.is_silent = true;
        Some(since)
    }

    pub(super) fn mark_unstable(&mut self, now: Nanos) {
        self.unstable = now..now + RECOVERY_TIME;
    }

    /// The time of the last response, if the next one is overdue but the region has not been found silent yet.
    pub(super) fn in_doubt_since(&self, now: Nanos) -> Option<Nanos> {
        let since = self.last_response?;
        let is_overdue = self.failures > 0 || now > since + OVERDUE_AFTER;
        (is_overdue && !self.is_silent).then_some(since)
    }

    pub(super) fn is_silent(&self) -> bool {
        self.is_silent
    }
}
