//! The `auto` policy, which fails a region when the other regions agree that it is silent.
//!
//! Regions report what they see; the state keeps the last report of each. The global group's leader
//! calls [`GlobalState::regions_to_fail`] and proposes the loss with the epoch given there,
//! so that a decision based on stale reports is rejected.
//!
//! # Invariants
//!
//! - How long a region was silent is measured on one clock, the reporter's.
//! - A region never votes on itself, and a lost region has no vote.
//!
//! Tested by `global/tests.rs`.

use super::{GlobalState, RegionRecord, RegionStatus};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// One region's report about another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Silence {
    /// When the reporter last heard it, by the reporter's clock.
    pub since_ms: u64,
    /// When the reporter said so, by the same clock.
    pub at_ms: u64,
}

/// When silence makes a region Lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AutoPolicy {
    /// How long each reporter must have heard nothing.
    pub silent_ms_min: u64,
    /// How old a report may be, clocks of different regions included.
    pub report_age_ms_max: u64,
}

impl Default for AutoPolicy {
    fn default() -> Self {
        AutoPolicy { silent_ms_min: 3_000, report_age_ms_max: 3_000 }
    }
}

impl AutoPolicy {
    fn counts(&self, report: Silence, now_ms: u64) -> bool {
        report.at_ms.saturating_sub(report.since_ms) >= self.silent_ms_min
            && now_ms.saturating_sub(report.at_ms) <= self.report_age_ms_max
    }
}

impl GlobalState {
    /// The regions that a majority of the others reports silent, each with its epoch.
    pub fn silent_regions(&self, policy: &AutoPolicy, now_ms: u64) -> Vec<(String, u64)> {
        let silent = self.regions.iter().filter(|(name, region)| {
            let Some(reports) = self.silences.get(*name) else { return false };
            can_fall_silent(&region.status) && self.majority_reports(name, reports, policy, now_ms)
        });
        silent.map(|(name, region)| (name.clone(), region.epoch)).collect()
    }

    /// The silent regions that can be marked Lost without reactivating another.
    pub fn regions_to_fail(&self, policy: &AutoPolicy, now_ms: u64) -> Vec<(String, u64)> {
        let mut regions = self.silent_regions(policy, now_ms);
        regions.retain(|(name, _)| !self.is_last_serving(name));
        regions
    }

    /// The latest time at which a region that reports the silence of `region` may have heard it.
    pub fn last_heard_ms(&self, region: &str) -> Option<u64> {
        self.silences.get(region)?.values().map(|report| report.since_ms).max()
    }

    fn majority_reports(
        &self,
        about: &str,
        reports: &BTreeMap<String, Silence>,
        policy: &AutoPolicy,
        now_ms: u64,
    ) -> bool {
        let has_vote = |name: &str, region: &RegionRecord| {
            name != about && region.status != RegionStatus::Lost
        };
        let voters = self.regions.iter().filter(|(name, region)| has_vote(name, region));
        let (mut all, mut agreeing) = (0usize, 0usize);
        for (name, _) in voters {
            all += 1;
            let agrees = reports.get(name).is_some_and(|report| policy.counts(*report, now_ms));
            agreeing += usize::from(agrees);
        }
        agreeing * 2 > all
    }

    /// The reports about each region, for operators.
    pub fn silences(&self) -> &BTreeMap<String, BTreeMap<String, Silence>> {
        &self.silences
    }
}

/// An evacuated region takes no traffic, so that its silence hurts nobody: an operator decides.
fn can_fall_silent(status: &RegionStatus) -> bool {
    match status {
        RegionStatus::Active | RegionStatus::Draining { .. } | RegionStatus::Recovering => true,
        RegionStatus::Evacuated | RegionStatus::Lost => false,
    }
}
