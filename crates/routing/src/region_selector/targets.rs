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

/// A region that could take the traffic of a degraded region.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Candidate {
    pub region: usize,
    /// The region is catching up.
    pub is_behind: bool,
    /// The region's nodes report that they are healthy enough to take over.
    pub is_fit: bool,
}

/// The region that takes the traffic of a degraded one. The candidates are in order of preference.
pub fn replacement_for_degraded(mut candidates: impl Iterator<Item = Candidate>) -> Option<usize> {
    candidates.find(|it| it.is_fit && !it.is_behind).map(|it| it.region)
}

impl RegionSelector {
    /// Records the `health` that a ready node of `region` returned to a probe that was sent at `sent`.
    pub fn record_health(&mut self, region: usize, sent: Duration, health: ProbeHealth) {
        let responds =
            |name: &str| self.position(name).is_some_and(|index| self.responds(index, sent));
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
    fn report(&self, index: usize, now: Duration) -> Option<&(Duration, ProbeHealth)> {
        let report = self.regions.get(index)?.report.as_ref();
        report.filter(|(sent, _)| now < *sent + self.policy.leave_after)
    }

    /// Whether a region may serve a share of reads: it is usable, and has caught up with every region that takes traffic.
    pub fn can_share_reads(&self, index: usize, now: Duration) -> bool {
        let Some((_, health)) = self.report(index, now) else { return false };
        let lag_ms = |origin: usize| health.lag_ms.get(&self.regions[origin].name);
        let mut origins = (0..self.regions.len())
            .filter(|it| *it != index && self.out_of_service_status(*it).is_none());
        self.is_usable(index, now)
            && !self.is_behind(index)
            && origins.all(|origin| lag_ms(origin).is_some_and(|ms| *ms <= READ_SHARE_LAG_MS_MAX))
    }

    pub(super) fn is_degraded(&self, index: usize, now: Duration) -> bool {
        self.report(index, now).is_some_and(|(_, health)| health.degraded_ms.is_some())
    }

    /// The region that takes the traffic because the current one is degraded. Abandoned regions are considered last.
    pub(super) fn degraded_target(&self, now: Duration) -> Option<usize> {
        let degraded_ms = self.report(self.current, now)?.1.degraded_ms?;
        let mut abandoned = self.regions.iter().filter_map(|region| region.abandoned.as_ref());
        if !self.policy.leave_degraded || abandoned.any(Abandoned::is_degraded) {
            return None;
        }
        let name = &self.regions[self.current].name;
        let recovered = (0..self.regions.len()).filter(|index| self.can_readmit(*index, now));
        replacement_for_degraded(self.usable_alternatives(now).chain(recovered).map(|region| {
            let report = self.report(region, now);
            let is_fit = report.is_some_and(|(_, health)| health.can_replace(name, degraded_ms));
            Candidate { region, is_behind: self.is_behind(region), is_fit }
        }))
    }

    /// The region to which this router follows its group.
    pub(super) fn followed_target(&self, now: Duration) -> Option<usize> {
        self.startup_target(now).or_else(|| self.usable_alternatives(now).next())
    }

    /// The target for a router that has just started. Such a router does not wait until a region has responded for
    /// `leave_after`, because it would write to the wrong region meanwhile.
    pub(super) fn startup_target(&self, now: Duration) -> Option<usize> {
        let is_starting = now < self.policy.leave_after * 2 || !self.has_served;
        self.order()
            .find(|index| is_starting && self.accepts_traffic(*index) && self.responds(*index, now))
    }

    /// The first abandoned region with an index below `before` that can take over from the current one.
    pub(super) fn last_resort(&self, before: usize, now: Duration) -> Option<usize> {
        let able = (0..before)
            .filter(|index| self.can_readmit(*index, now) && self.has_caught_up(*index, now));
        able.min_by_key(|index| self.staleness(*index))
    }

    /// Whether another region is abandoned, but is in service and still has its data.
    fn can_readmit(&self, index: usize, now: Duration) -> bool {
        let region = &self.regions[index];
        // An entry without an incarnation may be that of a rebuilt region, so only a first incarnation is safe.
        let abandoned_incarnation = region.abandoned.as_ref().map(|it| it.incarnation.unwrap_or(0));
        let has_its_data =
            region.record.as_ref().is_some_and(|r| abandoned_incarnation == Some(r.incarnation));
        index != self.current
            && has_its_data
            && !region.is_rebuilt
            && self.is_in_service(index, now)
    }

    /// Whether a region's lag was within the limit when the current region last responded. If the cluster has taken
    /// the current region out of service, nothing is gained by waiting for it, and any known lag suffices.
    fn has_caught_up(&self, index: usize, now: Duration) -> bool {
        let current = &self.regions[self.current];
        let Some((sent, health)) = self.report(index, now) else { return false };
        let Some(lag_ms) = health.lag_ms.get(&current.name) else { return false };
        let silence = sent.saturating_sub(current.last_response.unwrap_or_default());
        let lag = Duration::from_millis(*lag_ms).saturating_sub(silence);
        lag < Duration::from_millis(TARGET_LAG_MS_MAX)
            || self.out_of_service_status(self.current).is_some()
    }
}
