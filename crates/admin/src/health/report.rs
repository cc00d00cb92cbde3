//! The findings about a cluster's health.

use std::collections::BTreeSet;
use std::fmt;

/// Tables that one finding names; the rest are counted.
const NAMED_TABLES_MAX: usize = 3;

/// The page of `docs/operations` that deals with a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Runbook {
    Degraded,
    DiskFull,
    Drills,
    Evacuation,
    Failback,
    FirstCluster,
    LostNode,
    LostRegion,
    RefusedAccessKeys,
    Routers,
}

impl Runbook {
    /// The name of the page, without its extension.
    pub fn page(self) -> &'static str {
        match self {
            Runbook::Degraded => "degraded",
            Runbook::DiskFull => "disk-full",
            Runbook::Drills => "drill-production",
            Runbook::Evacuation => "evacuate-region",
            Runbook::Failback => "failback",
            Runbook::FirstCluster => "first-cluster",
            Runbook::LostNode => "lost-node",
            Runbook::LostRegion => "lost-region",
            Runbook::RefusedAccessKeys => "refused-access-keys",
            Runbook::Routers => "router-problems",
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
    /// Clients notice these, but they fail only a strict check, so that they do not block a restart that repairs them.
    pub concerns: Vec<Finding>,
    /// These fail no check: limits of the deployment, and what could not be checked.
    pub warnings: Vec<Finding>,
}

impl Report {
    pub fn problem(&mut self, runbook: Runbook, what: impl Into<String>, next: impl Into<String>) {
        self.problems.push(Finding { what: what.into(), next: next.into(), runbook });
    }

    pub fn concern(&mut self, runbook: Runbook, what: impl Into<String>, next: impl Into<String>) {
        self.concerns.push(Finding { what: what.into(), next: next.into(), runbook });
    }

    pub fn warning(&mut self, runbook: Runbook, what: impl Into<String>, next: impl Into<String>) {
        self.warnings.push(Finding { what: what.into(), next: next.into(), runbook });
    }
}

pub(super) fn named_tables(tables: &BTreeSet<&str>) -> String {
    let named = tables.iter().copied().take(NAMED_TABLES_MAX).collect::<Vec<_>>().join(", ");
    match tables.len() {
        1 => format!("table {named}"),
        ..=NAMED_TABLES_MAX => format!("tables {named}"),
        count => format!("tables {named} and {} more", count - NAMED_TABLES_MAX),
    }
}
