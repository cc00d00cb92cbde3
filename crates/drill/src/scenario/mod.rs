//! What a drill does to a cluster: timed steps under a workload.
//!
//! A scenario comes from a file (`file`, `shipped`), from one of the fixed subcommands (`presets`) or from a seed (`chaos`).
//! `crate::faults::timeline` runs all of them.
//!
//! Tested below and in each source.

pub mod chaos;
pub mod file;
pub mod presets;
pub mod shipped;

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use meridian_admin::fault::{FaultKind, Location, Target, Traffic};

use crate::cli::args::LoadArgs;
use crate::report::Objectives;

/// In a step, names a region that the router does not use.
pub const OTHER_REGION: &str = "other";

#[derive(Debug, Clone, Default)]
pub struct Scenario {
    pub name: String,
    /// The report's `fault` field.
    pub fault: String,
    pub description: String,
    pub workload: Workload,
    /// The steps of a trial, in order of time. Successive trials use the variants in turn.
    pub variants: Vec<Vec<Step>>,
    /// The length of a chaos run, whose steps are drawn when the topology is known.
    pub chaos: Option<Duration>,
    /// Presets may use the faults that need no `allow_faults`.
    pub is_preset: bool,
    pub load: LoadArgs,
    pub objectives: Objectives,
    /// The default of `--p99-limit`.
    pub latency_limit: Option<Duration>,
}

/// The clients of a drill, and what is checked afterwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Workload {
    /// Each client writes its own keys, and every acknowledged write is accounted for.
    #[default]
    Writes,
    /// All clients share keys, and the history is checked for linearizability.
    SharedKeys,
    /// Transactions, checked for serializability.
    Transactions,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// Time after the warm-up.
    pub at: Duration,
    pub action: Action,
    /// The default region of the drill if absent. It can be [`OTHER_REGION`].
    pub region: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Fault {
        disruption: Disruption,
        scope: Scope,
        /// If absent, the fault lasts until the clients have recovered.
        duration: Option<Duration>,
    },
    Operate(Operation),
    Route(Routing),
}

/// A change to where the drill's own table is served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Routing {
    /// Makes the step's region the write region.
    Move,
    /// Removes the write region.
    Anywhere,
    /// Sends eventually consistent reads to the step's region. Zero removes the share.
    ShareReads { percent: u8 },
}

/// An operator's action on a region.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Evacuate,
    /// Marks the region Lost.
    Fail,
    Failback,
}

/// What a fault does to a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Disruption {
    /// A fault of the admin API.
    Admin(FaultKind),
    /// SIGKILL.
    Kill,
    /// SIGSTOP.
    Stop,
    /// A firewall rule in the node's network namespace.
    DropPackets,
    /// SIGKILL, and a restart on an older copy of the data.
    OldDisk,
}

/// The part of a region that a fault hits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scope {
    Region,
    /// Just over half of the nodes.
    Majority,
    Zone(String),
    Node(u64),
    /// Another zone in each trial.
    AnyZone,
    /// Another node in each trial.
    AnyNode,
}

impl Scenario {
    pub fn steps(&self) -> impl Iterator<Item = &Step> {
        self.variants.iter().flatten()
    }

    pub fn disruptions(&self) -> impl Iterator<Item = &Disruption> {
        self.steps().filter_map(|step| match &step.action {
            Action::Fault { disruption, .. } => Some(disruption),
            Action::Operate(_) | Action::Route(_) => None,
        })
    }

    /// Whether a step slows a part of a region, which the cluster then avoids.
    pub fn slows_nodes(&self) -> bool {
        self.steps().any(|step| match &step.action {
            Action::Fault { disruption: Disruption::Admin(kind), scope, .. } => {
                matches!(kind, FaultKind::Delay { .. } | FaultKind::SlowDisk { .. })
                    && *scope != Scope::Region
            }
            _ => false,
        })
    }

    pub fn routes_table(&self) -> bool {
        self.steps().any(|step| matches!(step.action, Action::Route(_)))
    }

    pub fn has_clock_fault(&self) -> bool {
        self.disruptions()
            .any(|disruption| matches!(disruption, Disruption::Admin(FaultKind::Clock { .. })))
    }
}

impl Disruption {
    /// Whether a node that it hits certainly stops serving clients.
    pub fn stops_service(&self) -> bool {
        match self {
            Self::Admin(kind) => matches!(
                kind,
                FaultKind::Crash
                    | FaultKind::Blackhole
                    | FaultKind::FullDisk
                    | FaultKind::SlowDisk { hang: true, .. }
            ),
            Self::Kill | Self::Stop | Self::DropPackets | Self::OldDisk => true,
        }
    }

    /// Whether a region that it hits as a whole acknowledges writes that another region may lack for long.
    pub fn cuts_replication(&self) -> bool {
        match self {
            Self::Admin(FaultKind::Isolate { traffic }) => *traffic != Traffic::Control,
            Self::Admin(FaultKind::Cut { .. } | FaultKind::Bandwidth { .. }) => true,
            other => matches!(other, Self::Admin(FaultKind::PauseReplication { .. })),
        }
    }

    /// The other end of the link, if this is the fault of a link.
    pub fn peer_region(&self) -> Option<&str> {
        match self {
            Self::Admin(kind) => kind.peer_region(),
            _ => None,
        }
    }
}

impl fmt::Display for Disruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Disruption::Admin(kind) => kind.fmt(f),
            Disruption::Kill => f.write_str("kill"),
            Disruption::Stop => f.write_str("SIGSTOP"),
            Disruption::DropPackets => f.write_str("packet drop"),
            Disruption::OldDisk => f.write_str("disk rollback"),
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Operation::Evacuate => "evacuation",
            Operation::Fail => "failover",
            Operation::Failback => "failback",
        })
    }
}

impl Routing {
    /// Describes a step in `region`.
    pub fn label(self, region: &str) -> String {
        match self {
            Routing::Move => format!("table move to {region}"),
            Routing::Anywhere => "removal of the write region".to_owned(),
            Routing::ShareReads { percent: 0 } => "removal of the read share".to_owned(),
            Routing::ShareReads { percent } => format!("read share of {percent}% in {region}"),
        }
    }
}

impl Scope {
    /// The targets in `region`. `turn` chooses among its zones or nodes where the scope leaves that open.
    pub fn targets(
        &self,
        region: &str,
        nodes: &[Location],
        turn: usize,
    ) -> anyhow::Result<Vec<Target>> {
        let nodes: Vec<&Location> =
            nodes.iter().filter(|location| location.region == region).collect();
        ensure!(!nodes.is_empty(), "the cluster has no region {region}");
        let zones: BTreeSet<&str> = nodes.iter().map(|location| location.zone.as_str()).collect();
        let zones: Vec<&str> = zones.into_iter().collect();
        let zone = |zone: &str| Target::Zone { region: region.to_owned(), zone: zone.to_owned() };
        let node = |location: &&Location| Target::Node { node: location.node };
        Ok(match self {
            Scope::Region => vec![Target::Region { region: region.to_owned() }],
            Scope::Majority => nodes.iter().take(nodes.len() / 2 + 1).map(node).collect(),
            Scope::Zone(name) => {
                let known = zones.join(", ");
                ensure!(
                    zones.contains(&name.as_str()),
                    "{region} has no zone {name}; it has {known}"
                );
                vec![zone(name)]
            }
            Scope::Node(id) => {
                let found = nodes.iter().find(|location| location.node == *id);
                vec![node(found.with_context(|| format!("{region} has no node {id}"))?)]
            }
            Scope::AnyZone => vec![zone(zones[turn % zones.len()])],
            Scope::AnyNode => vec![node(&nodes[turn % nodes.len()])],
        })
    }
}

/// Three regions `r0` to `r2`, of three nodes in the zones `z0` to `z2`.
#[cfg(test)]
fn nine_nodes() -> Vec<Location> {
    let location = |n: u64| Location {
        node: n + 1,
        region: format!("r{}", n / 3),
        zone: format!("z{}", n % 3),
    };
    (0..9).map(location).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scopes_resolve_within_their_region() {
        let resolved = |scope: Scope, turn| match scope.targets("r1", &nine_nodes(), turn) {
            Ok(targets) => targets.iter().map(Target::to_string).collect::<Vec<_>>().join(", "),
            Err(error) => error.to_string(),
        };
        assert_eq!(resolved(Scope::Majority, 0), "node 4, node 5");
        assert_eq!(resolved(Scope::AnyNode, 4), "node 5");
        assert_eq!(resolved(Scope::AnyZone, 2), "zone z2 of r1");
        assert_eq!(resolved(Scope::Node(1), 0), "r1 has no node 1");
        assert_eq!(resolved(Scope::Zone("a".into()), 0), "r1 has no zone a; it has z0, z1, z2");
    }
}
