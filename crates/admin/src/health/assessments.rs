//! Summarizes the assessments of the tables, and adds them to the findings.
//!
//! Tested by `judge/tests.rs`.

use super::report::{NextStep, Report, Runbook, format_table_names};
use crate::types::{ClusterStatus, TableAssessment, TableCondition};
use std::collections::{BTreeMap, BTreeSet};

/// Tables with the same condition, which have their copies and are served in the same regions.
pub struct TableGroup<'a> {
    /// The assessment of the group's first table.
    pub first: &'a TableAssessment,
    pub tables: BTreeSet<&'a str>,
}

/// The groups, the worst first. Their number does not grow with the number of tables.
pub fn groups(assessments: &[TableAssessment]) -> Vec<TableGroup<'_>> {
    let mut groups = BTreeMap::new();
    for first in assessments {
        let key = (first.condition.urgency_rank(), regions(first), &first.served_in);
        let group = groups.entry(key).or_insert(TableGroup { first, tables: BTreeSet::new() });
        group.tables.insert(first.table.as_str());
    }
    groups.into_values().collect()
}

/// The regions that have a copy of the table.
pub fn regions(assessment: &TableAssessment) -> Vec<&str> {
    assessment.copies.iter().map(|copy| copy.region.as_str()).collect()
}

/// A table's condition is an effect of other findings, so it is a finding of its own only if there is no problem.
pub(super) fn find(
    status: &ClusterStatus,
    assessments: &[TableAssessment],
    error: Option<&str>,
    report: &mut Report,
) {
    let reported: BTreeSet<&str> =
        status.unavailable_tables.iter().map(|row| row.table.as_str()).collect();
    let mut down = BTreeSet::new();
    let mut served: BTreeMap<&[String], BTreeSet<&str>> = BTreeMap::new();
    for assessment in assessments.iter().filter(|it| !reported.contains(it.table.as_str())) {
        if assessment.condition == TableCondition::Down {
            down.insert(assessment.table.as_str());
        } else if !assessment.served_in.is_empty() {
            served.entry(assessment.served_in.as_slice()).or_default().insert(&assessment.table);
        }
    }
    let down =
        (!down.is_empty()).then(|| format!("no region serves {}", format_table_names(&down)));
    if let Some(outage) = report.problems.iter_mut().find(|it| it.silent_region().is_some()) {
        outage.details.extend(down);
        for (regions, tables) in served {
            let verb = if regions.len() == 1 { "serves" } else { "serve" };
            let tables = format_table_names(&tables);
            outage.details.push(format!("{} {verb} {tables}", regions.join(" and ")));
        }
        return;
    }
    if !report.problems.is_empty() {
        return;
    }
    if let Some(what) = down {
        report.concern(Runbook::LostRegion, what, NextStep::admin("for the reason, see", "tables"));
    }
    if let Some(error) = error {
        let what = format!("the tables were not assessed ({error})");
        let next = NextStep::admin("remove the cause, and check", "tables");
        report.concern(Runbook::LostRegion, what, next);
    }
}

/// Reports the tables whose condition is unknown, unless another finding already fails the strict check.
pub(super) fn find_unknown(assessments: &[TableAssessment], report: &mut Report) {
    let unknown =
        Vec::from_iter(assessments.iter().filter(|it| it.condition == TableCondition::Unknown));
    let Some(first) = unknown.first() else { return };
    if !report.passes_strictly() {
        return;
    }
    let tables = format_table_names(&unknown.iter().map(|it| it.table.as_str()).collect());
    let reason = first.risk.as_deref().unwrap_or("evidence is missing");
    let what = format!("the condition of {tables} is unknown ({reason})");
    let next = NextStep::admin("remove the cause, and check", "tables");
    report.concern(Runbook::LostRegion, what, next);
}
