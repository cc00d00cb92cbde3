//! The rules that keep traffic away from a region which lacks that traffic's writes, according to the nodes' reports.
//!
//! # Invariants
//!
//! - An automatic decision never moves traffic from a region that serves it to one that lacks its writes.
//! - A failover passes over a stale region only with a notice about it, so the routers of a group agree.
//! - A region whose nodes report nothing counts as current.
//!
//! Tested by `region_selector/tests/currency.rs`.

use super::{Reason, RegionSelector, Status};
use meridian_control::health::{Currency, ProbeCurrency};
use std::collections::BTreeMap;
use std::time::Duration;

/// The longest delay between the first write that a region may have missed and its report of the gap.
const GAP_DELAY_MAX: Duration = Duration::from_secs(3);

/// What the router knows about the currency of one region.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct RegionCurrency {
    currency: Currency,
    has_kept_serving: bool,
    /// For each other region, the time since which this region has reported that it may lack that region's writes.
    gaps: BTreeMap<String, Duration>,
    /// The time since which the region has been catching up.
    behind_since: Option<Duration>,
    /// When this router last sent the region a write.
    last_write: Option<Duration>,
    /// The time since which this router has been sending the region writes without a pause of [`GAP_DELAY_MAX`].
    writing_since: Duration,
}

impl RegionSelector {
    /// Applies the reports of a region's healthy nodes. A node can be behind its region, so the best report counts.
    pub fn record_currency(&mut self, index: usize, now: Duration, reports: &[ProbeCurrency]) {
        let Some(best) = reports.iter().min_by_key(|it| (it.currency, it.gaps.len())) else {
            return;
        };
        let known = &mut self.regions[index].currency;
        known.currency = best.currency;
        known.has_kept_serving = reports.iter().any(|report| report.has_kept_serving);
        known.behind_since =
            if best.currency.serves() { None } else { known.behind_since.or(Some(now)) };
        known.gaps.retain(|origin, _| best.gaps.contains(origin));
        for origin in &best.gaps {
            known.gaps.entry(origin.clone()).or_insert(now);
        }
    }

    /// Records that the router sent a write to the region at `time`.
    pub fn record_write(&mut self, index: usize, time: Duration) {
        let known = &mut self.regions[index].currency;
        if known.last_write.is_none_or(|last| time > last + GAP_DELAY_MAX) {
            known.writing_since = time;
        }
        known.last_write = Some(time);
    }

    /// When this router last sent a write to any region.
    pub(super) fn last_write(&self) -> Option<Duration> {
        self.regions.iter().filter_map(|region| region.currency.last_write).max()
    }

    pub fn currency(&self, index: usize) -> Currency {
        self.regions[index].currency.currency
    }

    /// Whether a region refuses routed writes and strong reads until it has caught up.
    pub fn is_behind(&self, index: usize) -> bool {
        !self.currency(index).serves()
    }

    /// Whether the current region has been catching up for so long that held requests would soon time out.
    pub(super) fn has_exceeded_catch_up_grace(&self, now: Duration) -> bool {
        let since = self.regions[self.current].currency.behind_since;
        since.is_some_and(|since| now >= since + self.policy.catch_up_grace)
    }

    /// Whether a router that has just started is still waiting for its region to catch up.
    pub fn is_starting(&self, now: Duration) -> bool {
        !self.has_served && self.is_behind(self.current) && !self.has_exceeded_catch_up_grace(now)
    }

    pub(super) fn record_service(&mut self, now: Duration) {
        self.has_served |= self.responds(self.current, now) && !self.is_behind(self.current);
    }

    fn gap_since(&self, index: usize, origin: usize) -> Option<Duration> {
        self.regions[index].currency.gaps.get(&self.regions[origin].name).copied()
    }

    /// Whether a region may lack writes of the current one that are older than the usual lag.
    pub(super) fn has_gap(&self, index: usize) -> bool {
        self.gap_since(index, self.current).is_some()
    }

    /// The sort key of a failover target; the least is the best. Every survivor reports a gap soon after a failure, so
    /// a gap counts only if it was reported while the current region still responded.
    pub(super) fn staleness(&self, index: usize) -> (Currency, bool) {
        let last_response = self.regions[self.current].last_response;
        let was_cut_off =
            self.gap_since(index, self.current).is_some_and(|since| Some(since) <= last_response);
        (self.currency(index), was_cut_off)
    }

    /// Whether the traffic must not go to `to`, because that region lacks the traffic's writes and the current region
    /// still serves. This overrules the `auto` policy and the notices of other routers, but never an operator.
    pub fn must_withhold_traffic_from(&self, to: usize, now: Duration) -> bool {
        let current = &self.regions[self.current];
        let is_automatic = current.record.as_ref().is_some_and(|record| record.is_automatic);
        let serves = self.responds(self.current, now)
            && !self.is_behind(self.current)
            && (is_automatic || self.out_of_service_status(self.current).is_none());
        if !serves || to == self.current || !self.policy.protects_serving_region {
            return false;
        }
        let known = &current.currency;
        let gap_and_write = self.gap_since(to, self.current).zip(known.last_write);
        if current.is_abandoned() {
            // The other routers of the group write to another region. A router that is idle, or has just resumed, must
            // not begin to write to this one.
            let is_busy = |write: Duration| {
                now <= write + GAP_DELAY_MAX && known.writing_since + GAP_DELAY_MAX <= write
            };
            return !current.is_rebuilt && gap_and_write.is_some_and(|(_, write)| is_busy(write));
        }
        let lacks_writes =
            gap_and_write.is_some_and(|(since, write)| write + GAP_DELAY_MAX >= since);
        is_automatic && (known.has_kept_serving || lacks_writes)
    }

    /// The region that takes over when the current one cannot serve.
    pub(super) fn failover_target(&self, reason: Reason, now: Duration) -> Option<usize> {
        let next = self.next(now);
        // An evacuation has proven that its target has the writes.
        if matches!(reason, Reason::Recorded(Status::Evacuated | Status::Recovering))
            && next.is_some()
            && next == self.evacuation_target(self.current)
        {
            return next;
        }
        // The router that issued the notice has chosen for the group.
        let follows_notice = self.policy.follow_routers && self.is_under_notice(self.current);
        // A router that has just started does not wait for the target to respond for `leave_after`, because it would
        // write to the wrong region meanwhile.
        let startup_target =
            self.startup_target(now).filter(|_| matches!(reason, Reason::Recorded(_)));
        let usable = next.or(startup_target).into_iter().chain(self.usable_alternatives(now));
        let candidates = usable.chain(self.last_resort(self.regions.len(), now));
        let best =
            candidates.min_by_key(|index| (!follows_notice).then(|| self.staleness(*index)))?;
        let last_write = self.regions[self.current].currency.last_write;
        let lacks_writes =
            self.gap_since(best, self.current).is_some_and(|it| last_write > Some(it));
        let is_worse = reason == Reason::Behind && (self.is_behind(best) || lacks_writes);
        (!is_worse && !self.must_withhold_traffic_from(best, now)).then_some(best)
    }

    /// The usable regions that a failover to `to` passes over because they are more stale.
    pub(super) fn stale_regions_before(&self, to: usize, now: Duration) -> Vec<usize> {
        let is_passed_over = |index: &usize| {
            let precedes = self.regions[to].abandoned.is_some()
                || self.preceding_regions(to).any(|it| it == *index);
            precedes && self.staleness(*index) > self.staleness(to)
        };
        self.usable_alternatives(now).filter(is_passed_over).collect()
    }
}
