//! The findings of `admin status` and the summary of `meridian status`, from a snapshot.
//!
//! # Invariants
//!
//! - Stale data contributes no findings, and a cluster with stale data is not healthy.
//!
//! Tested below.

use super::snapshot::{Poll, Snapshot};
use meridian_admin::health::nodes::{NodeCheck, NodeOutcome};
use meridian_admin::health::summary::{ClusterSummary, RegionLine, SummaryInputs, summarize};
use meridian_admin::health::{
    Evidence, NextStep, Observations, Report, Runbook, judge, merged, outage,
};
use meridian_admin::types::ClusterStatus;
use std::time::SystemTime;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Healthy,
    /// There is no known problem, but some sources have not responded yet.
    Checking,
    Unhealthy,
}

pub struct Health {
    pub verdict: Verdict,
    pub report: Report,
    pub summary: ClusterSummary,
}

impl Health {
    pub fn of(snapshot: &Snapshot) -> Health {
        let mut report = Report::default();
        let observed = observe(snapshot, &mut report);
        let report = judge(&observed, report);
        let view = snapshot.regions.keys().find_map(|name| snapshot.region(name));
        let routers = snapshot.router_statuses();
        let traffic_to = Vec::from_iter(routers.map(|router| router.0.region.clone()));
        let summary = summarize(&SummaryInputs {
            status: &observed.status,
            report: &report,
            assessments: snapshot.current_assessments(),
            records: view.map(|view| view.region_records.as_slice()).unwrap_or_default(),
            traffic_to: &traffic_to,
            is_playground: snapshot.cluster.control.is_some(),
            now_ms: SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64,
        });
        Health { verdict: verdict(snapshot, &report, &summary), report, summary }
    }

    pub fn region(&self, name: &str) -> Option<&RegionLine> {
        self.summary.regions.iter().find(|region| region.name == name)
    }
}

/// The findings alone, which cost less than [`Health::of`].
pub fn findings(snapshot: &Snapshot) -> Report {
    let mut report = Report::default();
    let observed = observe(snapshot, &mut report);
    judge(&observed, report)
}

/// Adds the findings that the polls have already made to `report`.
fn observe<'s>(snapshot: &'s Snapshot, report: &mut Report) -> Observations<'s> {
    let mut observed = Observations {
        nodes: node_checks(snapshot),
        routers: snapshot.router_checks(),
        faults: snapshot.faults().into_iter().cloned().collect(),
        assessments: snapshot.current_assessments().unwrap_or_default(),
        assessment_error: snapshot.readiness.error().map(str::to_owned),
        ..Observations::default()
    };
    let views = Vec::from_iter(snapshot.regions.keys().filter_map(|name| snapshot.region(name)));
    for view in &views {
        report.append(view.findings.clone());
        observed.lags.extend(view.notable_lags.iter().cloned());
    }
    observed.evidence = Evidence::of(views.iter().map(|view| &view.status));
    if let Some(view) = views.first() {
        observed.evidence.set_regions(view.region_records.clone());
    }
    observed.status = merged(views.iter().map(|view| view.status.clone()).collect());
    add_regional_tables(snapshot, &mut observed.status);
    for (name, region) in snapshot.regions.iter().filter(|it| snapshot.region(it.0).is_none()) {
        let mut nodes = snapshot.nodes_of(name).iter().filter_map(|it| snapshot.nodes.get(&it.id));
        if snapshot.is_down(name) && nodes.all(|node| node.current().is_none()) {
            observed.silent_regions.push(name.clone());
            continue;
        }
        observed.skipped_regions.push(name.clone());
        if region.poll != Poll::Pending && !snapshot.is_down(name) {
            report.problem(
                Runbook::LostNode,
                format!(
                    "cannot read the status of region {name} ({})",
                    region.error().unwrap_or("the response is delayed")
                ),
                NextStep::admin("compare with the command line", "status"),
            );
        }
    }
    observed
}

fn verdict(snapshot: &Snapshot, report: &Report, summary: &ClusterSummary) -> Verdict {
    let is_current = snapshot.nodes.values().all(|node| node.current().is_some())
        && snapshot.routers.values().all(|router| router.current().is_some())
        && snapshot.readiness.poll != Poll::Pending;
    match report.problems.is_empty() {
        true if is_current && !snapshot.is_pending() => Verdict::Healthy,
        true => Verdict::Checking,
        // Until a region has reported, the summary would announce an outage.
        false if summary.regions.is_empty() && snapshot.is_pending() => Verdict::Checking,
        false => Verdict::Unhealthy,
    }
}

/// The result of each node's last poll. A region whose nodes all fail to respond has a finding of its own.
fn node_checks(snapshot: &Snapshot) -> Vec<NodeCheck> {
    let mut checks = Vec::new();
    for (region, node) in snapshot.cluster.nodes() {
        let Some(observed) = snapshot.nodes.get(&node.id) else { continue };
        let outcome = if let Some(view) = observed.current() {
            view.unready.clone().map_or(NodeOutcome::Ready, NodeOutcome::NotReady)
        } else if let Some(error) = observed.error().filter(|_| !snapshot.is_down(region)) {
            NodeOutcome::Unchecked(error.to_owned())
        } else {
            continue;
        };
        checks.push(NodeCheck { node: Some(node.id), admin: node.admin.clone(), outcome });
    }
    checks
}

/// Only routers know the regional tables of a silent region. Without their whole status, the region's last response
/// names them.
fn add_regional_tables(snapshot: &Snapshot, status: &mut ClusterStatus) {
    let mut is_known = false;
    for (router, view) in snapshot.router_statuses() {
        outage::add_regional_tables(status, router);
        is_known |= !view.is_partial;
    }
    for name in snapshot.regions.keys().filter(|name| !is_known && snapshot.is_down(name)) {
        let mut regional = Vec::new();
        for (table, view) in snapshot.latest_region(name).into_iter().flat_map(|it| &it.tables) {
            if !view.is_strong && view.replicas.len() <= 1 {
                regional.push(table.clone());
            }
        }
        outage::add_tables_of(status, name, &regional);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::snapshot::{NodeView, RegionView};
    use crate::options::Source;
    use meridian_admin::types::{NodeStatus, Readiness};

    #[test]
    fn only_current_data_is_healthy() {
        let source =
            Source::Node { region: "eu".to_owned(), endpoint: String::new(), admin: String::new() };
        let mut snapshot = Snapshot::of(source.read().unwrap().into());
        assert_eq!(Health::of(&snapshot).verdict, Verdict::Checking);

        let nodes =
            vec![NodeStatus { id: 1, region: "eu".into(), alive: true, ..Default::default() }];
        let status = ClusterStatus { nodes, ..Default::default() };
        snapshot
            .regions
            .get_mut("eu")
            .unwrap()
            .record(Ok(RegionView { status, ..RegionView::default() }));
        snapshot.nodes.get_mut(&1).unwrap().record(Ok(NodeView::default()));
        assert_eq!(Health::of(&snapshot).verdict, Verdict::Checking);
        snapshot.readiness.record(Ok(Readiness::default()));
        assert_eq!(Health::of(&snapshot).verdict, Verdict::Healthy);

        // The region's own poll has not timed out yet.
        snapshot.nodes.get_mut(&1).unwrap().record(Err("timed out".to_owned()));
        let Health { verdict, report, .. } = Health::of(&snapshot);
        assert_eq!((verdict, report.problems.len()), (Verdict::Unhealthy, 1));
        assert_eq!(report.problems[0].runbook, Runbook::LostRegion);
        assert!(snapshot.region("eu").is_none() && snapshot.latest_region("eu").is_some());
    }
}
