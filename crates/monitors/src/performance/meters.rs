//! Exports the verdicts as metrics, and logs their changes.

use meridian_control::health::{Condition, NodeReport, RegionHealth, Verdict};
use metrics::gauge;

const RUNBOOK: &str = "docs/operations/degraded.md";

#[derive(Clone, Copy, PartialEq, Eq, Default)]
struct GaugeValues {
    verdict: Verdict,
    is_evicted: bool,
    is_busy: bool,
    condition: Condition,
    partitions_impaired: u64,
    is_withdrawn: bool,
}

#[derive(Default)]
pub(super) struct Meters(Option<GaugeValues>);

impl Meters {
    pub(super) fn update(&mut self, report: &NodeReport, region: &RegionHealth) {
        let NodeReport { verdict, is_evicted, is_busy, sync_ms, .. } = *report;
        let RegionHealth { condition, partitions_impaired, is_withdrawn, .. } = *region;
        let now = GaugeValues {
            verdict,
            is_evicted,
            is_busy,
            condition,
            partitions_impaired,
            is_withdrawn,
        };
        let before = self.0.replace(now);
        if before == Some(now) {
            return;
        }
        now.export();
        let before = before.unwrap_or_default();
        if verdict.is_healthy() && !before.verdict.is_healthy() {
            tracing::info!("this node performs normally again");
        } else if (verdict, is_evicted) != (before.verdict, before.is_evicted) {
            tracing::warn!(
                verdict = verdict.name(),
                sync_ms,
                is_evicted,
                "this node is slow: see {RUNBOOK}"
            );
        }
        match (
            before.condition == Condition::Degraded,
            condition == Condition::Degraded,
            region.cause,
        ) {
            (false, true, Some(cause)) => tracing::warn!(
                event = "region_degraded",
                "this region is degraded by {cause}: see {RUNBOOK}"
            ),
            (true, false, _) => tracing::info!("this region is no longer degraded"),
            _ => {}
        }
        if is_withdrawn != before.is_withdrawn {
            tracing::info!(is_withdrawn, "the response of /health/region has changed");
        }
    }
}

impl GaugeValues {
    fn export(self) {
        let flag = |is_set: bool| f64::from(u8::from(is_set));
        for verdict in Verdict::ALL.into_iter().filter(|it| !it.is_healthy()) {
            gauge!("meridian_node_verdict", "verdict" => verdict.name())
                .set(flag(verdict == self.verdict));
        }
        for condition in Condition::ALL.into_iter().filter(|it| *it != Condition::Healthy) {
            gauge!("meridian_region_condition", "condition" => condition.name())
                .set(flag(condition == self.condition));
        }
        gauge!("meridian_node_evicted").set(flag(self.is_evicted));
        gauge!("meridian_node_busy").set(flag(self.is_busy));
        gauge!("meridian_region_partitions_impaired").set(self.partitions_impaired as f64);
        gauge!("meridian_region_withdrawn").set(flag(self.is_withdrawn));
    }
}
