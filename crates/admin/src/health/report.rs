//! The findings about a cluster's health.
//!
//! Tested by `judge/tests.rs`.

use serde::{Serialize, Serializer};
use std::collections::BTreeSet;
use std::fmt;

/// The maximum number of tables that one finding names. Further tables are only counted.
const NAMED_TABLES_MAX: usize = 3;

/// The page of `docs/operations` that deals with a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Runbook {
    Archive,
    BackupPlans,
    Clocks,
    Triggers,
    DamagedData,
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
    Policies,
    RefusedAccessKeys,
    ReturningRegion,
    Routers,
    Upgrade,
}

impl Runbook {
    /// The name of the page, without its extension.
    pub fn page(self) -> &'static str {
        match self {
            Runbook::Archive | Runbook::BackupPlans => "backups",
            Runbook::Clocks => "clocks",
            Runbook::Triggers => "triggers",
            Runbook::DamagedData => "damaged-data",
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
            Runbook::Policies => "restore",
            Runbook::RefusedAccessKeys => "refused-access-keys",
            Runbook::ReturningRegion => "returning-region",
            Runbook::Routers => "router-problems",
            Runbook::Upgrade => "upgrade",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// The arguments of `meridian admin`, without the flags that name the cluster.
    Admin(String),
    /// A command line for the affected host.
    Host(String),
    /// The arguments of another command of `meridian`.
    Meridian(String),
    /// Marks a region Lost.
    Fail {
        region: String,
        is_without_majority: bool,
        is_forced: bool,
    },
    /// `routers` are the admin URLs of routers that must be told to return.
    Failback {
        region: String,
        routers: Vec<String>,
    },
    Evacuate {
        region: String,
    },
    AbortEvacuation {
        region: String,
    },
    /// Gives a table a replica in every data region.
    Protect {
        table: String,
    },
}

impl Command {
    pub fn fail(region: &str) -> Command {
        Command::Fail { region: region.to_owned(), is_without_majority: false, is_forced: false }
    }

    pub fn failback(region: &str) -> Command {
        Command::Failback { region: region.to_owned(), routers: Vec::new() }
    }
}

/// A command is serialized as its line.
impl Serialize for Command {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Command::Admin(arguments) => write!(f, "meridian admin {arguments}"),
            Command::Host(line) => f.write_str(line),
            Command::Meridian(arguments) => write!(f, "meridian {arguments}"),
            Command::Fail { region, is_without_majority, is_forced } => {
                let majority = if *is_without_majority { " --without-majority" } else { "" };
                let force = if *is_forced { " --force" } else { "" };
                write!(f, "meridian admin region fail {region}{majority}{force}")
            }
            Command::Failback { region, routers } => {
                write!(f, "meridian failback {region}")?;
                routers.iter().try_for_each(|url| write!(f, " --router {url}"))
            }
            Command::Evacuate { region } => write!(f, "meridian evacuate {region}"),
            Command::AbortEvacuation { region } => write!(f, "meridian evacuate {region} --abort"),
            Command::Protect { table } => write!(f, "meridian protect {table} --regions all"),
        }
    }
}

/// What the operator should do about a finding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct NextStep {
    pub advice: String,
    pub command: Option<Command>,
}

impl NextStep {
    pub fn run(advice: impl Into<String>, command: Command) -> NextStep {
        NextStep { advice: advice.into(), command: Some(command) }
    }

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

/// A failure that explains several findings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Cause {
    /// No node of the region responds.
    Region(String),
    /// The node does not respond.
    Node(u64),
    /// The router with this admin URL does not report its status.
    Router(String),
    /// Two regions are running, but one reaches no node of the other.
    Link,
}

/// How a finding relates to the others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Role {
    Independent,
    Cause(Cause),
    /// It is merged into the finding of this cause, if there is one.
    Effect(Cause),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    pub what: String,
    /// The effects of the cause that `what` names, and what still works.
    pub details: Vec<String>,
    pub next: NextStep,
    pub runbook: Runbook,
    pub(super) role: Role,
    /// Whether it usually clears by itself, so that any other step comes first.
    pub(super) is_transient: bool,
}

impl Finding {
    pub fn new(runbook: Runbook, what: impl Into<String>, next: impl Into<NextStep>) -> Finding {
        Finding {
            what: what.into(),
            details: Vec::new(),
            next: next.into(),
            runbook,
            role: Role::Independent,
            is_transient: false,
        }
    }

    pub(super) fn transient(runbook: Runbook, what: String, advice: &str) -> Finding {
        Finding { is_transient: true, ..Finding::new(runbook, what, advice) }
    }

    /// The region, if the finding is that none of its nodes responds.
    pub fn silent_region(&self) -> Option<&str> {
        match &self.role {
            Role::Cause(Cause::Region(region)) => Some(region),
            _ => None,
        }
    }

    /// The node, if the finding is that it does not respond, although its region does.
    pub fn silent_node(&self) -> Option<u64> {
        match &self.role {
            Role::Cause(Cause::Node(node)) => Some(*node),
            _ => None,
        }
    }

    /// The router's admin URL, if the finding is that it does not report its status.
    pub(super) fn silent_router(&self) -> Option<&str> {
        match &self.role {
            Role::Cause(Cause::Router(url)) => Some(url),
            _ => None,
        }
    }

    pub(super) fn is_broken_link(&self) -> bool {
        self.role == Role::Cause(Cause::Link)
    }

    /// The region, if the finding is that it is not Active, or that a router has left it.
    pub fn region_out_of_service(&self) -> Option<&str> {
        match self.next.command.as_ref()? {
            Command::Failback { region, .. } if self.runbook == Runbook::Failback => Some(region),
            Command::AbortEvacuation { region } => Some(region),
            _ => None,
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; ", self.what)?;
        for detail in &self.details {
            write!(f, "{detail}; ")?;
        }
        write!(f, "{}", self.next)
    }
}

#[derive(Debug, Clone, Default)]
pub struct Report {
    /// These make the cluster unhealthy.
    pub problems: Vec<Finding>,
    /// Clients notice these, but they fail only a strict check, so that they do not block a restart that repairs them.
    pub concerns: Vec<Finding>,
    /// These fail no check: limits of the deployment, and what the command was not asked or permitted to check.
    pub warnings: Vec<Finding>,
}

impl Report {
    /// Whether `admin status --check` passes.
    pub fn passes(&self) -> bool {
        self.problems.is_empty()
    }

    /// Whether `admin status --check --strict` passes.
    pub fn passes_strictly(&self) -> bool {
        self.passes() && self.concerns.is_empty()
    }

    pub fn append(&mut self, other: Report) {
        self.problems.extend(other.problems);
        self.concerns.extend(other.concerns);
        self.warnings.extend(other.warnings);
    }

    /// Adds the findings of `find`, as effects of `cause` if there is one.
    pub(super) fn effects_of(&mut self, cause: Option<Cause>, find: impl FnOnce(&mut Report)) {
        let mut found = Report::default();
        find(&mut found);
        if let Some(cause) = cause {
            let all = found.problems.iter_mut().chain(&mut found.concerns);
            for finding in all.chain(&mut found.warnings) {
                finding.role = Role::Effect(cause.clone());
            }
        }
        self.append(found);
    }

    /// Turns each effect into a detail of its cause. Causes are problems, so no check passes because of this.
    pub(super) fn merge_effects(&mut self) {
        let causes = self.problems.iter().filter_map(|finding| match &finding.role {
            Role::Cause(cause) => Some(Role::Effect(cause.clone())),
            _ => None,
        });
        let explained = Vec::from_iter(causes);
        let mut effects = Vec::new();
        for findings in [&mut self.problems, &mut self.concerns, &mut self.warnings] {
            effects.extend(findings.extract_if(.., |finding| explained.contains(&finding.role)));
        }
        for effect in effects {
            let Role::Effect(cause) = effect.role else { continue };
            let role = Role::Cause(cause);
            let Some(finding) = self.problems.iter_mut().find(|it| it.role == role) else {
                continue;
            };
            // Only the finding about a node's replicas knows whether other nodes can take them.
            if matches!(role, Role::Cause(Cause::Node(_))) {
                finding.next = effect.next;
            }
            if !finding.details.contains(&effect.what) {
                finding.details.push(effect.what);
            }
        }
    }

    pub fn problem(
        &mut self,
        runbook: Runbook,
        what: impl Into<String>,
        next: impl Into<NextStep>,
    ) {
        self.problems.push(Finding::new(runbook, what, next));
    }

    pub fn concern(
        &mut self,
        runbook: Runbook,
        what: impl Into<String>,
        next: impl Into<NextStep>,
    ) {
        self.concerns.push(Finding::new(runbook, what, next));
    }

    pub fn warning(
        &mut self,
        runbook: Runbook,
        what: impl Into<String>,
        next: impl Into<NextStep>,
    ) {
        self.warnings.push(Finding::new(runbook, what, next));
    }
}

pub fn format_table_names(tables: &BTreeSet<&str>) -> String {
    named("table", tables)
}

/// Formats a list of names, such as `tables a, b, c and 2 more`.
pub(super) fn named(noun: &str, names: &BTreeSet<&str>) -> String {
    let named = names.iter().copied().take(NAMED_TABLES_MAX).collect::<Vec<_>>().join(", ");
    match names.len() {
        1 => format!("{noun} {named}"),
        ..=NAMED_TABLES_MAX => format!("{noun}s {named}"),
        count => format!("{noun}s {named} and {} more", count - NAMED_TABLES_MAX),
    }
}
