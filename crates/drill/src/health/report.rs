//! The findings about a cluster's health, and access to the nodes' JSON responses.

use serde_json::Value;
use std::fmt;

/// The page of `docs/operations` that deals with a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Runbook {
    DiskFull,
    Drills,
    Evacuation,
    Failback,
    FirstCluster,
    LostNode,
    LostRegion,
    RefusedAccessKeys,
}

impl Runbook {
    /// The name of the page, without its extension.
    pub fn page(self) -> &'static str {
        match self {
            Runbook::DiskFull => "disk-full",
            Runbook::Drills => "drill-production",
            Runbook::Evacuation => "evacuate-region",
            Runbook::Failback => "failback",
            Runbook::FirstCluster => "first-cluster",
            Runbook::LostNode => "lost-node",
            Runbook::LostRegion => "lost-region",
            Runbook::RefusedAccessKeys => "refused-access-keys",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    pub what: String,
    /// The next step. It ends with a colon and a command.
    pub next: String,
    pub runbook: Runbook,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.what, self.next)
    }
}

#[derive(Debug, Clone, Default)]
pub struct Report {
    /// These make the cluster unhealthy.
    pub problems: Vec<Finding>,
    /// These do not: limits of the deployment, and what could not be checked.
    pub warnings: Vec<Finding>,
}

impl Report {
    pub fn problem(&mut self, runbook: Runbook, what: impl Into<String>, next: impl Into<String>) {
        self.problems.push(Finding { what: what.into(), next: next.into(), runbook });
    }

    pub fn warning(&mut self, runbook: Runbook, what: impl Into<String>, next: impl Into<String>) {
        self.warnings.push(Finding { what: what.into(), next: next.into(), runbook });
    }
}

pub fn list<'v>(value: &'v Value, name: &str) -> &'v [Value] {
    value[name].as_array().map(Vec::as_slice).unwrap_or_default()
}

pub fn text<'v>(value: &'v Value, name: &str) -> &'v str {
    value[name].as_str().unwrap_or_default()
}

/// The nodes of a region that have not been removed.
pub fn members<'v>(status: &'v Value, region: &str) -> Vec<&'v Value> {
    let nodes = list(status, "nodes").iter();
    nodes.filter(|node| node["region"] == region && node["state"] != "Removed").collect()
}
