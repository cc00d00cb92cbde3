//! A drill's access to a cluster, and the undoing of what its journal records.
//!
//! # Invariants
//!
//! - Undoing is idempotent, and touches only the faults, regions and tables in the journal.
//! - One change that cannot be undone does not keep the others from being undone.
//! - Once its lease is revoked, a drill leaves the regions to the cluster.
//!
//! Tested by `rehearsal.rs`, and on real processes by `tests/operations/drills/test_killed_drill.py`.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use futures_util::future::join_all;
use meridian_admin::calls::Call;
use meridian_admin::drill_claims::{ChangedByOthers, unrestored_write_regions_warning};
use meridian_admin::fault::StopFault;
use meridian_client::cluster_file::Cluster;
use tokio::sync::RwLock;

use super::departures::Departures;
use super::journal::{Journal, Undo};
use super::lease::{self, Lease};
use crate::cli::args::AccessArgs;
use crate::cluster::admin::{self, Admin};
use crate::cluster::process::{self, Signal};
use crate::faults::netns;
use crate::legacy;
use crate::workload::load::{eventually, retry};
use crate::workload::table;

/// Longest wait for a node to respond again.
const NODE_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest wait for a node to serve again.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout for a command that stops or starts a node.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// How a cluster is reached.
#[derive(Debug, Clone)]
pub struct Access {
    /// The cluster file. It is read for each use, because a playground rewrites it.
    pub file: PathBuf,
    pub secret_file: Option<PathBuf>,
    /// `--start-node`.
    pub start_node: Option<String>,
    /// The regions that [`Access::cluster`] omits even if the file lists them, because they serve no clients.
    pub witnesses: Vec<String>,
}

impl Access {
    pub fn new(file: PathBuf, args: &AccessArgs) -> Access {
        Access {
            file,
            secret_file: args.cluster_secret_file.clone(),
            start_node: args.start_node.clone(),
            witnesses: Vec::new(),
        }
    }

    pub fn cluster(&self) -> anyhow::Result<Cluster> {
        let mut cluster = Cluster::read_validated(&self.file, self.secret_file.as_deref())?;
        cluster.regions.retain(|region| !self.witnesses.contains(&region.name));
        Ok(cluster)
    }
}

pub struct Operator {
    pub access: Access,
    pub journal: Journal,
    /// Where the responses of failbacks are saved.
    pub(super) output: PathBuf,
    /// Whether stranded writes are also printed, because the log of a scheduled drill can outlive its files.
    pub(super) logs_stranded_writes: bool,
    pub(super) departures: RefCell<Departures>,
    /// Warnings that the undo reports.
    pub(super) notices: RefCell<BTreeSet<String>>,
    /// The regions whose failback was requested without a response, each with its epoch before the first request.
    pub(super) unanswered_failbacks: RefCell<BTreeMap<String, u64>>,
    /// Held for reading by each running `--stop-node`.
    stopping: Arc<RwLock<()>>,
    lease: RefCell<Option<Rc<Lease>>>,
    /// Whether a fault will hit a region that the cluster's copy of the journal may not list yet.
    pub(super) has_unplanned_fault: Cell<bool>,
}

/// What [`Operator::undo`] did not undo.
#[derive(Debug, Default)]
pub struct UndoResult {
    /// Faults and regions that could not be restored.
    pub errors: Vec<String>,
    /// Tables that could not be deleted.
    pub tables: Vec<String>,
    /// What the operator should know: regions that were left alone, and the results of failbacks.
    pub warnings: Vec<String>,
    /// The regions that are out of service, and that the drill must leave to the operator.
    pub awaiting_failback: Vec<String>,
}

impl UndoResult {
    pub fn is_empty(&self) -> bool {
        self.errors.is_empty() && self.tables.is_empty()
    }
}

impl Operator {
    pub fn new(access: Access, journal: Journal, output: PathBuf) -> Operator {
        Operator {
            access,
            journal,
            output,
            logs_stranded_writes: false,
            departures: RefCell::default(),
            notices: RefCell::default(),
            unanswered_failbacks: RefCell::default(),
            stopping: Arc::default(),
            lease: RefCell::default(),
            has_unplanned_fault: Cell::new(false),
        }
    }

    /// Keeps a warning for the report, however the drill ends. Returns whether it is new.
    pub fn add_notice(&self, warning: String) -> bool {
        self.notices.borrow_mut().insert(warning)
    }

    /// Begins to renew the lease that the journal names, if any.
    pub(super) fn keep_renewing_lease(&self) -> anyhow::Result<()> {
        if let Some(terms) = self.journal.changes().lease {
            let lease =
                Lease::start_renewing(&self.access.cluster()?, terms, self.journal.subscribe())?;
            self.lease.replace(Some(Rc::new(lease)));
        }
        Ok(())
    }

    pub(super) fn lease(&self) -> Option<Rc<Lease>> {
        self.lease.borrow().clone()
    }

    /// Returns when the cluster has the journal's claims, if it keeps them.
    pub(super) async fn publish(&self) -> anyhow::Result<()> {
        let Some(lease) = self.lease() else { return Ok(()) };
        lease.publish().await
    }

    /// Attaches the lease to a call, so that a node refuses the call once the lease is revoked.
    pub(super) fn attach_lease<R>(&self, call: Call<R>) -> Call<R> {
        match self.lease() {
            Some(lease) => call.for_drill(lease.id()),
            None => call,
        }
    }

    /// Journals what the steps of a trial can change, so that injecting a fault needs no quorum of the global group.
    /// `planned` has the regions that the trial's faults will hit.
    pub async fn begin_trial(&self, planned: BTreeSet<String>) -> anyhow::Result<()> {
        self.record_write_regions().await?;
        self.journal.record(|changes| changes.planned = planned)?;
        retry(NODE_TIMEOUT, async || self.publish().await).await
    }

    /// Checks the lease between journaling a fault and starting it. Fails if the lease may have expired, for example
    /// after a pause of this process.
    pub async fn check_lease_for_fault(&self) -> anyhow::Result<()> {
        let Some(lease) = self.lease() else { return Ok(()) };
        if self.has_unplanned_fault.take() {
            retry(NODE_TIMEOUT, async || lease.publish().await).await?;
        }
        lease.check().await
    }

    /// If the lease is revoked, waits for the cluster's undo, and returns what the cluster reports about it.
    async fn defer_to_cluster(&self) -> anyhow::Result<Option<String>> {
        let Some(lease) = self.lease() else { return Ok(None) };
        // Without a majority this fails, and the undo learns of a revocation when it changes a region.
        let _ = lease.renew().await;
        if !lease.is_revoked() {
            return Ok(None);
        }
        let run = lease::await_undo(&self.access.cluster()?, lease.id()).await?;
        match run.filter(|run| !run.is_undo_abandoned) {
            Some(run) => {
                self.journal.record(|changes| changes.claims.regions.clear())?;
                Ok(run.reason)
            }
            // The drill continues the undo without a lease. Its claims still prevent it from reverting changes by
            // others.
            None => {
                self.lease.take();
                Ok(None)
            }
        }
    }

    /// Runs `--stop-node` for all nodes concurrently. The commands survive a cancellation and Ctrl-C. A remote stop
    /// would continue anyway, and could take effect after the undo had found the node running and not restarted it.
    pub async fn stop_nodes(&self, command: &str, nodes: &[u64]) -> anyhow::Result<()> {
        let running = Arc::clone(&self.stopping).read_owned().await;
        let command = command.to_owned();
        let nodes = nodes.to_vec();
        let stopped = tokio::spawn(async move {
            let stop = |node| {
                process::shell(
                    &command,
                    Some(node),
                    COMMAND_TIMEOUT,
                    process::ProcessGroup::Separate,
                )
            };
            let ended = join_all(nodes.into_iter().map(stop)).await;
            drop(running);
            ended.into_iter().collect()
        });
        stopped.await?
    }

    /// Ends a fault, and returns when its nodes respond on their admin ports.
    pub async fn end_fault(&self, id: &str) -> anyhow::Result<()> {
        let Some(undo) = self.journal.changes().faults.remove(id) else { return Ok(()) };
        let cluster = self.access.cluster()?;
        match undo {
            Undo::StopFault { nodes } => {
                let client = admin::fault_client(&cluster)?;
                let request = StopFault { id: Some(id.to_owned()) };
                // A node refuses connections for a moment when it leaves a crash fault.
                let stop =
                    async || admin::ensure_all_accepted(client.send_stop(&nodes, &request).await);
                retry(NODE_TIMEOUT, stop).await?;
            }
            Undo::StopUntimedFault { fault, nodes } => {
                let stop = async |node: &u64| {
                    let admin = Admin::of_node(&cluster, *node)?;
                    retry(NODE_TIMEOUT, async || legacy::stop_untimed_fault(&admin, &fault).await)
                        .await
                };
                join_all(nodes.iter().map(stop))
                    .await
                    .into_iter()
                    .collect::<anyhow::Result<()>>()?;
            }
            Undo::StartNodes { nodes } => self.start_nodes(&nodes).await?,
            Undo::Continue { processes } => {
                for process in processes.iter().filter(|process| process.is_running()) {
                    process.signal(Signal::CONT)?;
                }
            }
            Undo::PassPackets { processes } => {
                for process in processes.iter().filter(|process| process.is_running()) {
                    netns::pass_packets(process.pid).await?;
                }
            }
        }
        self.journal.record(|changes| drop(changes.faults.remove(id)))
    }

    /// Starts those of the nodes that are down; a service manager may have restarted some already.
    pub async fn start_nodes(&self, nodes: &[u64]) -> anyhow::Result<()> {
        drop(self.stopping.write().await);
        let mut errors = Vec::new();
        for node in nodes {
            let started = self.start_node(*node).await;
            errors.extend(
                started.err().map(|error| format!("cannot restart node {node}: {error:#}")),
            );
        }
        ensure!(errors.is_empty(), "{}", errors.join("; "));
        self.await_health(nodes, "/health/live", NODE_TIMEOUT).await
    }

    async fn start_node(&self, node: u64) -> anyhow::Result<()> {
        let cluster = self.access.cluster()?;
        if Admin::of_node(&cluster, node)?.get_succeeds("/health/live").await {
            return Ok(());
        }
        match &self.access.start_node {
            Some(command) => {
                process::shell(
                    command,
                    Some(node),
                    COMMAND_TIMEOUT,
                    process::ProcessGroup::Inherited,
                )
                .await
            }
            None if cluster.control.is_some() => {
                let words = ["admin", "node", "start", &node.to_string()];
                let start = process::run_meridian(&self.access.file, &words);
                let started = tokio::time::timeout(COMMAND_TIMEOUT, start).await;
                started.context("the playground does not respond")?.map(drop)
            }
            None => Err(anyhow!("start it by hand, or give --start-node COMMAND")),
        }
    }

    /// Waits until the nodes serve clients.
    pub async fn await_ready(&self, nodes: &[u64]) -> anyhow::Result<()> {
        self.await_health(nodes, "/health/ready", READY_TIMEOUT).await
    }

    async fn await_health(
        &self,
        nodes: &[u64],
        path: &str,
        timeout: Duration,
    ) -> anyhow::Result<()> {
        let cluster = self.access.cluster()?;
        for node in nodes {
            let admin = Admin::of_node(&cluster, *node)?;
            let is_healthy = eventually(timeout, async || admin.get_succeeds(path).await).await;
            ensure!(is_healthy, "node {node} did not pass {path} within {timeout:?}; see its log");
        }
        Ok(())
    }

    /// Ends the faults, returns the regions to service and deletes the tables. The journal is deleted if nothing
    /// remains to be done.
    pub async fn undo(&self) -> UndoResult {
        let changes = self.journal.changes();
        let mut remainder = UndoResult::default();
        let ended = join_all(changes.faults.keys().map(|id| self.end_fault(id))).await;
        for (id, ended) in changes.faults.keys().zip(ended) {
            remainder
                .errors
                .extend(ended.err().map(|error| format!("cannot end fault {id}: {error:#}")));
        }
        match self.defer_to_cluster().await {
            Ok(reason) => remainder.warnings.extend(reason),
            Err(error) => {
                remainder.errors.push(format!("{error:#}"));
                return remainder;
            }
        }
        let changes = self.journal.changes();
        for (region, _) in changes.regions.iter().filter(|(_, claim)| claim.disrupted) {
            let restore = async {
                self.restore_region(region).await?;
                self.restore_write_regions(region).await
            };
            match restore.await {
                Ok(()) => {}
                Err(error) if error.is::<ChangedByOthers>() => {
                    remainder.warnings.push(error.to_string());
                    let claims = self.journal.changes().claims;
                    remainder.warnings.extend(unrestored_write_regions_warning(&claims, region));
                    if self.needs_failback(region).await.unwrap_or(true) {
                        remainder.awaiting_failback.push(region.clone());
                    }
                }
                Err(error) => remainder.errors.push(format!("{error:#}")),
            }
        }
        // Without claims, the drill has not begun, or the cluster has undone it.
        if !changes.regions.is_empty() {
            for name in self.unexplained_failovers().await {
                remainder.warnings.push(format!(
                    "the router has left {name}, which the drill did not disrupt; when it is healthy, \
                     `meridian failback {name}` returns it to service"
                ));
                remainder.awaiting_failback.push(name);
            }
        }
        remainder.warnings.extend(self.notices.take());
        for name in &changes.tables {
            let deleted = self.delete_table(name).await;
            remainder.tables.extend(
                deleted.err().map(|error| format!("cannot delete table {name}: {error:#}")),
            );
        }
        if remainder.is_empty() {
            self.journal.delete();
        }
        remainder
    }

    /// Records a table that is about to be created. The cluster knows it by its name, which begins with the drill's.
    pub fn record_table(&self, name: &str) -> anyhow::Result<()> {
        self.journal.record(|changes| changes.tables.push(name.to_owned()))
    }

    pub async fn delete_table(&self, name: &str) -> anyhow::Result<()> {
        // The deletion reports the error if a remaining route prevents it.
        if let Err(error) = self.clear_route(name).await {
            tracing::debug!(table = name, %error, "cannot remove the table's route");
        }
        table::delete(&self.access.cluster()?, name).await?;
        self.forget_table(name)
    }

    /// Records that a table does not exist.
    pub(super) fn forget_table(&self, name: &str) -> anyhow::Result<()> {
        self.journal.record(|changes| changes.tables.retain(|table| table != name))
    }
}
