//! The findings about a cluster's health.

use std::collections::BTreeSet;
use std::fmt;

/// Tables that one finding names; the rest are counted.
const NAMED_TABLES_MAX: usize = 3;

/// The page of `docs/operations` that deals with a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Runbook {
    Archive,
    BackupPlans,
    Clocks,
    Triggers,
    Degraded,
    Differences,
    DiskFull,
    Drills,
    Encryption,
    Evacuation,
    Failback,
    FirstCluster,
    LostNode,
    LostRegion,
    Maintenance,
    NewRegion,
    RefusedAccessKeys,
    ReturningRegion,
    Routers,
}

impl Runbook {
    /// The name of the page, without its extension.
    pub fn page(self) -> &'static str {
        match self {
            Runbook::Archive | Runbook::BackupPlans => "backups",
            Runbook::Clocks => "clocks",
            Runbook::Triggers => "triggers",
            Runbook::Degraded => "degraded",
            Runbook::Differences => "differences",
            Runbook::DiskFull => "disk-full",
            Runbook::Drills => "drill-production",
            Runbook::Encryption => "encryption",
            Runbook::Evacuation => "evacuate-region",
            Runbook::Failback => "failback",
            Runbook::FirstCluster => "first-cluster",
            Runbook::LostNode => "lost-node",
            Runbook::LostRegion => "lost-region",
            Runbook::Maintenance => "maintenance",
            Runbook::NewRegion => "new-region",
            Runbook::RefusedAccessKeys => "refused-access-keys",
            Runbook::ReturningRegion => "returning-region",
            Runbook::Routers => "router-problems",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// The arguments of `meridian admin`, without the flags that name the cluster.
    Admin(String),
    /// A command line for the affected host.
    Host(String),
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Command::Admin(arguments) => write!(f, "meridian admin {arguments}"),
            Command::Host(line) => f.write_str(line),
        }
    }
}

/// What the operator should do about a finding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NextStep {
    pub advice: String,
    pub command: Option<Command>,
}

impl NextStep {
    pub fn admin(advice: impl Into<String>, arguments: impl Into<String>) -> NextStep {
        NextStep { advice: advice.into(), command: Some(Command::Admin(arguments.into())) }
    }

    pub fn host(advice: &str, line: &str) -> NextStep {
        NextStep { advice: advice.to_owned(), command: Some(Command::Host(line.to_owned())) }
    }
}

/// Advice without a command.
impl<T: Into<String>> From<T> for NextStep {
    fn from(advice: T) -> NextStep {
        NextStep { advice: advice.into(), command: None }
    }
}

impl fmt::Display for NextStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.command {
            Some(command) => write!(f, "{}: {command}", self.advice),
            None => f.write_str(&self.advice),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    pub what: String,
    pub next: NextStep,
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
    pub fn problem(
        &mut self,
        runbook: Runbook,
        what: impl Into<String>,
        next: impl Into<NextStep>,
    ) {
        self.problems.push(Finding { what: what.into(), next: next.into(), runbook });
    }

    pub fn concern(
        &mut self,
        runbook: Runbook,
        what: impl Into<String>,
        next: impl Into<NextStep>,
    ) {
        self.concerns.push(Finding { what: what.into(), next: next.into(), runbook });
    }

    pub fn warning(
        &mut self,
        runbook: Runbook,
        what: impl Into<String>,
        next: impl Into<NextStep>,
    ) {
        self.warnings.push(Finding { what: what.into(), next: next.into(), runbook });
    }
}

pub fn named_tables(tables: &BTreeSet<&str>) -> String {
    named("table", tables)
}

/// Such as `tables a, b, c and 2 more`.
pub(super) fn named(noun: &str, names: &BTreeSet<&str>) -> String {
    let named = names.iter().copied().take(NAMED_TABLES_MAX).collect::<Vec<_>>().join(", ");
    match names.len() {
        1 => format!("{noun} {named}"),
        ..=NAMED_TABLES_MAX => format!("{noun}s {named}"),
        count => format!("{noun}s {named} and {} more", count - NAMED_TABLES_MAX),
    }
}
