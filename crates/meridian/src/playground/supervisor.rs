//! Starts, monitors, restarts and stops the node processes of a playground.
//!
//! # Invariants
//!
//! - `cluster.json` always names the last process of each node, and is replaced atomically.
//! - After [`Supervisor::stop`] no child runs.

use super::args::PlaygroundArgs;
use super::child::ChildProcess;
use super::shape::{NodeSlot, Shape, loopback_address};
use crate::node::dev_triggers::{self, Destinations};
use crate::node::launch::PLAYGROUND_VARIABLE;
use anyhow::{Context, bail};
use async_trait::async_trait;
use meridian_admin::Body;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_admin::client::AdminClient;
use meridian_admin::types::NodeStarted;
use meridian_client::cluster_file::{Cluster, Node, Region};
use meridian_client::tls::directory::issue_for_loopback;
use meridian_client::tls::{Part, Tls, TlsMode};
use meridian_config::{TlsConfig, VaultConfig};
use meridian_derive::ThreadSafe;
use meridian_drill::cluster::playground::VAULT as PLAYGROUND_VAULT;
use meridian_runtime::threads::WORKERS_VARIABLE;
use meridian_server::process::replace_file;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::sync::{Mutex, mpsc};
use tokio::time::Instant;

/// Timeout for a new process to respond to `/health/live`.
const LIVE_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between polls while waiting for a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Timeout for one poll.
const POLL_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for a killed child to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);
/// A child that has not exited this long after SIGTERM is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The capacity of the channel that reports the exits of children.
const PENDING_EXITS_MAX: usize = 1024;

/// The owner of a playground's node processes.
#[derive(ThreadSafe)]
pub(super) struct Supervisor {
    folder: PathBuf,
    vault: VaultConfig,
    /// The destinations that `--trigger` defines.
    destinations: Destinations,
    program: PathBuf,
    latency: Duration,
    /// The file of the access keys of clients.
    credentials: Option<PathBuf>,
    /// The rate limit of restores on each node; 0 means no limit.
    restore_bytes_per_s_max: u64,
    split_bytes: u64,
    /// Whether clients must sign requests even without a `credentials` file.
    require_access_keys: bool,
    /// Whether all connections use TLS.
    is_encrypted: bool,
    shape: Shape,
    /// The lock serializes the starts of nodes and the writes of `cluster.json`.
    inner: Mutex<Inner>,
    exits: mpsc::Sender<(u64, ChildProcess)>,
}

struct Inner {
    children: BTreeMap<u64, ChildProcess>,
    /// The content of `cluster.json`, or `None` until it is published. Every change is written to the file.
    cluster: Option<Cluster>,
    stopping: bool,
}

/// The number of worker threads for each of `nodes` nodes that share this machine. More threads than cores would only
/// add context switches. On two cores, with three nodes and 1,000 writes per second, one thread per node instead of
/// two reduced the 99th percentile of latency from 20 to 16 ms.
fn threads_per_node(nodes: usize) -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    (cores / nodes.max(1)).max(1)
}

/// Whether any node of a region has a process.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RegionProcesses {
    Running,
    Ended,
}

/// Where clients and operators reach the routers.
pub(super) struct RouterAddresses {
    pub(super) clients: SocketAddr,
    pub(super) regional: Option<SocketAddr>,
    pub(super) admins: Vec<SocketAddr>,
}

/// Writes a configuration file. The settings of a layout override those in `config`.
pub(super) fn write_config(
    file: &Path,
    mut config: String,
    settings: Option<toml::Table>,
) -> anyhow::Result<()> {
    if let Some(settings) = settings {
        let mut table: toml::Table = toml::from_str(&config)?;
        table.extend(settings);
        config = toml::to_string(&table)?;
    }
    replace_file(file, config.as_bytes())
        .with_context(|| format!("cannot write {}", file.display()))
}

impl Supervisor {
    /// Creates a supervisor whose data is in `folder`, and a receiver that yields each child that exits.
    pub(super) fn new(
        shape: Shape,
        folder: &Path,
        args: &PlaygroundArgs,
        credentials: Option<PathBuf>,
    ) -> anyhow::Result<(Self, mpsc::Receiver<(u64, ChildProcess)>)> {
        let program = std::env::current_exe().context("the path of this binary is unknown")?;
        let (exits, ended) = mpsc::channel(PENDING_EXITS_MAX);
        let inner = Inner { children: BTreeMap::new(), cluster: None, stopping: false };
        let vault = args.vault_dir.clone().unwrap_or_else(|| folder.join("vault"));
        let supervisor = Supervisor {
            folder: folder.to_owned(),
            vault: crate::node::archive::ensure_vault(&vault)?,
            destinations: dev_triggers::destinations(&args.trigger, None, false)?,
            program,
            latency: args.latency,
            credentials,
            restore_bytes_per_s_max: args.restore_bytes_per_s_max,
            split_bytes: args.split_bytes,
            require_access_keys: args.require_access_keys,
            is_encrypted: args.tls,
            shape,
            inner: Mutex::new(inner),
            exits,
        };
        Ok((supervisor, ended))
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    /// The path of `cluster.json`.
    pub(super) fn cluster_file(&self) -> PathBuf {
        self.folder.join("cluster.json")
    }

    fn node_folder(&self, id: u64) -> PathBuf {
        self.folder.join("nodes").join(id.to_string())
    }

    /// The path of a node's log.
    pub(super) fn log_file(&self, id: u64) -> PathBuf {
        self.node_folder(id).join("node.log")
    }

    /// The initial nodes, and the spare nodes that have been started in this or an earlier run.
    pub(super) fn slots(&self) -> impl Iterator<Item = NodeSlot> + '_ {
        let started = self.shape.spares().filter(|slot| self.node_folder(slot.id).exists());
        self.shape.nodes().chain(started)
    }

    /// Starts every node and waits until each process responds.
    pub(super) async fn start_all(&self) -> anyhow::Result<()> {
        let slots: Vec<NodeSlot> = self.slots().collect();
        {
            let mut inner = self.inner.lock().await;
            for slot in &slots {
                self.spawn(&mut inner, slot).await?;
            }
        }
        for slot in &slots {
            self.wait_until_live(slot).await?;
        }
        Ok(())
    }

    async fn spawn(&self, inner: &mut Inner, slot: &NodeSlot) -> anyhow::Result<u32> {
        if inner.stopping {
            bail!("the playground is shutting down");
        }
        let folder = self.node_folder(slot.id);
        std::fs::create_dir_all(&folder)
            .with_context(|| format!("cannot create {}", folder.display()))?;
        // All nodes share one archive, as they would in production.
        let archive = crate::node::archive::config_in(&self.folder);
        crate::node::archive::ensure_key(&archive)?;
        if let Some(folder) = meridian_stores::folder_of(&archive.store) {
            meridian_storage::ensure_dir(&folder)?;
        }
        let data = folder.join("data");
        let buckets = crate::node::buckets::folder_in(&self.folder);
        let mut config = self.shape.node_config(slot, data, archive, buckets, self.latency);
        config.credentials_file.clone_from(&self.credentials);
        config.require_access_keys = self.require_access_keys;
        config.restore_bytes_per_s_max = self.restore_bytes_per_s_max;
        config.split_bytes = self.split_bytes;
        config.vaults = [(PLAYGROUND_VAULT.to_owned(), self.vault.clone())].into();
        config.destinations.clone_from(&self.destinations);
        config.tls = self.tls(&format!("node-{}", slot.id), Part::Node(slot.id))?;
        let file = folder.join("node.toml");
        let settings = self.shape.layout_region(&slot.region).map(|region| region.node_settings);
        write_config(&file, config.to_toml(), settings)?;
        let child = self.launch("serve", &file).await?;
        let watched = child.clone();
        let id = slot.id;
        let exits = self.exits.clone();
        tokio::spawn(async move {
            watched.wait().await;
            // The receiver is gone if the playground is stopping.
            let _ = exits.send((id, watched)).await;
        });
        let pid = child.pid();
        inner.children.insert(slot.id, child);
        Ok(pid)
    }

    /// Runs `meridian SUBCOMMAND` with a configuration file. Its log is beside that file.
    pub(super) async fn launch(
        &self,
        subcommand: &str,
        config: &Path,
    ) -> anyhow::Result<ChildProcess> {
        let log = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(config.with_extension("log"));
        let mut command = Command::new(&self.program);
        command.args([subcommand, "--config"]).arg(config);
        command.env(PLAYGROUND_VARIABLE, "1");
        if std::env::var_os(WORKERS_VARIABLE).is_none() {
            command.env(WORKERS_VARIABLE, threads_per_node(self.shape.nodes().count()).to_string());
        }
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log.context("cannot open the log file")?);
        ChildProcess::start(command).await
    }

    /// Waits until the region has a running node, or until it has none.
    pub(super) async fn await_region(&self, region: &str, state: RegionProcesses) {
        let slots = self.shape.nodes().chain(self.shape.spares());
        let ids = Vec::from_iter(slots.filter(|slot| slot.region == region).map(|slot| slot.id));
        loop {
            let inner = self.inner.lock().await;
            let is_running = ids
                .iter()
                .filter_map(|id| inner.children.get(id))
                .any(|child| child.exit_status().is_none());
            drop(inner);
            if is_running == (state == RegionProcesses::Running) {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The TLS configuration of a node or the router. It has a certificate only if the playground uses TLS.
    pub(super) fn tls(&self, name: &str, part: Part) -> anyhow::Result<TlsConfig> {
        if !self.is_encrypted {
            return Ok(TlsConfig::default());
        }
        let files = issue_for_loopback(&self.folder.join("tls"), name, part)?;
        let tls = Tls::read(files).map_err(|problem| anyhow::anyhow!(problem.text))?;
        Ok(TlsConfig::everywhere(TlsMode::Required, tls))
    }

    /// The URL of a listener of this playground.
    pub(super) fn url(&self, address: SocketAddr) -> String {
        let scheme = if self.is_encrypted { "https" } else { "http" };
        format!("{scheme}://{address}")
    }

    /// Waits until a node's process responds to `/health/live`.
    async fn wait_until_live(&self, slot: &NodeSlot) -> anyhow::Result<()> {
        let admin = self.admin(slot, POLL_TIMEOUT);
        let deadline = Instant::now() + LIVE_TIMEOUT;
        while Instant::now() < deadline {
            if admin.get_succeeds("/health/live").await {
                return Ok(());
            }
            let child = self.inner.lock().await.children.get(&slot.id).cloned();
            if let Some(status) = child.and_then(|c| c.exit_status()) {
                bail!(
                    "node {} ended with {status}; its log ends with:\n{}",
                    slot.id,
                    self.log_tail(slot.id)
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        bail!("node {} does not respond to {} after {LIVE_TIMEOUT:?}", slot.id, admin.address())
    }

    /// The last lines of a node's log.
    pub(super) fn log_tail(&self, id: u64) -> String {
        let log = std::fs::read(self.log_file(id)).unwrap_or_default();
        let log = String::from_utf8_lossy(&log).into_owned();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(5)..].join("\n")
    }

    /// Describes the cluster in `cluster.json`.
    pub(super) async fn publish(
        &self,
        routers: &RouterAddresses,
        control: SocketAddr,
    ) -> anyhow::Result<Cluster> {
        let mut inner = self.inner.lock().await;
        let admins = Vec::from_iter(routers.admins.iter().map(|address| self.url(*address)));
        let cluster = Cluster {
            router: self.url(routers.clients),
            router_is_balancer: self.shape.layout.is_some(),
            router_regional: routers.regional.map(|address| self.url(address)),
            router_admin: admins.first().cloned(),
            router_admins: if admins.len() > 1 { admins } else { Vec::new() },
            control: Some(self.url(control)),
            regions: self.regions(&inner.children),
            secret: None,
        };
        self.write(&cluster)?;
        inner.cluster = Some(cluster.clone());
        Ok(cluster)
    }

    fn regions(&self, children: &BTreeMap<u64, ChildProcess>) -> Vec<Region> {
        let regions = self.shape.all_regions().map(|name| {
            let nodes: Vec<Node> = self
                .slots()
                .filter(|slot| slot.region == *name)
                .map(|slot| Node {
                    id: slot.id,
                    pid: children.get(&slot.id).map(ChildProcess::pid),
                    endpoint: self.url(loopback_address(slot.ports.client)),
                    admin: self.url(loopback_address(slot.ports.admin)),
                    data_dir: self.node_folder(slot.id).join("data").display().to_string(),
                })
                .collect();
            let endpoints = nodes.iter().map(|n| n.endpoint.clone()).collect();
            Region { name: name.clone(), endpoints, nodes }
        });
        regions.collect()
    }

    fn write(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let file = self.cluster_file();
        let mut text = serde_json::to_string_pretty(cluster)?;
        text.push('\n');
        replace_file(&file, text.as_bytes())
            .with_context(|| format!("cannot write the cluster file {}", file.display()))
    }

    /// Starts a node that has exited, or a spare node, and returns when its process responds.
    async fn restart(&self, id: u64) -> Result<NodeStarted, AdminError> {
        let slot = self.shape.nodes().chain(self.shape.spares()).find(|slot| slot.id == id);
        let slot = slot.ok_or_else(|| AdminError::NotFound(format!("there is no node {id}")))?;
        let failed = |error: anyhow::Error| AdminError::Unavailable(format!("{error:#}"));
        let old = self.inner.lock().await.children.get(&id).cloned();
        if let Some(old) = old {
            // A process that was just killed may not have exited yet.
            let _ = tokio::time::timeout(KILL_TIMEOUT, old.wait()).await;
        }
        let pid = {
            let mut inner = self.inner.lock().await;
            if inner.children.get(&id).is_some_and(|child| child.exit_status().is_none()) {
                return Err(AdminError::Refused(format!("node {id} is running")));
            }
            let pid = self.spawn(&mut inner, &slot).await.map_err(failed)?;
            let regions = self.regions(&inner.children);
            if let Some(cluster) = &mut inner.cluster {
                cluster.regions = regions;
                self.write(cluster).map_err(failed)?;
            }
            pid
        };
        tracing::info!(node = id, pid, "node started");
        self.wait_until_live(&slot).await.map_err(failed)?;
        Ok(NodeStarted { node: id, pid })
    }

    /// Whether a child's exit should be reported. False if the node has been restarted or the playground is stopping.
    pub(super) async fn is_unexpected_exit(&self, id: u64, ended: &ChildProcess) -> bool {
        let inner = self.inner.lock().await;
        !inner.stopping && inner.children.get(&id).is_some_and(|c| c.pid() == ended.pid())
    }

    /// Sends SIGTERM to every child, and waits. The children that remain after [`STOP_TIMEOUT`], or when `force`
    /// completes, receive SIGKILL.
    pub(super) async fn stop(&self, force: impl Future<Output = ()>) {
        let children: Vec<ChildProcess> = {
            let mut inner = self.inner.lock().await;
            inner.stopping = true;
            inner.children.values().cloned().collect()
        };
        let signal_all = |signal| children.iter().for_each(|child| child.signal(signal));
        signal_all(Signal::TERM);
        // A suspended process handles SIGTERM only after it resumes.
        signal_all(Signal::CONT);
        let ended = async {
            for child in &children {
                child.wait().await;
            }
        };
        tokio::select! {
            () = ended => return,
            () = tokio::time::sleep(STOP_TIMEOUT) => {
                let running_count = children.iter().filter(|child| child.exit_status().is_none()).count();
                tracing::warn!(left = running_count, "nodes did not exit in time; killing them");
            }
            () = force => {}
        }
        signal_all(Signal::KILL);
        for child in &children {
            child.wait().await;
        }
    }

    /// The admin client of a node.
    pub(super) fn admin(&self, slot: &NodeSlot, timeout: Duration) -> AdminClient {
        AdminClient::new(&self.url(loopback_address(slot.ports.admin)), None, timeout)
    }

    pub(super) fn destinations(&self) -> &Destinations {
        &self.destinations
    }

    pub(super) fn shape(&self) -> &Shape {
        &self.shape
    }

    async fn status(&self) -> Value {
        let inner = self.inner.lock().await;
        let nodes = self.slots().map(|slot| {
            let child = inner.children.get(&slot.id);
            json!({
                "node": slot.id,
                "region": slot.region,
                "pid": child.map(ChildProcess::pid),
                "ended": child.and_then(ChildProcess::exit_status),
            })
        });
        json!({ "processes": nodes.collect::<Vec<_>>() })
    }
}

#[async_trait]
impl AdminBackend for Supervisor {
    async fn ready(&self) -> Result<(), String> {
        if self.inner.lock().await.cluster.is_some() { Ok(()) } else { Err("starting".to_owned()) }
    }

    async fn call(&self, call: AdminCall) -> Result<Value, AdminError> {
        match call {
            AdminCall::Status => Ok(self.status().await),
            AdminCall::NodeStart { node } => Ok(self.restart(node).await?.to_json()),
            other => Err(AdminError::Invalid(format!("ask a node for {other:?}"))),
        }
    }
}
