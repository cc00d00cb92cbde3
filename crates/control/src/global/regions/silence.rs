//! The `auto` policy, which fails a region when the other regions agree that it is silent.
//!
//! Each region reports the regions that it cannot reach, and the state keeps the last report of each. The global
//! group's leader calls [`GlobalState::regions_to_fail`] and proposes the loss with the returned epoch,
//! so that a decision based on stale reports is rejected.
//!
//! # Invariants
//!
//! - How long a region was silent is measured on one clock, the reporter's.
//! - A region never votes on itself, and a lost region has no vote.
//!
//! Tested by `global/tests.rs`.

use crate::global::{GlobalState, failover};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// One region's report about another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Silence {
    /// When the reporter last heard from the silent region, by the reporter's clock.
    pub since_ms: u64,
    /// The time of the report, by the same clock.
    pub at_ms: u64,
}

/// The thresholds at which a silent region is marked Lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AutoPolicy {
    /// How long each reporter must have heard nothing.
    pub silent_ms_min: u64,
    /// The maximum age of a report, including the clock skew between regions.
    pub report_age_ms_max: u64,
}

impl Default for AutoPolicy {
    fn default() -> Self {
        AutoPolicy { silent_ms_min: 3_000, report_age_ms_max: 3_000 }
    }
}

impl AutoPolicy {
    fn is_valid_report(&self, report: Silence, now_ms: u64) -> bool {
        report.at_ms.saturating_sub(report.since_ms) >= self.silent_ms_min
            && now_ms.saturating_sub(report.at_ms) <= self.report_age_ms_max
    }
}

impl GlobalState {
    /// The regions that a majority of the others reports silent, each with its epoch.
    pub fn silent_regions(&self, policy: &AutoPolicy, now_ms: u64) -> Vec<(String, u64)> {
        let regions = self.region_summaries();
        let silent = self.regions.iter().filter(|(name, _)| {
            let Some(reports) = self.silences.get(*name) else { return false };
            failover::is_failed_by_silence(&regions, name, |by| {
                reports.get(by).is_some_and(|report| policy.is_valid_report(*report, now_ms))
            })
        });
        silent.map(|(name, region)| (name.clone(), region.epoch)).collect()
    }

    /// The silent regions that can be marked Lost without reactivating another.
    pub fn regions_to_fail(&self, policy: &AutoPolicy, now_ms: u64) -> Vec<(String, u64)> {
        let mut regions = self.silent_regions(policy, now_ms);
        regions.retain(|(name, _)| !self.is_last_serving_region(name));
        regions
    }

    /// The latest time at which any reporter of the silence of `region` may have heard from that region.
    pub fn last_heard_ms(&self, region: &str) -> Option<u64> {
        self.silences.get(region)?.values().map(|report| report.since_ms).max()
    }

    /// The reports about each region, for operators.
    pub fn silences(&self) -> &BTreeMap<String, BTreeMap<String, Silence>> {
        &self.silences
    }
}
