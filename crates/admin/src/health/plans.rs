//! The parts of backup plans that select nothing or cannot run.
//!
//! # Invariants
//!
//! - A selector is reported only if every region that checked the plan reports it, and is a concern only if every
//!   region checked the plan.
//!
//! Tested below.

use super::report::{Finding, Report, Runbook, format_table_names};
use crate::types::{ClusterStatus, PlanCheck, PlanGap, PlanGapKind};
use std::collections::{BTreeMap, BTreeSet};

pub fn find(status: &ClusterStatus, report: &mut Report) {
    let regions = status.regions.iter().map(|region| region.name.as_str());
    let regions = Vec::from_iter(regions.filter(|name| !status.members(name).is_empty()));
    find_in(&status.backup_plans, &regions, report);
}

/// `regions` are those that can have tables.
pub fn find_in(checks: &[PlanCheck], regions: &[&str], report: &mut Report) {
    let mut by_plan: BTreeMap<&str, Vec<&PlanCheck>> = BTreeMap::new();
    for check in checks {
        by_plan.entry(&check.plan).or_default().push(check);
    }
    for checks in by_plan.values() {
        check_cluster(checks, regions, report);
        checks.iter().for_each(|check| check_region(check, report));
    }
}

#[derive(Clone, Copy)]
enum Severity {
    Concern,
    Warning,
}

fn add(report: &mut Report, severity: Severity, what: String, advice: &str) {
    let findings = match severity {
        Severity::Concern => &mut report.concerns,
        Severity::Warning => &mut report.warnings,
    };
    findings.push(Finding::new(Runbook::BackupPlans, what, advice));
}

fn check_cluster(checks: &[&PlanCheck], regions: &[&str], report: &mut Report) {
    let [first, others @ ..] = checks else { return };
    let mut unchecked = regions.to_vec();
    unchecked.retain(|region| checks.iter().all(|check| check.region != *region));
    let caveat = match unchecked.is_empty() {
        true => String::new(),
        false => format!(" (not checked in {})", unchecked.join(", ")),
    };
    let unmatched_severity =
        if unchecked.is_empty() { Severity::Concern } else { Severity::Warning };
    let is_everywhere = |gap: &&PlanGap| others.iter().all(|check| check.gaps.contains(gap));
    for PlanGap { kind, subject } in first.gaps.iter().filter(is_everywhere) {
        let (severity, what, advice) = match kind {
            PlanGapKind::UnmatchedTable => (
                unmatched_severity,
                format!("`{subject}` in `tables` selects no table{caveat}"),
                "create the table, or correct `tables` or `exclude` and apply the plan again",
            ),
            PlanGapKind::UnmatchedTags => (
                unmatched_severity,
                format!("`tags` ({subject}) selects no table{caveat}"),
                "tag a table, or correct `tags` or `exclude` and apply the plan again",
            ),
            PlanGapKind::UnmatchedExclusion => (
                Severity::Warning,
                format!("`{subject}` in `exclude` matches no table{caveat}"),
                "check its spelling",
            ),
            PlanGapKind::UnusedRegion => (
                Severity::Warning,
                format!("`region` has no effect, because {subject} has no selected table{caveat}"),
                "add a replica there, or change `region`",
            ),
            PlanGapKind::EmptyRegion => (
                Severity::Concern,
                format!("its region {subject} has no nodes"),
                "rebuild the region, or change `region` and apply the plan again",
            ),
            _ => continue,
        };
        add(report, severity, format!("backup plan {}: {what}", first.plan), advice);
    }
}

fn check_region(PlanCheck { plan, region, node, gaps }: &PlanCheck, report: &mut Report) {
    let mut by_kind: BTreeMap<&str, (&PlanGap, BTreeSet<&str>)> = BTreeMap::new();
    for gap in gaps {
        by_kind.entry(gap.kind.as_str()).or_insert((gap, BTreeSet::new())).1.insert(&gap.subject);
    }
    for (PlanGap { kind, subject }, subjects) in by_kind.into_values() {
        let tables = format_table_names(&subjects);
        let (severity, what, advice) = match kind {
            PlanGapKind::UntaggedTable => (
                Severity::Concern,
                format!(
                    "backups have stopped for {tables} in {region}, which `tags` does not select"
                ),
                "add the tags, or add the name to `exclude`",
            ),
            PlanGapKind::DeselectedTable => (
                Severity::Warning,
                format!(
                    "the backups of {tables} in {region}, which it no longer selects, do not expire"
                ),
                "delete the backups, or add the name to `exclude` to keep them",
            ),
            PlanGapKind::MissingReplica => (
                Severity::Warning,
                format!("its `region` has no replica of {tables}, so {region} takes the backups"),
                "add a replica, or change `region`",
            ),
            PlanGapKind::MissingArchive => (
                Severity::Concern,
                format!("node {node} of {region} has no archive"),
                "enable the archive on every node of that region",
            ),
            PlanGapKind::MissingVault => (
                Severity::Concern,
                format!("node {node} of {region} has no vault {subject}"),
                "add the vault to the configuration of every node",
            ),
            // Some stores serve every storage class immediately. A restore test that does fail is reported separately.
            PlanGapKind::ColdVault => (
                Severity::Warning,
                format!(
                    "restore tests in {region} may be unable to read the storage class {subject}"
                ),
                "give the vault a class with immediate access, or remove `restore_test`",
            ),
            PlanGapKind::Other(value) => (
                Severity::Concern,
                format!("{region} reports a finding that this release does not know (`{value}`)"),
                "use the release that the nodes run",
            ),
            _ => continue,
        };
        add(report, severity, format!("backup plan {plan}: {what}"), advice);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use PlanGapKind::{DeselectedTable, MissingVault, UnmatchedTable};

    fn check(region: &str, gaps: &[(PlanGapKind, &str)]) -> PlanCheck {
        let gaps = gaps.iter().cloned().map(|(kind, it)| PlanGap { kind, subject: it.into() });
        PlanCheck { plan: "p".into(), region: region.into(), node: 4, gaps: gaps.collect() }
    }

    /// The concerns and the warnings.
    fn found(checks: &[PlanCheck]) -> [Vec<String>; 2] {
        let mut report = Report::default();
        find_in(checks, &["us", "eu"], &mut report);
        assert!(report.problems.is_empty());
        [report.concerns, report.warnings].map(|all| all.into_iter().map(|it| it.what).collect())
    }

    #[test]
    fn an_entry_is_a_concern_only_if_no_region_has_its_table() {
        let us = check("us", &[(UnmatchedTable, "in-eu"), (UnmatchedTable, "typo")]);
        let eu = check("eu", &[(UnmatchedTable, "in-us"), (UnmatchedTable, "typo")]);
        let [concerns, warnings] = found(&[us.clone(), eu]);
        assert_eq!(concerns, ["backup plan p: `typo` in `tables` selects no table"]);
        assert!(warnings.is_empty());

        let [concerns, warnings] = found(&[us]);
        assert!(concerns.is_empty() && warnings.len() == 2);
        assert!(warnings[0].ends_with("`in-eu` in `tables` selects no table (not checked in eu)"));
    }

    #[test]
    fn one_region_suffices_for_its_own_gaps() {
        let eu =
            check("eu", &[(DeselectedTable, "a"), (DeselectedTable, "b"), (MissingVault, "v")]);
        let [concerns, warnings] = found(&[check("us", &[]), eu]);
        assert_eq!(concerns, ["backup plan p: node 4 of eu has no vault v"]);
        assert!(warnings.len() == 1 && warnings[0].contains("tables a, b in eu"), "{warnings:?}");
    }
}
