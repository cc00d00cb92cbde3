//! Combines the reports of a region's nodes with its catalog, its replication lag and the routers' notices.

use super::millis;
use meridian_control::global::GlobalState;
use meridian_control::health::{
    DEGRADED_AFTER_MS, Layout, Members, NodeReport, RegionHealth, Withdrawal,
};
use meridian_control::region::RegionState;
use meridian_control::table::ReplicaStatus;
use meridian_replica::context::NodeContext;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The least time between two summaries, whose cost grows with the number of tables.
const SUMMARY_INTERVAL: Duration = Duration::from_secs(1);

/// The parts of the control groups' states that the assessment needs.
struct Summary {
    at: rt::Instant,
    state: Arc<RegionState>,
    global: Arc<GlobalState>,
    layout: Layout,
    /// The other regions that have an active replica of one of this region's global tables.
    origins: BTreeSet<String>,
    is_backfilling: bool,
}

impl Summary {
    fn of(node: &NodeContext) -> Summary {
        let state = node.control.region_state();
        let global = node.control.global_state();
        let mut origins = BTreeSet::new();
        let mut is_backfilling = false;
        for (_, table, own) in global.tables_of(&node.options.region) {
            is_backfilling |= own.status == ReplicaStatus::Creating;
            let active = table.replicas.iter().filter(|(_, it)| it.status == ReplicaStatus::Active);
            origins.extend(
                active.map(|(name, _)| name).filter(|_| own.status == ReplicaStatus::Active),
            );
        }
        let layout = Layout::of(&state);
        let origins = origins.into_iter().cloned().collect();
        Summary { at: rt::now(), state, global, layout, origins, is_backfilling }
    }

    fn is_outdated(&self, node: &NodeContext) -> bool {
        self.at.elapsed() >= SUMMARY_INTERVAL
            && !(Arc::ptr_eq(&self.state, &node.control.region_state())
                && Arc::ptr_eq(&self.global, &node.control.global_state()))
    }

    /// See [`RegionHealth::lag_ms`]. A backfill makes every lag unknown.
    fn lag_ms(&self, own: &str, members: &Members) -> BTreeMap<String, u64> {
        let lag_ms = |origin: &String| {
            let measured = members.reports.values().filter_map(|it| it.lag_ms.get(origin).copied());
            if self.origins.contains(origin) { measured.max() } else { Some(0) }
        };
        let others = self.global.regions().keys().filter(|it| *it != own && !self.is_backfilling);
        others.filter_map(|origin| Some((origin.clone(), lag_ms(origin)?))).collect()
    }
}

pub(super) struct RegionMonitor {
    began: rt::Instant,
    summary: Option<Summary>,
    degraded_at: Option<rt::Instant>,
    withdrawal: Withdrawal,
}

impl RegionMonitor {
    pub(super) fn new() -> RegionMonitor {
        RegionMonitor {
            began: rt::now(),
            summary: None,
            degraded_at: None,
            withdrawal: Withdrawal::default(),
        }
    }

    /// Completes this node's report, adds it to `members`, and returns it with the health of the region.
    pub(super) fn assess(
        &mut self,
        node: &NodeContext,
        mut report: NodeReport,
        members: &mut Members,
    ) -> (NodeReport, RegionHealth) {
        self.summary.take_if(|summary| summary.is_outdated(node));
        let summary = self.summary.get_or_insert_with(|| Summary::of(node));
        let lags = node.performance.lag_ms().into_iter();
        report.lag_ms = lags.map(|(origin, ms)| (node.region_name(origin), ms)).collect();
        members.reports.insert(node.id(), report.clone());
        let assessment = summary.layout.assess(members);
        report.degradation = assessment.degradation;
        members.reports.insert(node.id(), report.clone());

        let mut region = assessment.conclude(members);
        region.region.clone_from(&node.options.region);
        region.lag_ms = summary.lag_ms(&region.region, members);
        self.degraded_at = region.degraded_ms.map(|_| rt::now()).or(self.degraded_at);
        region.is_target &= !summary.is_backfilling
            && self.degraded_at.is_none_or(|at| millis(at.elapsed()) >= DEGRADED_AFTER_MS);
        region.is_withdrawn = self.is_withdrawn(node, &region);
        (report, region)
    }

    fn is_withdrawn(&mut self, node: &NodeContext, own: &RegionHealth) -> bool {
        let global = node.control.global_state();
        let mut others = node.performance.other_regions();
        others.retain(|other| {
            global
                .regions()
                .get(&other.region)
                .is_some_and(|record| record.status.is_active() && !record.is_witness)
                && !node.notices.has_notice_in_force(&other.region)
        });
        let has_notice = node.notices.has_notice_in_force(&own.region);
        self.withdrawal.update(millis(self.began.elapsed()), own, has_notice, &others)
    }
}
