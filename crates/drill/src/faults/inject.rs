//! Injects the fault of one step: through the admin API, the operator's `--stop-node`, a signal or a firewall rule.
//!
//! # Invariants
//!
//! - How a fault is undone is in the journal before the fault begins.
//! - A process is signalled only if it has been proven to be the node (`crate::cluster::process`).
//! - All nodes of a fault are hit at the same time: a region that is half down for long is another fault.
//!
//! Tested by `rehearsal.rs`, and on real processes by `tests/operations/drills`.

mod effect;
mod old_disk;

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use futures_util::future::try_join_all;
use meridian_admin::fault::{
    DISK_FAULT_MS_MAX, Fault, FaultKind, Location, StartFault, Target, Traffic,
};

use crate::cluster::admin::{self, Admin};
use crate::cluster::process::{Process, Signal};
use crate::faults::{link, netns};
use crate::safety::journal::Undo;
use crate::scenario::{Action, Disruption, Step};
use crate::trials::stage::Stage;
use crate::workload::load::retry;
use meridian_client::operator_key;
use old_disk::OldDisk;

/// Added to the longest wait for recovery, to give the deadline of a fault that lasts until then.
const DEADLINE_MARGIN: Duration = Duration::from_secs(15);
/// Longest time for which the start of a fault is retried, as on a node that is restarting after another fault.
const START_TIMEOUT: Duration = Duration::from_secs(3);

/// How a fault reaches its nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Method {
    Admin(FaultKind),
    /// `/admin/blackhole` or `/admin/fault`, which have no deadline.
    Untimed(FaultKind),
    Command(String),
    Kill,
    Stop,
    DropPackets,
}

pub struct Injection<'a> {
    stage: &'a Stage,
    id: String,
    disruption: Disruption,
    method: Method,
    targets: Vec<Target>,
    /// How long after its start the fault ends by itself, where it can.
    deadline: Duration,
    processes: Vec<Process>,
    old_disk: Option<OldDisk>,
    pub region: String,
    /// The nodes within the targets.
    pub nodes: Vec<u64>,
    /// Such as `crash of us-east-1`.
    pub label: String,
    /// Set where the fault is injected in another way than was asked for.
    pub warning: Option<String>,
    /// The region certainly stops serving.
    pub is_outage: bool,
    /// The region stops serving, or routers may leave it.
    pub can_take_region_down: bool,
    /// The region acknowledges writes that it cannot replicate.
    pub cuts_replication: bool,
}

impl<'a> Injection<'a> {
    /// Resolves the target of a step and chooses the method. `turn` is that of [`crate::scenario::Scope::targets`].
    pub fn plan(stage: &'a Stage, step: &Step, turn: usize) -> anyhow::Result<Injection<'a>> {
        let Action::Fault { disruption, scope, duration } = &step.action else {
            bail!("the step is not a fault")
        };
        let ((region, peer), mut disruption) = (link::regions_of(stage, step)?, disruption.clone());
        if let Some(peer) = peer
            && let Disruption::Admin(
                FaultKind::Cut { peer_region } | FaultKind::Bandwidth { peer_region, .. },
            ) = &mut disruption
        {
            *peer_region = peer;
        }
        let disruption = &disruption;
        let targets = scope.targets(&region, &stage.survey.nodes, turn)?;
        let in_region = || stage.survey.nodes.iter().filter(|at| at.region == region);
        let hit = in_region().filter(|at| targets.iter().any(|target| target.contains(at)));
        let nodes: Vec<u64> = hit.map(|at| at.node).collect();
        let (is_half, is_whole) =
            (nodes.len() * 2 >= in_region().count(), nodes.len() == in_region().count());
        let label = format!(
            "{disruption} of {}",
            targets.iter().map(Target::to_string).collect::<Vec<_>>().join(" and ")
        );
        let (method, warning) = choose(stage, disruption, &nodes)
            .with_context(|| format!("cannot inject the {label}"))?;
        let is_harmless =
            matches!(disruption, Disruption::Admin(FaultKind::PauseReplication { .. }));
        let mut until_recovery =
            stage.common.recovery_timeout + stage.common.window + DEADLINE_MARGIN;
        if matches!(disruption, Disruption::Admin(FaultKind::SlowDisk { .. } | FaultKind::FullDisk))
        {
            until_recovery = until_recovery.min(Duration::from_millis(DISK_FAULT_MS_MAX));
        }
        Ok(Injection {
            stage,
            id: stage.next_fault_id(),
            disruption: disruption.clone(),
            method,
            targets,
            deadline: duration.unwrap_or(until_recovery),
            processes: Vec::new(),
            old_disk: None,
            is_outage: is_half && disruption.stops_service(),
            can_take_region_down: is_half && !is_harmless,
            cuts_replication: is_whole && disruption.cuts_replication(),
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
            OldDisk::check(self.stage, self.nodes[0])?;
        }
        match &self.method {
            Method::Admin(kind) => self.start(kind, true).await,
            Method::DropPackets => {
                let processes = self.locate().await?;
                try_join_all(processes.iter().map(|process| netns::check(process.pid)))
                    .await
                    .map(drop)
            }
            Method::Untimed(_) | Method::Command(_) | Method::Kill | Method::Stop => Ok(()),
        }
    }

    /// Does everything that takes time before T0, and records how the fault is undone.
    pub async fn prepare(&mut self) -> anyhow::Result<()> {
        if self.disruption == Disruption::OldDisk {
            self.record().await?;
            self.stage.operator.admit_fault().await?;
            self.hit().await?;
            self.old_disk = Some(OldDisk::copy(self.stage, self.nodes[0]).await?);
        }
        self.record().await?;
        self.stage.operator.admit_fault().await
    }

    async fn record(&mut self) -> anyhow::Result<()> {
        if matches!(self.method, Method::Kill | Method::Stop | Method::DropPackets) {
            self.processes = self.locate().await?;
        }
        let (nodes, processes) = (self.nodes.clone(), self.processes.clone());
        let undo = match &self.method {
            Method::Admin(kind) => {
                let requests = self.requests(kind, false).into_iter();
                Undo::StopFault { nodes: requests.flat_map(|(nodes, _)| nodes).collect() }
            }
            Method::Untimed(kind) => Undo::StopUntimedFault { fault: kind.clone(), nodes },
            Method::Command(_) | Method::Kill => Undo::StartNodes { nodes },
            Method::Stop => Undo::Continue { processes },
            Method::DropPackets => Undo::PassPackets { processes },
        };
        let operator = &self.stage.operator;
        operator.record_disruption(&self.region)?;
        // In a cluster of two regions, either end of a link can be marked Lost.
        if let Some(peer) = self.peer_region() {
            operator.record_disruption(peer)?;
        }
        operator.journal.record(|changes| drop(changes.faults.insert(self.id.clone(), undo)))
    }

    /// Starts the fault on all its nodes.
    pub async fn hit(&self) -> anyhow::Result<()> {
        let signal = |signal| self.processes.iter().try_for_each(|process| process.signal(signal));
        match &self.method {
            Method::Admin(kind) => {
                retry(START_TIMEOUT, async || self.start(kind, false).await).await
            }
            Method::Untimed(kind) => {
                let cluster = self.stage.cluster()?;
                let start = async |node: &u64| {
                    Admin::of_node(&cluster, *node)?.untimed_fault(kind, true).await
                };
                try_join_all(self.nodes.iter().map(start)).await.map(drop)
            }
            Method::Command(command) => self.stage.operator.stop_nodes(command, &self.nodes).await,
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
    pub async fn unaffected(&self, timeout: Duration) -> anyhow::Result<Vec<u64>> {
        let kind = match &self.method {
            Method::Admin(kind) | Method::Untimed(kind) => kind,
            Method::Command(_) | Method::Kill => &FaultKind::Crash,
            Method::Stop | Method::DropPackets => &FaultKind::Blackhole,
        };
        effect::unaffected(self.stage, kind, &self.nodes, timeout).await
    }

    pub async fn end(&self) -> anyhow::Result<()> {
        if let Some(old_disk) = &self.old_disk {
            old_disk.roll_back(self.stage).await?;
        }
        self.stage.operator.end_fault(&self.id).await
    }

    async fn locate(&self) -> anyhow::Result<Vec<Process>> {
        let cluster = self.stage.cluster()?;
        let locate = async |id: &u64| {
            let process = Process::find(cluster.node(*id)?).await;
            process.with_context(|| format!("node {id} no longer runs on this host"))
        };
        try_join_all(self.nodes.iter().map(locate)).await
    }

    async fn start(&self, kind: &FaultKind, dry_run: bool) -> anyhow::Result<()> {
        let requests = self.requests(kind, dry_run);
        let start = async |(nodes, request): &(Vec<u64>, StartFault)| {
            admin::all_accepted(self.stage.faults.send_start(nodes, request).await)
        };
        try_join_all(requests.iter().map(start)).await.map(drop)
    }

    /// For each target the request, and the nodes that it goes to.
    fn requests(&self, kind: &FaultKind, dry_run: bool) -> Vec<(Vec<u64>, StartFault)> {
        let mut kind = kind.clone();
        // The drill's table does not exist yet when the fault is checked.
        if let FaultKind::PauseReplication { tables } = &mut kind
            && !dry_run
        {
            tables.push(self.stage.table.clone());
        }
        let duration_ms = u64::try_from(self.deadline.as_millis()).unwrap_or(u64::MAX);
        let request = |target: &Target| {
            let fault = Fault { id: self.id.clone(), kind: kind.clone(), target: target.clone() };
            let involved = self.stage.survey.nodes.iter().filter(|at| fault.involves(at));
            (
                involved.map(|at: &Location| at.node).collect(),
                StartFault { fault, duration_ms, dry_run },
            )
        };
        self.targets.iter().map(request).collect()
    }
}

/// The most realistic method that the cluster and the command line allow, with a warning if it is a substitute.
fn choose(
    stage: &Stage,
    disruption: &Disruption,
    nodes: &[u64],
) -> anyhow::Result<(Method, Option<String>)> {
    let cluster = stage.cluster()?;
    // The cluster can end only the faults of its admin API that have a deadline.
    let is_attended = !stage.common.schedule.unattended;
    let is_local = is_attended && nodes.iter().all(|node| stage.survey.local.contains(node));
    let can_restart = stage.operator.access.start_node.is_some() || cluster.control.is_some();
    let kills = matches!(
        disruption,
        Disruption::Kill | Disruption::OldDisk | Disruption::Admin(FaultKind::Crash)
    );
    if let Some(command) = stage.common.stop_node.clone().filter(|_| kills) {
        ensure!(can_restart, "--stop-node needs --start-node to undo it");
        let warning = "--stop-node and --start-node cannot be checked in advance, and a node that they stop has no deadline";
        return Ok((Method::Command(command), Some(warning.to_owned())));
    }
    let foreign = nodes.iter().find(|id| {
        !stage.survey.local.contains(id) && cluster.node(**id).is_ok_and(|node| node.pid.is_some())
    });
    let why_no_signal = match foreign {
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
    let substitute = |kind: FaultKind| {
        let name = kind.name();
        let (method, warning) =
            through_admin_api(stage, kind, nodes).with_context(|| why_no_signal.clone())?;
        Ok((
            method,
            warning.or(Some(format!(
                "{why_no_signal}, so a {name} fault is injected instead of a signal"
            ))),
        ))
    };
    match disruption {
        Disruption::Admin(kind) => through_admin_api(stage, kind.clone(), nodes),
        Disruption::Kill | Disruption::OldDisk if is_local && can_restart => {
            Ok((Method::Kill, None))
        }
        Disruption::Stop if is_local => Ok((Method::Stop, None)),
        Disruption::DropPackets if is_local => Ok((Method::DropPackets, None)),
        Disruption::Kill => substitute(FaultKind::Crash),
        Disruption::Stop => substitute(FaultKind::Blackhole),
        Disruption::OldDisk | Disruption::DropPackets => {
            bail!("this fault needs the nodes' processes on this host, but {why_no_signal}")
        }
    }
}

fn through_admin_api(
    stage: &Stage,
    kind: FaultKind,
    nodes: &[u64],
) -> anyhow::Result<(Method, Option<String>)> {
    let cluster = stage.cluster()?;
    let needs_peers = matches!(kind, FaultKind::Isolate { traffic } if traffic != Traffic::Control);
    ensure!(
        !needs_peers || nodes.len() < stage.survey.nodes.len(),
        "the cluster has no other node"
    );
    let is_pause = matches!(kind, FaultKind::PauseReplication { .. });
    ensure!(!is_pause || cluster.regions.len() > 1, "the cluster has no other region");
    let mut involved =
        stage.survey.nodes.iter().map(|at| at.node).filter(|node| is_pause || nodes.contains(node));
    let Some(refusing) = involved.find(|node| !stage.survey.allow_faults.contains(node)) else {
        return Ok((Method::Admin(kind), None));
    };
    let has_untimed_route = match kind {
        FaultKind::Blackhole => true,
        FaultKind::Clock { .. } | FaultKind::FullDisk => cluster.control.is_some(),
        _ => false,
    };
    let or_commands = if kind == FaultKind::Crash && !stage.common.schedule.unattended {
        ", or give --stop-node and --start-node"
    } else {
        ""
    };
    ensure!(
        stage.scenario.is_preset && has_untimed_route && !stage.common.schedule.unattended,
        "node {refusing} does not accept faults: set allow_faults = true in its configuration and restart it{or_commands}"
    );
    let warning = format!(
        "node {refusing} does not have allow_faults = true, so the {} fault has no deadline: if this drill is killed, \
         it lasts until `meridian drill cleanup`",
        kind.name()
    );
    Ok((Method::Untimed(kind), Some(warning)))
}
