//! A cluster as people want to see it: one state for each region, what is served where, what is down or at risk, and
//! the one next step. `meridian status` and the console display it.
//!
//! # Invariants
//!
//! - The summary is a pure function of the findings and the assessments, and adds no check of its own.
//! - The cluster is healthy only if there is no problem or concern, and every region and table was checked.
//! - A command that can split the cluster, or lose more than a failover does, is only ever the alternative to a step.
//!
//! Tested by `tests.rs`, and by the snapshots of `meridian status`.

mod headline;
mod regions;
mod step;
#[cfg(test)]
mod tests;

pub use headline::table_names;
pub use regions::{RegionCondition, RegionLine};
pub use step::Step;

use super::report::{Finding, Report};
use super::{assessments, outage};
use crate::types::{ClusterStatus, Region, TableAssessment, TableCondition};
use serde::Serialize;
use std::collections::BTreeSet;

/// What a tool knows about the cluster.
#[derive(Debug, Clone, Copy)]
pub struct SummaryInputs<'i> {
    /// The merged status of the regions that responded.
    pub status: &'i ClusterStatus,
    /// The result of [`super::judge`].
    pub report: &'i Report,
    /// `None` if the tables could not be assessed.
    pub assessments: Option<&'i [TableAssessment]>,
    /// The records of `/admin/regions`. Without them, witnesses and the times of changes are unknown.
    pub records: &'i [Region],
    /// The region to which each router that responded sends its traffic.
    pub traffic_to: &'i [String],
    /// Whether `admin node start` can start the nodes.
    pub is_playground: bool,
    /// Since the Unix epoch.
    pub now_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ClusterCondition {
    Healthy,
    /// Every table is served, but something is unprotected, unchecked, or out of service on purpose.
    NeedsAttention,
    /// There is a problem, although no region or table is known to be down.
    Unhealthy,
    /// A region or a table is down.
    Outage,
    Uninitialized,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ClusterSummary {
    pub cluster_id: Option<String>,
    pub condition: ClusterCondition,
    /// A few sentences that say what is down and since when, and what is served where.
    pub headline: String,
    /// The oldest first.
    pub regions: Vec<RegionLine>,
    /// The worst first. The number of lines does not grow with the number of tables.
    pub tables: Vec<TableLine>,
    /// The problems and concerns that the headline does not state, the most urgent first.
    pub findings: Vec<String>,
    /// The number of findings that fail no check.
    pub warnings: usize,
    /// `None` if there is nothing to do.
    pub next: Option<Step>,
}

/// Tables with the same condition, which have their copies and are served in the same regions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct TableLine {
    pub tables: Vec<String>,
    pub condition: TableCondition,
    pub served_in: Vec<String>,
    pub copies_in: Vec<String>,
}

pub fn summarize(inputs: &SummaryInputs<'_>) -> ClusterSummary {
    let is_initialized = inputs.status.cluster_id.is_some() || inputs.status.ready.is_none();
    let regions = if is_initialized { regions::lines(inputs) } else { Vec::new() };
    let tables = table_lines(inputs.assessments.unwrap_or_default());
    let condition = if is_initialized {
        condition(inputs, &regions, &tables)
    } else {
        ClusterCondition::Uninitialized
    };
    ClusterSummary {
        cluster_id: inputs.status.cluster_id.clone(),
        condition,
        headline: headline::of(inputs, condition, &regions, &tables),
        findings: if is_initialized { findings(inputs, &regions) } else { Vec::new() },
        warnings: inputs.report.warnings.len(),
        next: step::next(inputs, condition, &regions),
        regions,
        tables,
    }
}

fn table_lines(assessments: &[TableAssessment]) -> Vec<TableLine> {
    let groups = assessments::groups(assessments).into_iter();
    let lines = groups.map(|group| TableLine {
        tables: group.tables.into_iter().map(str::to_owned).collect(),
        condition: group.first.condition.clone(),
        served_in: group.first.served_in.clone(),
        copies_in: assessments::regions(group.first).into_iter().map(str::to_owned).collect(),
    });
    lines.collect()
}

fn condition(
    inputs: &SummaryInputs<'_>,
    regions: &[RegionLine],
    tables: &[TableLine],
) -> ClusterCondition {
    let report = inputs.report;
    if regions.is_empty()
        || regions.iter().any(|it| it.condition == RegionCondition::Down)
        || tables.iter().any(|it| it.condition == TableCondition::Down)
    {
        return ClusterCondition::Outage;
    }
    let is_planned = |problem: &Finding| {
        let mut evacuated = regions.iter().filter(|it| it.condition.is_evacuation());
        evacuated.any(|region| problem.region_out_of_service() == Some(region.name.as_str()))
    };
    if !report.problems.iter().all(is_planned) {
        return ClusterCondition::Unhealthy;
    }
    let is_healthy = report.passes_strictly()
        && inputs.assessments.is_some()
        && regions.iter().all(|it| it.condition.is_normal())
        && tables.iter().all(|it| it.condition == TableCondition::Protected);
    if is_healthy { ClusterCondition::Healthy } else { ClusterCondition::NeedsAttention }
}

fn findings(inputs: &SummaryInputs<'_>, regions: &[RegionLine]) -> Vec<String> {
    let is_down = |name: &str| {
        regions.iter().any(|it| it.name == name && it.condition == RegionCondition::Down)
    };
    let tables = inputs.assessments.unwrap_or_default().iter();
    let unreadable = tables.filter(|table| assessments::regions(table).into_iter().all(is_down));
    let unreadable = BTreeSet::from_iter(unreadable.map(|table| table.table.as_str()));
    let mut findings = Vec::new();
    for finding in inputs.report.problems.iter().chain(&inputs.report.concerns) {
        if let Some(region) = finding.silent_region().filter(|region| is_down(region)) {
            let down =
                Vec::from_iter(regions.iter().map(|it| it.name.as_str()).filter(|it| is_down(it)));
            findings.extend(outage::describe_tables(inputs.status, &down, region, &unreadable));
        } else if finding.region_out_of_service().is_none() {
            findings.push(finding.what.clone());
        } else {
            // The headline names the region, but not why a router has left it.
            findings.extend(finding.details.iter().cloned());
        }
    }
    findings
}
