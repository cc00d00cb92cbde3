//! What the selector reports about the regions, to operators and to the decisions about single requests.

use super::{Move, Record, RegionSelector};
use crate::notice::Notice;
use crate::region_view::RegionView;
use meridian_control::health::Currency;
use std::time::Duration;

/// The state of a region as an operator sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegionSummary {
    pub is_healthy: bool,
    pub is_abandoned: bool,
    pub is_degraded: bool,
    pub is_under_notice: bool,
    pub currency: Currency,
    pub record: Option<Record>,
    pub last_response: Option<Duration>,
    /// How long the region may be silent before its traffic leaves.
    pub tolerated_silence: Duration,
    /// The latest notice about the region, even if this router does not publish notices.
    pub notice: Option<Notice>,
}

impl RegionSelector {
    pub fn summary(&self, index: usize, now: Duration) -> RegionSummary {
        let region = &self.regions[index];
        RegionSummary {
            is_healthy: self.responds(index, now),
            is_abandoned: region.is_abandoned(),
            is_degraded: self.is_degraded(index, now),
            is_under_notice: self.is_under_notice(index),
            currency: self.currency(index),
            record: region.record.clone(),
            last_response: region.last_response,
            tolerated_silence: region.pauses.tolerated_silence(self.policy.leave_after, now),
            notice: region.notice.clone(),
        }
    }

    pub fn view(&self, region: usize, now: Duration) -> RegionView {
        RegionView {
            region,
            serves_own_tables: self.serves_own_tables(region, now),
            is_usable: self.is_usable(region, now),
            is_behind: self.is_behind(region),
            can_share_reads: self.can_share_reads(region, now),
            lacks_writes: self.has_gap(region) && self.must_withhold_traffic_from(region, now),
        }
    }

    /// The latest moves with their times, oldest first.
    pub fn moves(&self) -> impl Iterator<Item = (Move, Duration)> {
        self.moves.iter().copied()
    }

    /// The regions that could take the traffic if the current one failed, in order.
    pub fn failover_order(&self, now: Duration) -> Vec<usize> {
        // A failover waits until a region has responded for `leave_after`, so the order is evaluated that much later.
        let mut later = self.clone();
        let then = now + self.policy.leave_after;
        later.discount_stall(self.policy.leave_after, then);
        let last_resort = self.last_resort(self.regions.len(), now);
        let mut order = Vec::new();
        for index in
            later.next(then).into_iter().chain(later.usable_alternatives(then)).chain(last_resort)
        {
            if !order.contains(&index) {
                order.push(index);
            }
        }
        order.sort_by_key(|index| self.staleness(*index));
        order
    }
}
