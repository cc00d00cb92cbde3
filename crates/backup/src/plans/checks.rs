//! Checks plans against the tables of this region and the configuration of this node.
//!
//! Tested by `cluster_tests/backup/plans.rs`.

use crate::plans::state::Plans;
use meridian_admin::types::{PlanCheck, PlanGap, PlanGapKind};
use meridian_control::backup_plan::{CoverageProblem, Plan, Planning};

/// The classes of S3 and Azure whose objects must be retrieved before they can be read.
const COLD_CLASSES: [&str; 3] = ["GLACIER", "DEEP_ARCHIVE", "Archive"];

pub fn list(plans: &Plans) -> Vec<PlanCheck> {
    let node = &plans.archive.node;
    let global = node.control.global_state();
    let region = node.control.region_state();
    if global.backup_plans().is_empty() {
        return Vec::new();
    }
    let planning = Planning::new(&global, &region, node.options.clock.now_ms());
    global.backup_plans().iter().map(|(name, plan)| check(plans, &planning, name, plan)).collect()
}

pub(super) fn check(plans: &Plans, planning: &Planning<'_>, name: &str, plan: &Plan) -> PlanCheck {
    let gaps = planning.coverage_problems(plan).into_iter();
    let mut gaps = Vec::from_iter(gaps.map(|(gap, subject)| PlanGap { kind: kind(gap), subject }));
    if planning.selected_tables(plan).next().is_some() {
        gaps.extend(store_gap(plans, plan));
    }
    PlanCheck {
        plan: name.to_owned(),
        region: plans.archive.node.options.region.clone(),
        node: plans.archive.node.id().0,
        gaps,
    }
}

fn kind(gap: CoverageProblem) -> PlanGapKind {
    match gap {
        CoverageProblem::UnmatchedTable => PlanGapKind::UnmatchedTable,
        CoverageProblem::UnmatchedTags => PlanGapKind::UnmatchedTags,
        CoverageProblem::UnmatchedExclusion => PlanGapKind::UnmatchedExclusion,
        CoverageProblem::EmptyRegion => PlanGapKind::EmptyRegion,
        CoverageProblem::UnusedRegion => PlanGapKind::UnusedRegion,
        CoverageProblem::MissingReplica => PlanGapKind::MissingReplica,
        CoverageProblem::UntaggedTable => PlanGapKind::UntaggedTable,
        CoverageProblem::DeselectedTable => PlanGapKind::DeselectedTable,
    }
}

fn store_gap(plans: &Plans, plan: &Plan) -> Option<PlanGap> {
    if !plans.archive.is_configured() {
        return Some(PlanGap { kind: PlanGapKind::MissingArchive, subject: String::new() });
    }
    let vault = plan.settings.vault.as_deref()?;
    if !plans.archive.vault_names().any(|name| name == vault) {
        return Some(PlanGap { kind: PlanGapKind::MissingVault, subject: vault.to_owned() });
    }
    let class = plans.archive.storage_class_of(vault)?;
    // Google Cloud Storage serves its class `ARCHIVE` immediately, so the comparison is case-sensitive.
    (plan.settings.restore_test.is_some() && COLD_CLASSES.contains(&class.as_str()))
        .then_some(PlanGap { kind: PlanGapKind::ColdVault, subject: class })
}
