//! Where traffic goes from a degraded region, from one under a notice, and as a last resort.
//!
//! # Invariants
//!
//! - While a region is abandoned as degraded, degradation moves no traffic.
//! - A missing report disqualifies a region, both as the target of such a move and as the last resort.
//! - The last resort is never a region that was rebuilt or is being backfilled. The nodes of the latter report no lag.
//!
//! Tested by `region_selector/tests/degraded.rs` and `region_selector/tests/last_resort.rs`.

use super::{Abandoned, RegionSelector};
use meridian_control::health::{ProbeHealth, TARGET_LAG_MS_MAX};
use std::time::Duration;

/// The replication lag above which a region gets no share of reads.
const READ_SHARE_LAG_MS_MAX: u64 = 2_000;

impl RegionSelector {
    /// A ready node of `region` has reported `health` in response to a probe that was sent at `sent`.
    pub fn reported(&mut self, region: usize, sent: Duration, health: ProbeHealth) {
        let responds = |name: &str| self.position(name).is_some_and(|at| self.responds(at, sent));
        let is_behind = health.lag_ms.is_empty()
            || health.lag_ms.iter().any(|(name, ms)| *ms >= TARGET_LAG_MS_MAX && responds(name));
        if let Some(region) = self.regions.get_mut(region)
            && region.report.as_ref().is_none_or(|(known, _)| *known <= sent)
        {
            region.is_catching_up &= is_behind;
            region.report = Some((sent, health));
        }
    }

    /// The latest report of a region with its time, unless it is too old to act on.
    fn report(&self, at: usize, now: Duration) -> Option<&(Duration, ProbeHealth)> {
        let report = self.regions.get(at)?.report.as_ref();
        report.filter(|(sent, _)| now < *sent + self.policy.leave_after)
    }

    /// Whether a region may serve a share of reads: it is usable, and has caught up with every region that takes traffic.
    pub fn can_share_reads(&self, at: usize, now: Duration) -> bool {
        let Some((_, health)) = self.report(at, now) else { return false };
        let lag_ms = |origin: usize| health.lag_ms.get(&self.regions[origin].name);
        let mut origins =
            (0..self.regions.len()).filter(|it| *it != at && self.refuses(*it).is_none());
        self.is_usable(at, now)
            && !self.is_behind(at)
            && origins.all(|origin| lag_ms(origin).is_some_and(|ms| *ms <= READ_SHARE_LAG_MS_MAX))
    }

    pub(super) fn is_degraded(&self, at: usize, now: Duration) -> bool {
        self.report(at, now).is_some_and(|(_, health)| health.degraded_ms.is_some())
    }

    /// The region that replaces the current one because that is degraded. Abandoned regions come last.
    pub(super) fn degraded_target(&self, now: Duration) -> Option<usize> {
        let degraded_ms = self.report(self.current, now)?.1.degraded_ms?;
        let mut abandoned = self.regions.iter().filter_map(|region| region.abandoned.as_ref());
        if !self.policy.leave_degraded || abandoned.any(Abandoned::is_degraded) {
            return None;
        }
        let name = &self.regions[self.current].name;
        let recovered = (0..self.regions.len()).filter(|at| self.can_take_back(*at, now));
        self.usable(now).chain(recovered).filter(|at| !self.is_behind(*at)).find(|at| {
            self.report(*at, now).is_some_and(|(_, health)| health.can_replace(name, degraded_ms))
        })
    }

    /// The region to which this router follows its group.
    pub(super) fn followed_target(&self, now: Duration) -> Option<usize> {
        self.unproven_target(now).or_else(|| self.usable(now).next())
    }

    /// A router that has just started does not wait until another region is proven, because it would write to the wrong
    /// region meanwhile.
    pub(super) fn unproven_target(&self, now: Duration) -> Option<usize> {
        let is_starting = now < self.policy.leave_after * 2 || !self.has_served;
        self.order().find(|at| is_starting && self.is_open(*at) && self.responds(*at, now))
    }

    /// The first abandoned region before position `before` that can take over from the current one.
    pub(super) fn last_resort(&self, before: usize, now: Duration) -> Option<usize> {
        let able =
            (0..before).filter(|at| self.can_take_back(*at, now) && self.has_caught_up(*at, now));
        able.min_by_key(|at| self.staleness(*at))
    }

    /// Whether another region is abandoned, but is in service and still has its data.
    fn can_take_back(&self, at: usize, now: Duration) -> bool {
        let region = &self.regions[at];
        // An earlier release saved a rebuilt region like any other, so only a first incarnation is safe.
        let left_as = region.abandoned.as_ref().map(|it| it.incarnation.unwrap_or(0));
        let has_its_data = region.record.as_ref().is_some_and(|r| left_as == Some(r.incarnation));
        at != self.current && has_its_data && !region.is_rebuilt && self.is_in_service(at, now)
    }

    /// Whether a region's lag was within the limit when the current region last responded. If the cluster has taken
    /// the current region out of service, nothing is gained by waiting for it, and any known lag suffices.
    fn has_caught_up(&self, at: usize, now: Duration) -> bool {
        let current = &self.regions[self.current];
        let Some((sent, health)) = self.report(at, now) else { return false };
        let Some(lag_ms) = health.lag_ms.get(&current.name) else { return false };
        let silence = sent.saturating_sub(current.last_ok.unwrap_or_default());
        let lag = Duration::from_millis(*lag_ms).saturating_sub(silence);
        lag < Duration::from_millis(TARGET_LAG_MS_MAX) || self.refuses(self.current).is_some()
    }
}
