//! The children of a playground: started, watched, started again, stopped.
//!
//! # Invariants
//!
//! - `cluster.json` always names the last process of each node, and is replaced atomically.
//! - After [`Supervisor::stop`] no child runs.

use super::args::PlaygroundArgs;
use super::child::Kept;
use super::shape::{Shape, Spot, local};
use crate::node::dev_triggers::{self, Destinations};
use crate::node::launch::REHEARSES;
use anyhow::{Context, bail};
use async_trait::async_trait;
use meridian_admin::Body;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_admin::client::AdminClient;
use meridian_admin::types::NodeStarted;
use meridian_client::cluster_file::{Cluster, Node, Region};
use meridian_client::tls::directory::for_this_machine;
use meridian_client::tls::{Part, Tls, TlsMode};
use meridian_derive::ThreadSafe;
use meridian_drill::cluster::playground::VAULT as PLAYGROUND_VAULT;
use meridian_server::config::{TlsConfig, VaultConfig};
use meridian_server::process::replace_file;
use meridian_server::router::Router;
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
/// Children that have not ended so long after SIGTERM are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The setting of the runtime for how many threads serve; without it as many as there are cores.
const THREADS: &str = "TOKIO_WORKER_THREADS";
/// Ends of children that may wait to be reported.
const ENDS_MAX: usize = 1024;

/// The children of a playground and what is known of them.
#[derive(ThreadSafe)]
pub(super) struct Supervisor {
    folder: PathBuf,
    vault: VaultConfig,
    /// Those of `--trigger`.
    destinations: Destinations,
    program: PathBuf,
    latency: Duration,
    /// The file of the access keys of clients.
    credentials: Option<PathBuf>,
    /// How much of a node restores may take; 0 for no limit.
    restore_bytes_per_s_max: u64,
    split_bytes: u64,
    /// Whether clients must sign requests, also without that file.
    require_access_keys: bool,
    /// Whether everything is encrypted.
    is_encrypted: bool,
    shape: Shape,
    /// One start at a time; also guards `cluster.json`.
    inner: Mutex<Inner>,
    ends: mpsc::Sender<(u64, Kept)>,
}

struct Inner {
    children: BTreeMap<u64, Kept>,
    /// Written to `cluster.json` whenever it changes, once it is there.
    cluster: Option<Cluster>,
    stopping: bool,
}

/// Threads that serve in each of some nodes that share this machine: more than there are cores would only
/// wake each other. On two cores, with three nodes and 1,000 writes a second, one thread a node instead of two
/// brought the 99th percentile from 20 to 16 ms.
fn threads_of_node(nodes: usize) -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    (cores / nodes.max(1)).max(1)
}

impl Supervisor {
    /// Supervises `shape` with its data in `folder`; ends of children are sent to the receiver.
    pub(super) fn new(
        shape: Shape,
        folder: &Path,
        args: &PlaygroundArgs,
        credentials: Option<PathBuf>,
    ) -> anyhow::Result<(Self, mpsc::Receiver<(u64, Kept)>)> {
        let program = std::env::current_exe().context("the path of this binary is unknown")?;
        let (ends, ended) = mpsc::channel(ENDS_MAX);
        let inner = Inner { children: BTreeMap::new(), cluster: None, stopping: false };
        let vault = args.vault_dir.clone().unwrap_or_else(|| folder.join("vault"));
        let supervisor = Supervisor {
            folder: folder.to_owned(),
            vault: crate::node::archive::make_vault(&vault)?,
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
            ends,
        };
        Ok((supervisor, ended))
    }

    /// Where the cluster is described.
    pub(super) fn cluster_file(&self) -> PathBuf {
        self.folder.join("cluster.json")
    }

    fn node_folder(&self, id: u64) -> PathBuf {
        self.folder.join("nodes").join(id.to_string())
    }

    /// Where a node's log goes.
    pub(super) fn log_file(&self, id: u64) -> PathBuf {
        self.node_folder(id).join("node.log")
    }

    /// The nodes of the shape, and those that have been started in addition, now or in an earlier run.
    pub(super) fn spots(&self) -> impl Iterator<Item = Spot> + '_ {
        let started = self.shape.spares().filter(|spot| self.node_folder(spot.id).exists());
        self.shape.nodes().chain(started)
    }

    /// Starts every node and waits until each process answers.
    pub(super) async fn start_all(&self) -> anyhow::Result<()> {
        let spots: Vec<Spot> = self.spots().collect();
        {
            let mut inner = self.inner.lock().await;
            for spot in &spots {
                self.spawn(&mut inner, spot).await?;
            }
        }
        for spot in &spots {
            self.live(spot).await?;
        }
        Ok(())
    }

    async fn spawn(&self, inner: &mut Inner, spot: &Spot) -> anyhow::Result<u32> {
        if inner.stopping {
            bail!("the playground is shutting down");
        }
        let folder = self.node_folder(spot.id);
        std::fs::create_dir_all(&folder)
            .with_context(|| format!("cannot create {}", folder.display()))?;
        // All nodes have the one archive, as nodes on machines of their own would.
        let archive = crate::node::archive::config_in(&self.folder);
        crate::node::archive::make_key(&archive)?;
        if let Some(folder) = meridian_stores::folder_of(&archive.store) {
            meridian_storage::ensure_dir(&folder)?;
        }
        let data = folder.join("data");
        let buckets = crate::node::buckets::folder_in(&self.folder);
        let mut config = self.shape.node_config(spot, data, archive, buckets, self.latency);
        config.credentials_file.clone_from(&self.credentials);
        config.require_access_keys = self.require_access_keys;
        config.restore_bytes_per_s_max = self.restore_bytes_per_s_max;
        config.split_bytes = self.split_bytes;
        config.vaults = [(PLAYGROUND_VAULT.to_owned(), self.vault.clone())].into();
        config.destinations.clone_from(&self.destinations);
        config.tls = self.tls(&format!("node-{}", spot.id), Part::Node(spot.id))?;
        let file = folder.join("node.toml");
        replace_file(&file, config.to_toml().as_bytes())
            .with_context(|| format!("cannot write {}", file.display()))?;
        let log =
            std::fs::OpenOptions::new().create(true).append(true).open(self.log_file(spot.id));
        let mut command = Command::new(&self.program);
        command.args(["serve", "--config"]).arg(file);
        command.env(REHEARSES, "1");
        if std::env::var_os(THREADS).is_none() {
            command.env(THREADS, threads_of_node(self.shape.nodes().count()).to_string());
        }
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log.context("cannot open the log file")?);
        let child = Kept::start(command).await?;
        let (kept, id, ends) = (child.clone(), spot.id, self.ends.clone());
        tokio::spawn(async move {
            kept.wait().await;
            // Nobody listens once the playground is ending.
            let _ = ends.send((id, kept)).await;
        });
        let pid = child.pid();
        inner.children.insert(spot.id, child);
        Ok(pid)
    }

    /// What somebody who speaks to the nodes is configured with: a certificate, where everything is encrypted.
    pub(super) fn tls(&self, name: &str, part: Part) -> anyhow::Result<TlsConfig> {
        if !self.is_encrypted {
            return Ok(TlsConfig::default());
        }
        let files = for_this_machine(&self.folder.join("tls"), name, part)?;
        let tls = Tls::read(files).map_err(|problem| anyhow::anyhow!(problem.text))?;
        Ok(TlsConfig::everywhere(TlsMode::Required, tls))
    }

    /// The URL of a listener of this playground.
    pub(super) fn url(&self, address: SocketAddr) -> String {
        let scheme = if self.is_encrypted { "https" } else { "http" };
        format!("{scheme}://{address}")
    }

    /// Waits until a node's process answers `/health/live`.
    async fn live(&self, spot: &Spot) -> anyhow::Result<()> {
        let admin = self.admin(spot, POLL_TIMEOUT);
        let deadline = Instant::now() + LIVE_TIMEOUT;
        while Instant::now() < deadline {
            if admin.answers("/health/live").await {
                return Ok(());
            }
            let child = self.inner.lock().await.children.get(&spot.id).cloned();
            if let Some(how) = child.and_then(|c| c.ended()) {
                bail!(
                    "node {} ended with {how}; its log ends with:\n{}",
                    spot.id,
                    self.last_words(spot.id)
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        bail!("node {} does not respond to {} after {LIVE_TIMEOUT:?}", spot.id, admin.address())
    }

    /// The end of a node's log.
    pub(super) fn last_words(&self, id: u64) -> String {
        let log = std::fs::read(self.log_file(id)).unwrap_or_default();
        let log = String::from_utf8_lossy(&log).into_owned();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(5)..].join("\n")
    }

    /// Describes the cluster in `cluster.json`.
    pub(super) async fn publish(
        &self,
        router: &Router,
        control: SocketAddr,
    ) -> anyhow::Result<Cluster> {
        let mut inner = self.inner.lock().await;
        let cluster = Cluster {
            router: self.url(router.local()),
            router_admins: Vec::new(),
            router_regional: router.local_regional().map(|address| self.url(address)),
            router_admin: Some(self.url(router.local_admin())),
            control: Some(self.url(control)),
            regions: self.regions(&inner.children),
            secret: None,
        };
        self.write(&cluster)?;
        inner.cluster = Some(cluster.clone());
        Ok(cluster)
    }

    fn regions(&self, children: &BTreeMap<u64, Kept>) -> Vec<Region> {
        let regions = self.shape.all_regions().map(|name| {
            let nodes: Vec<Node> = self
                .spots()
                .filter(|spot| spot.region == *name)
                .map(|spot| Node {
                    id: spot.id,
                    pid: children.get(&spot.id).map(Kept::pid),
                    endpoint: self.url(local(spot.ports.client)),
                    admin: self.url(local(spot.ports.admin)),
                    data_dir: self.node_folder(spot.id).join("data").display().to_string(),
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

    /// Starts a node that has ended or a new one, and returns when its process answers.
    async fn restart(&self, id: u64) -> Result<NodeStarted, AdminError> {
        let spot = self.shape.nodes().chain(self.shape.spares()).find(|spot| spot.id == id);
        let spot = spot.ok_or_else(|| AdminError::NotFound(format!("there is no node {id}")))?;
        let failed = |error: anyhow::Error| AdminError::Unavailable(format!("{error:#}"));
        let old = self.inner.lock().await.children.get(&id).cloned();
        if let Some(old) = old {
            // One that was killed a moment ago may still be ending.
            let _ = tokio::time::timeout(KILL_TIMEOUT, old.wait()).await;
        }
        let pid = {
            let mut inner = self.inner.lock().await;
            if inner.children.get(&id).is_some_and(|child| child.ended().is_none()) {
                return Err(AdminError::Refused(format!("node {id} is running")));
            }
            let pid = self.spawn(&mut inner, &spot).await.map_err(failed)?;
            let regions = self.regions(&inner.children);
            if let Some(cluster) = &mut inner.cluster {
                cluster.regions = regions;
                self.write(cluster).map_err(failed)?;
            }
            pid
        };
        tracing::info!(node = id, pid, "node started");
        self.live(&spot).await.map_err(failed)?;
        Ok(NodeStarted { node: id, pid })
    }

    /// Whether a child that ended is missed: not when it was started again, or when all end.
    pub(super) async fn misses(&self, id: u64, ended: &Kept) -> bool {
        let inner = self.inner.lock().await;
        !inner.stopping && inner.children.get(&id).is_some_and(|c| c.pid() == ended.pid())
    }

    /// Ends every child: SIGTERM, and SIGKILL for those that are still there after 10 s, or as
    /// soon as `hurry` is over.
    pub(super) async fn stop(&self, hurry: impl Future<Output = ()>) {
        let children: Vec<Kept> = {
            let mut inner = self.inner.lock().await;
            inner.stopping = true;
            inner.children.values().cloned().collect()
        };
        let all = |signal| children.iter().for_each(|child| child.signal(signal));
        all(Signal::TERM);
        // A stopped process takes the signal only when it goes on.
        all(Signal::CONT);
        let ended = async {
            for child in &children {
                child.wait().await;
            }
        };
        tokio::select! {
            () = ended => return,
            () = tokio::time::sleep(STOP_TIMEOUT) => {
                let left = children.iter().filter(|child| child.ended().is_none()).count();
                tracing::warn!(left, "nodes did not exit in time; killing them");
            }
            () = hurry => {}
        }
        all(Signal::KILL);
        for child in &children {
            child.wait().await;
        }
    }

    /// The admin client of a node.
    pub(super) fn admin(&self, spot: &Spot, time: Duration) -> AdminClient {
        AdminClient::new(&self.url(local(spot.ports.admin)), None, time)
    }

    pub(super) fn destinations(&self) -> &Destinations {
        &self.destinations
    }

    /// What is played with.
    pub(super) fn shape(&self) -> &Shape {
        &self.shape
    }

    async fn status(&self) -> Value {
        let inner = self.inner.lock().await;
        let nodes = self.spots().map(|spot| {
            let child = inner.children.get(&spot.id);
            json!({
                "node": spot.id,
                "region": spot.region,
                "pid": child.map(Kept::pid),
                "ended": child.and_then(Kept::ended),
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
