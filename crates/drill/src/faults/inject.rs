//! Injects the fault of one step: through the admin API, the operator's `--stop-node`, a signal or a firewall rule.
//!
//! # Invariants
//!
//! - How a fault is undone is in the journal before the fault begins.
//! - No fault of any method hits a node that reports `allow_faults = false`.
//! - A process is signalled only if it has been proven to be the node (`crate::cluster::process`).
//! - A fault starts on all its nodes at the same time, because a region that stays half down behaves differently.
//!
//! Tested by `rehearsal.rs`, and on real processes by `tests/operations/drills`.

mod effect;
mod old_disk;
mod watchdog;

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use futures_util::future::try_join_all;
use meridian_admin::fault::{
    DISK_FAULT_MS_MAX, Fault, FaultKind, Location, StartFault, Target, Traffic,
};

use crate::cluster::admin;
use crate::cluster::process::{Process, Signal};
use crate::faults::{link, netns};
use crate::safety::journal::Undo;
use crate::scenario::{Action, Disruption, Step};
use crate::trials::context::TrialContext;
use crate::workload::load::retry;
use meridian_client::operator_key;
use old_disk::OldDisk;
use watchdog::Watchdog;

/// A fault that lasts until recovery gets a deadline of the recovery timeout plus this margin.
const DEADLINE_MARGIN: Duration = Duration::from_secs(15);
/// Longest time for which the start of a fault is retried, as on a node that is restarting after another fault.
const START_TIMEOUT: Duration = Duration::from_secs(3);

/// How a fault reaches its nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Method {
    Admin(FaultKind),
    Command(String),
    Kill,
    Stop,
    DropPackets,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StartMode {
    /// The nodes only check that they would accept the fault.
    DryRun,
    Inject,
}

/// The fault of one step, resolved to its nodes and its injection method.
pub struct Injection<'a> {
    context: &'a TrialContext,
    id: String,
    disruption: Disruption,
    method: Method,
    targets: Vec<Target>,
    /// The time after which the fault ends by itself, if its method supports a deadline.
    deadline: Duration,
    processes: Vec<Process>,
    old_disk: Option<OldDisk>,
    watchdog: Option<Watchdog>,
    pub region: String,
    /// The nodes within the targets.
    pub nodes: Vec<u64>,
    /// Such as `crash of us-east-1`.
    pub label: String,
    /// Present if the requested injection method is unavailable and another one is used.
    pub warning: Option<String>,
    /// Whether the region certainly stops serving.
    pub is_outage: bool,
    /// Whether the region stops serving, or routers may fail over from it.
    pub can_take_region_down: bool,
    /// Whether the region acknowledges writes that it cannot replicate.
    pub cuts_replication: bool,
    /// Whether the region is cut off from every other region.
    pub isolates_region: bool,
}

impl<'a> Injection<'a> {
    /// Resolves the target of a step and chooses the method. See [`crate::scenario::Scope::targets`] for `turn`.
    pub fn plan(
        context: &'a TrialContext,
        step: &Step,
        turn: usize,
    ) -> anyhow::Result<Injection<'a>> {
        let Action::Fault { disruption, scope, duration } = &step.action else {
            bail!("the step is not a fault")
        };
        let (region, peer) = link::regions_of(context, step)?;
        let mut disruption = disruption.clone();
        if let Some(peer) = peer
            && let Disruption::Admin(
                FaultKind::Cut { peer_region } | FaultKind::Bandwidth { peer_region, .. },
            ) = &mut disruption
        {
            *peer_region = peer;
        }
        let disruption = &disruption;
        let targets = scope.targets(&region, &context.survey.nodes, turn)?;
        let in_region = || context.survey.nodes.iter().filter(|location| location.region == region);
        let affected =
            in_region().filter(|location| targets.iter().any(|target| target.contains(location)));
        let nodes: Vec<u64> = affected.map(|location| location.node).collect();
        let is_half = nodes.len() * 2 >= in_region().count();
        let is_whole = nodes.len() == in_region().count();
        let label = format!(
            "{disruption} of {}",
            targets.iter().map(Target::to_string).collect::<Vec<_>>().join(" and ")
        );
        let (method, warning) = choose_method(context, disruption, &nodes)
            .with_context(|| format!("cannot inject the {label}"))?;
        let is_harmless =
            matches!(disruption, Disruption::Admin(FaultKind::PauseReplication { .. }));
        let mut recovery_deadline =
            context.args.recovery_timeout + context.args.window + DEADLINE_MARGIN;
        if matches!(disruption, Disruption::Admin(FaultKind::SlowDisk { .. } | FaultKind::FullDisk))
        {
            recovery_deadline = recovery_deadline.min(Duration::from_millis(DISK_FAULT_MS_MAX));
        }
        Ok(Injection {
            context,
            id: context.next_fault_id(),
            disruption: disruption.clone(),
            method,
            targets,
            deadline: duration.unwrap_or(recovery_deadline),
            processes: Vec::new(),
            old_disk: None,
            watchdog: None,
            is_outage: is_half && disruption.stops_service(),
            can_take_region_down: is_half && !is_harmless,
            cuts_replication: is_whole && disruption.cuts_replication(),
            isolates_region: is_whole
                && disruption.cuts_replication()
                && matches!(disruption, Disruption::Admin(FaultKind::Isolate { .. })),
            region,
            nodes,
            label,
            warning,
        })
    }

    /// The other end of the link, if this is the fault of a link.
    pub fn peer_region(&self) -> Option<&str> {
        self.disruption.peer_region()
    }

    pub fn is_clock(&self) -> bool {
        matches!(self.disruption, Disruption::Admin(FaultKind::Clock { .. }))
    }

    /// Whether the nodes end the fault by themselves, a fixed time after its start.
    pub fn has_deadline(&self) -> bool {
        matches!(self.method, Method::Admin(_) | Method::DropPackets)
    }

    /// Checks, without changing anything, that the fault can be injected and undone.
    pub async fn check(&self) -> anyhow::Result<()> {
        if self.disruption == Disruption::OldDisk {
            OldDisk::check(self.context, self.nodes[0])?;
        }
        match &self.method {
            Method::Admin(kind) => self.start(kind, StartMode::DryRun).await,
            Method::DropPackets => {
                let processes = self.locate().await?;
                try_join_all(processes.iter().map(|process| netns::check(process.pid)))
                    .await
                    .map(drop)
            }
            Method::Command(_) | Method::Kill | Method::Stop => Ok(()),
        }
    }

    /// Performs the slow preparations, which must not count towards the RTO, and records how the fault is undone.
    pub async fn prepare(&mut self) -> anyhow::Result<()> {
        if self.disruption == Disruption::OldDisk {
            self.record().await?;
            self.context.operator.check_lease_for_fault().await?;
            self.inject().await?;
            self.old_disk = Some(OldDisk::copy(self.context, self.nodes[0]).await?);
        }
        self.record().await?;
        let kills = matches!(self.method, Method::Kill | Method::Command(_));
        if self.method == Method::Stop {
            let pids = Vec::from_iter(self.processes.iter().map(|process| process.pid));
            self.watchdog = Some(Watchdog::resuming(&pids)?);
        } else if let Some(command) = &self.context.operator.access.start_node
            && kills
            // A node whose disk is being rolled back must not start by itself.
            && self.old_disk.is_none()
        {
            self.watchdog = Some(Watchdog::restarting(command, &self.nodes)?);
        }
        self.context.operator.check_lease_for_fault().await
    }

    async fn record(&mut self) -> anyhow::Result<()> {
        if matches!(self.method, Method::Kill | Method::Stop | Method::DropPackets) {
            self.processes = self.locate().await?;
        }
        let nodes = self.nodes.clone();
        let processes = self.processes.clone();
        let undo = match &self.method {
            Method::Admin(kind) => {
                let requests = self.requests(kind, StartMode::Inject).into_iter();
                Undo::StopFault { nodes: requests.flat_map(|(nodes, _)| nodes).collect() }
            }
            Method::Command(_) | Method::Kill => Undo::StartNodes { nodes },
            Method::Stop => Undo::Continue { processes },
            Method::DropPackets => Undo::PassPackets { processes },
        };
        let operator = &self.context.operator;
        operator.record_disruption(&self.region)?;
        // In a cluster of two regions, either end of a link can be marked Lost.
        if let Some(peer) = self.peer_region() {
            operator.record_disruption(peer)?;
        }
        operator.journal.record(|changes| drop(changes.faults.insert(self.id.clone(), undo)))
    }

    /// Starts the fault on all its nodes.
    pub async fn inject(&self) -> anyhow::Result<()> {
        let signal = |signal| self.processes.iter().try_for_each(|process| process.signal(signal));
        match &self.method {
            Method::Admin(kind) => {
                retry(START_TIMEOUT, async || self.start(kind, StartMode::Inject).await).await
            }
            Method::Command(command) => {
                self.context.operator.stop_nodes(command, &self.nodes).await
            }
            Method::Kill => signal(Signal::KILL),
            Method::Stop => signal(Signal::STOP),
            Method::DropPackets => {
                let dropped = self
                    .processes
                    .iter()
                    .map(|process| netns::drop_packets(process.pid, self.deadline));
                try_join_all(dropped).await.map(drop)
            }
        }
    }

    /// Watches the nodes from outside for at most `timeout`. Returns those on which the fault had no effect.
    pub async fn unaffected_nodes(&self, timeout: Duration) -> anyhow::Result<Vec<u64>> {
        let kind = match &self.method {
            Method::Admin(kind) => kind,
            Method::Command(_) | Method::Kill => &FaultKind::Crash,
            Method::Stop | Method::DropPackets => &FaultKind::Blackhole,
        };
        effect::unaffected_nodes(self.context, kind, &self.nodes, timeout).await
    }

    pub async fn end(&self) -> anyhow::Result<()> {
        if let Some(old_disk) = &self.old_disk {
            old_disk.roll_back(self.context).await?;
        }
        self.context.operator.end_fault(&self.id).await
    }

    async fn locate(&self) -> anyhow::Result<Vec<Process>> {
        let cluster = self.context.cluster()?;
        let locate = async |id: &u64| {
            let process = Process::find(cluster.node(*id)?).await;
            process.with_context(|| {
                format!("node {id} no longer runs on this host, or does not accept connections")
            })
        };
        try_join_all(self.nodes.iter().map(locate)).await
    }

    async fn start(&self, kind: &FaultKind, mode: StartMode) -> anyhow::Result<()> {
        let requests = self.requests(kind, mode);
        let start = async |(nodes, request): &(Vec<u64>, StartFault)| {
            admin::ensure_all_accepted(self.context.faults.send_start(nodes, request).await)
        };
        try_join_all(requests.iter().map(start)).await.map(drop)
    }

    /// Returns, for each target, the nodes to call and the request to send them.
    fn requests(&self, kind: &FaultKind, mode: StartMode) -> Vec<(Vec<u64>, StartFault)> {
        let dry_run = mode == StartMode::DryRun;
        let mut kind = kind.clone();
        // The drill's table does not exist yet when the fault is checked.
        if let FaultKind::PauseReplication { tables } = &mut kind
            && !dry_run
        {
            tables.push(self.context.table.clone());
        }
        let duration_ms = u64::try_from(self.deadline.as_millis()).unwrap_or(u64::MAX);
        let request = |target: &Target| {
            let fault = Fault { id: self.id.clone(), kind: kind.clone(), target: target.clone() };
            let involved =
                self.context.survey.nodes.iter().filter(|location| fault.involves(location));
            (
                involved.map(|location: &Location| location.node).collect(),
                StartFault { fault, duration_ms, dry_run },
            )
        };
        self.targets.iter().map(request).collect()
    }
}

/// The most realistic method that the cluster and the command line allow, with a warning if it is a substitute.
fn choose_method(
    context: &TrialContext,
    disruption: &Disruption,
    nodes: &[u64],
) -> anyhow::Result<(Method, Option<String>)> {
    let cluster = context.cluster()?;
    for node in nodes {
        ensure!(
            context.survey.allow_faults.get(node) != Some(&Some(false)),
            "node {node} forbids every fault with allow_faults = false: set allow_faults = true in its configuration \
             and restart it"
        );
    }
    // The cluster can end only the faults of its admin API that have a deadline.
    let is_attended = !context.args.schedule.unattended;
    let is_local = is_attended && nodes.iter().all(|node| context.survey.local.contains(node));
    let can_restart = context.operator.access.start_node.is_some() || cluster.control.is_some();
    let kills = matches!(
        disruption,
        Disruption::Kill | Disruption::OldDisk | Disruption::Admin(FaultKind::Crash)
    );
    if let Some(command) = context.args.stop_node.clone().filter(|_| kills) {
        ensure!(can_restart, "--stop-node needs --start-node to undo it");
        let warning = "--stop-node and --start-node cannot be checked in advance, and a node that they stop stays down if this host fails";
        return Ok((Method::Command(command), Some(warning.to_owned())));
    }
    let unverified_node = nodes.iter().find(|id| {
        !context.survey.local.contains(id)
            && cluster.node(**id).is_ok_and(|node| node.pid.is_some())
    });
    let no_signal_reason = match unverified_node {
        _ if !is_attended => "an unattended drill leaves processes and firewalls alone".to_owned(),
        _ if operator_key::get().is_some() => {
            "a drill with an access key sends no signals".to_owned()
        }
        Some(node) => format!(
            "the pid of node {node} in the cluster file is not that node's process on this host"
        ),
        None if is_local => "there is no --start-node to restart the nodes".to_owned(),
        None => "the cluster file has no pids".to_owned(),
    };
    // The file of a deployed cluster has no pids, so nobody expects a signal there.
    let has_pids = nodes.iter().any(|id| cluster.node(*id).is_ok_and(|node| node.pid.is_some()));
    let substitute = |kind: FaultKind| {
        let name = kind.name();
        let method = admin_api_method(context, kind, nodes).map_err(|error| {
            anyhow!("{error:#}. The drill cannot send a signal instead, because {no_signal_reason}")
        })?;
        let notice =
            format!("{no_signal_reason}, so a {name} fault is injected instead of a signal");
        Ok((method, has_pids.then_some(notice)))
    };
    match disruption {
        Disruption::Admin(kind) => Ok((admin_api_method(context, kind.clone(), nodes)?, None)),
        Disruption::Kill | Disruption::OldDisk if is_local && can_restart => {
            Ok((Method::Kill, None))
        }
        Disruption::Stop if is_local => Ok((Method::Stop, None)),
        Disruption::DropPackets if is_local => Ok((Method::DropPackets, None)),
        Disruption::Kill => substitute(FaultKind::Crash),
        Disruption::Stop => substitute(FaultKind::Blackhole),
        Disruption::OldDisk | Disruption::DropPackets => {
            bail!("this fault needs the nodes' processes on this host, but {no_signal_reason}")
        }
    }
}

fn admin_api_method(
    context: &TrialContext,
    kind: FaultKind,
    nodes: &[u64],
) -> anyhow::Result<Method> {
    let cluster = context.cluster()?;
    let needs_peers = matches!(kind, FaultKind::Isolate { traffic } if traffic != Traffic::Control);
    ensure!(
        !needs_peers || nodes.len() < context.survey.nodes.len(),
        "the cluster has no other node"
    );
    let is_pause = matches!(kind, FaultKind::PauseReplication { .. });
    ensure!(!is_pause || cluster.regions.len() > 1, "the cluster has no other region");
    let mut involved = context
        .survey
        .nodes
        .iter()
        .map(|location| location.node)
        .filter(|node| is_pause || nodes.contains(node));
    let settings = &context.survey.allow_faults;
    let Some(refusing) = involved.find(|node| settings.get(node) != Some(&Some(true))) else {
        return Ok(Method::Admin(kind));
    };
    // A node accepts a blackhole unless its configuration forbids faults.
    let is_exempt = kind == FaultKind::Blackhole
        && context.scenario.is_preset
        && !context.args.schedule.unattended;
    let or_commands = if kind == FaultKind::Crash && !context.args.schedule.unattended {
        ", or give --stop-node and --start-node"
    } else {
        ""
    };
    ensure!(
        is_exempt,
        "node {refusing} does not accept faults: set allow_faults = true in its configuration (in a topology, under \
         [node_settings]) and restart it{or_commands}. `meridian drill evacuate` needs no faults"
    );
    Ok(Method::Admin(kind))
}
