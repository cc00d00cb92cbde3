//! Turns what a tool has observed into findings. `admin status` and the console differ only in how they observe.
//!
//! # Invariants
//!
//! - One cause gives one finding, with one next step.
//! - A source that did not respond fails every check that its response could have failed.
//!
//! Tested by `judge/tests.rs`.

#[cfg(test)]
mod tests;

use super::evidence::Evidence;
use super::nodes::{self, NodeCheck};
use super::report::{NextStep, Report, Runbook};
use super::routers::{self, RouterCheck};
use super::{assessments, degradation, outage, problems, processes, replicas, replication};
use crate::fault::ActiveFault;
use crate::types::{ClusterStatus, Lag, TableAssessment};

#[derive(Debug, Clone, Default)]
pub struct Observations<'o> {
    /// The merged status of the regions that responded.
    pub status: ClusterStatus,
    pub evidence: Evidence,
    /// The regions that were queried, and of which no node responded.
    pub silent_regions: Vec<String>,
    /// The regions that were deliberately not queried.
    pub skipped_regions: Vec<String>,
    /// The entries of `/admin/lag`.
    pub lags: Vec<Lag>,
    /// The regions that reported their status but not their lag.
    pub regions_without_lag: Vec<String>,
    pub nodes: Vec<NodeCheck>,
    pub routers: Vec<RouterCheck>,
    pub faults: Vec<ActiveFault>,
    pub assessments: &'o [TableAssessment],
    /// Why the tables could not be assessed.
    pub assessment_error: Option<String>,
}

/// `report` has the findings that only the caller can make.
pub fn judge(observed: &Observations<'_>, mut report: Report) -> Report {
    let Observations { status, evidence, .. } = observed;
    for fault in &observed.faults {
        problems::report_injected_fault(fault, &mut report);
    }
    if status.cluster_id.is_none()
        && let Some(reason) = &status.ready
    {
        report_uninitialized(observed, reason, &mut report);
        return report;
    }
    let silent = Vec::from_iter(observed.silent_regions.iter().map(String::as_str));
    problems::find(status, evidence, &silent, &mut report);
    nodes::find(status, &observed.nodes, &mut report);
    degradation::find(status, &mut report);
    replicas::find(status, &mut report);
    replication::find(status, &observed.lags, evidence, &mut report);
    for region in &observed.regions_without_lag {
        replication::report_unchecked_region(region, &mut report);
    }
    let is_wanted = |region: &str| {
        !silent.contains(&region) && !observed.skipped_regions.iter().any(|it| it == region)
    };
    problems::report_unchecked_regions(status, is_wanted, &mut report);
    routers::find(status, &observed.routers, &mut report);
    outage::advise_ending_faults(status, &observed.faults, &mut report);
    let error = observed.assessment_error.as_deref();
    assessments::find(status, observed.assessments, error, &mut report);
    if observed.skipped_regions.is_empty() {
        assessments::find_unknown(observed.assessments, &mut report);
    }
    processes::find(status, &mut report);
    report.merge_effects();
    report
}

/// Nodes that belong to no cluster know no groups, regions or tables, so nothing else about them is a finding.
fn report_uninitialized(observed: &Observations<'_>, reason: &str, report: &mut Report) {
    let node = observed.status.node;
    let what = format!("the cluster is not initialized: node {node} is not ready: {reason}");
    let mut advice = "if this replaces a node of an existing cluster, run `node add ID` at a member; for a new cluster"
        .to_owned();
    if !observed.silent_regions.is_empty() {
        let silent = observed.silent_regions.join(" and ");
        advice = format!("first start the nodes of {silent}, which do not respond; then, {advice}");
    }
    report.problem(Runbook::FirstCluster, what, NextStep::admin(advice, "cluster init"));
}
