//! The selector's part of `/admin/router/status`.

use super::RegionSelector;
use meridian_admin::types::{RegionState, RoutedRegion, RouterStatus, TrafficMove};
use std::time::Duration;

impl RegionSelector {
    /// The caller adds the nodes, the latencies and the timeouts.
    pub fn status(&self, now: Duration) -> RouterStatus {
        let age_ms = |time: Duration| now.saturating_sub(time).as_millis() as u64;
        let regions = self.regions.iter().enumerate().map(|(at, region)| RoutedRegion {
            name: region.name.clone(),
            current: at == self.current,
            healthy: self.responds(at, now),
            abandoned: region.is_left(),
            degraded: self.is_degraded(at, now),
            currency: Some(self.currency(at).into()),
            notice: self.is_under_notice(at),
            state: region.record.as_ref().map(|r| RegionState::from(r.status.name().to_owned())),
            epoch: region.record.as_ref().map(|r| r.epoch),
            silent_ms: region.last_ok.map(age_ms),
            ..RoutedRegion::default()
        });
        let name = |at: usize| self.regions.get(at).map(|r| r.name.clone()).unwrap_or_default();
        let moves = self.moves.iter().map(|(step, at)| TrafficMove {
            from: name(step.from),
            to: name(step.to),
            reason: step.reason.name(),
            last_resort: step.is_last_resort,
            age_ms: age_ms(*at),
        });
        RouterStatus {
            region: name(self.current),
            group: Some(self.group()),
            follow_routers: self.policy.follow_routers,
            leave_degraded: self.policy.leave_degraded,
            holding: self.held_for(now).is_some(),
            fencing_tokens: self.tokens().to_string(),
            declined_returns: self.declined_returns,
            notices: self.regions.iter().filter_map(|r| r.notice.clone()).collect(),
            moves: Some(moves.collect()),
            failover_order: Some(self.failover_order(now).into_iter().map(name).collect()),
            regions: regions.collect(),
            ..RouterStatus::default()
        }
    }

    /// The regions that could take the traffic if the current one failed, in order.
    fn failover_order(&self, now: Duration) -> Vec<usize> {
        // A region that responds now is proven within `leave_after`, and a failover waits for that.
        let (mut later, then) = (self.clone(), now + self.policy.leave_after);
        later.discount_stall(self.policy.leave_after, then);
        let last_resort = self.last_resort(self.regions.len(), now);
        let mut order = Vec::new();
        for at in later.next(then).into_iter().chain(later.usable(then)).chain(last_resort) {
            if !order.contains(&at) {
                order.push(at);
            }
        }
        order.sort_by_key(|at| self.staleness(*at));
        order
    }
}
