//! A private playground for the drill, run as a child process on free ports.
//!
//! # Invariants
//!
//! - A playground ends when its [`TargetCluster`] is stopped or dropped.
//! - A playground's data directory is deleted with it, unless the user chose the directory.
//!
//! Tested by running the drills. The choice of ports is tested below.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context as _;
use meridian_client::cluster_file::Cluster;
use rand::RngExt as _;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};

use crate::cluster::process;

/// Longest wait for a playground to be ready.
const READY_TIMEOUT: Duration = Duration::from_secs(90);
/// Longest wait for a playground to stop. It slightly exceeds the playground's own wait for its nodes.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// The range searched for free ports, below the usual ephemeral range.
const BASE_PORTS: std::ops::Range<u16> = 10_000..31_000;
/// Offsets of the ports that a playground uses from its base.
const PORT_BLOCKS: [u16; 3] = [0, 100, 200];
const ROUTER_OFFSET: u16 = 90;
/// The log of the playground and its nodes, in the data directory.
const LOG_FILE: &str = "playground.log";
/// Ports between the first nodes of two regions.
const REGION_STRIDE: u16 = 10;

/// The name of a playground's vault.
pub const VAULT: &str = "offsite";

/// The topology and settings of a playground.
#[derive(Debug, Clone, Default)]
pub struct PlaygroundConfig {
    /// Names of the regions, the router's preferred one first.
    pub regions: Vec<String>,
    /// The name of an additional witness region.
    pub witness: Option<String>,
    pub nodes_per_region: u16,
    /// Round trip between regions, in milliseconds.
    pub latency_ms: u64,
    /// Storage engine, the server's default when absent.
    pub engine: Option<String>,
    /// The data directory; a temporary one when absent.
    pub data_dir: Option<PathBuf>,
    /// The vault's directory; inside the data directory when absent.
    pub vault_dir: Option<PathBuf>,
    /// Partitions of a new table, the server's default when absent.
    pub partitions: Option<u32>,
    /// The limit on the bytes per second that restores write on each node; 0 for no limit.
    pub restore_bytes_per_s_max: u64,
    /// Size at which partitions split, the server's default when absent.
    pub split_bytes: Option<u64>,
    /// The number of nodes that the drill will add to a region. They also need free ports.
    pub added_nodes: u16,
}

/// The cluster that a drill runs on: an existing cluster, or a playground that the drill has started.
pub struct TargetCluster {
    /// The cluster file. A playground rewrites it when its processes change.
    pub file: PathBuf,
    child: Option<Child>,
    folder: Option<tempfile::TempDir>,
}

impl TargetCluster {
    /// Uses the existing cluster if its file is given, and otherwise starts a playground.
    pub async fn open(
        existing: Option<&Path>,
        config: &PlaygroundConfig,
    ) -> anyhow::Result<TargetCluster> {
        match existing {
            Some(file) => Ok(TargetCluster { file: file.to_owned(), child: None, folder: None }),
            None => TargetCluster::start(config).await,
        }
    }

    /// Starts a playground and waits until it is ready.
    async fn start(config: &PlaygroundConfig) -> anyhow::Result<TargetCluster> {
        let folder = match config.data_dir {
            Some(_) => None,
            None => Some(tempfile::Builder::new().prefix("meridian-drill-").tempdir()?),
        };
        let data_dir = match (&config.data_dir, &folder) {
            (Some(named), _) => named.clone(),
            (None, Some(folder)) => folder.path().join("data"),
            (None, None) => anyhow::bail!("cannot resolve the data directory"),
        };
        std::fs::create_dir_all(&data_dir)?;
        let log = data_dir.join(LOG_FILE);
        let regions = config.regions.len() + config.witness.iter().len();
        let port = free_base_port(regions, config.nodes_per_region + config.added_nodes)?;
        let mut child = command(config, port, &data_dir, &log)?
            .spawn()
            .context("cannot start the playground")?;
        let ready = wait_ready(&mut child).await;
        let target =
            TargetCluster { file: data_dir.join("cluster.json"), child: Some(child), folder };
        if let Err(error) = ready {
            let tail = tail(&log);
            target.stop().await;
            return Err(error.context(tail));
        }
        Ok(target)
    }

    /// The last lines of the playground's log, or `None` for an existing cluster.
    pub fn log_tail(&self) -> Option<String> {
        self.child.as_ref()?;
        Some(tail(&self.file.with_file_name(LOG_FILE)))
    }

    /// Whether the cluster is a playground that this drill started.
    pub fn is_playground(&self) -> bool {
        self.child.is_some()
    }

    /// Whether the cluster's data is deleted when the drill ends, so that nothing needs undoing.
    pub fn is_temporary(&self) -> bool {
        self.folder.is_some()
    }

    /// Stops the playground. An existing cluster keeps running.
    pub async fn stop(mut self) {
        let Some(mut child) = self.child.take() else { return };
        if let Some(pid) = child.id() {
            // An error means that the process has already exited.
            let _ = process::signal(pid, process::Signal::TERM);
        }
        if tokio::time::timeout(STOP_TIMEOUT, child.wait()).await.is_err() {
            let _ = child.kill().await;
        }
    }
}

fn command(
    config: &PlaygroundConfig,
    port: u16,
    data_dir: &Path,
    log: &Path,
) -> anyhow::Result<Command> {
    let mut command = process::command_without_cluster(std::env::current_exe()?);
    command
        .args(["playground", "--no-console", "--output", "json"])
        .args(["--regions", &config.regions.join(",")])
        .args(config.witness.iter().flat_map(|witness| ["--witness", witness]))
        .args(["--nodes-per-region", &config.nodes_per_region.to_string()])
        .args(["--base-port", &port.to_string()])
        .args(["--latency", &format!("{}ms", config.latency_ms)])
        .arg("--data-dir")
        .arg(data_dir)
        .env(process::PARENT_VARIABLE, std::process::id().to_string())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(std::fs::File::create(log)?)
        .kill_on_drop(true);
    if let Some(engine) = &config.engine {
        command.args(["--engine", engine]);
    }
    if let Some(folder) = &config.vault_dir {
        command.arg("--vault-dir").arg(folder);
    }
    if let Some(partitions) = config.partitions {
        command.args(["--partitions", &partitions.to_string()]);
    }
    if let Some(bytes) = config.split_bytes {
        command.args(["--split-bytes", &bytes.to_string()]);
    }
    if config.restore_bytes_per_s_max > 0 {
        let limit = config.restore_bytes_per_s_max.to_string();
        command.args(["--restore-bytes-per-s-max", &limit]);
    }
    Ok(command)
}

/// Waits for the one line that a playground prints when it is ready.
async fn wait_ready(child: &mut Child) -> anyhow::Result<()> {
    let stdout = child.stdout.take().context("the playground has no output")?;
    let mut lines = BufReader::new(stdout).lines();
    let line = tokio::time::timeout(READY_TIMEOUT, lines.next_line())
        .await
        .with_context(|| format!("the playground was not ready in {READY_TIMEOUT:?}"))??
        .context("the playground exited before it was ready")?;
    Cluster::parse_validated(&line)
        .context("the playground's output is not a cluster description")?;
    // Nothing more is expected, but a closed pipe must never stop the playground.
    tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
    Ok(())
}

/// The last lines of a log, for an error message.
fn tail(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    let from = lines.len().saturating_sub(15);
    format!("the playground's log ends with:\n{}", lines[from..].join("\n"))
}

/// Finds a base port for which all ports of a playground of this size are free.
fn free_base_port(regions: usize, nodes: u16) -> anyhow::Result<u16> {
    let regions = u16::try_from(regions).context("too many regions")?;
    anyhow::ensure!(regions <= 9 && nodes <= 10, "at most 9 regions of 10 nodes");
    let mut random = rand::rng();
    for _ in 0..200 {
        let base = random.random_range(BASE_PORTS) / 10 * 10;
        if ports(base, regions, nodes).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok()) {
            return Ok(base);
        }
    }
    anyhow::bail!("no block of free ports found on 127.0.0.1")
}

fn ports(base: u16, regions: u16, nodes: u16) -> impl Iterator<Item = u16> {
    let of_nodes = PORT_BLOCKS.into_iter().flat_map(move |block| {
        (0..regions).flat_map(move |region| {
            (0..nodes).map(move |node| base + block + REGION_STRIDE * region + node)
        })
    });
    of_nodes.chain(std::iter::once(base + ROUTER_OFFSET))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ports_of_a_playground_are_as_documented() {
        let ports: Vec<u16> = ports(8000, 3, 3).collect();
        assert_eq!(ports.len(), 28);
        for port in [8000, 8012, 8022, 8100, 8222, 8090] {
            assert!(ports.contains(&port), "{port}");
        }
    }

    #[test]
    fn a_block_with_a_taken_port_is_not_chosen() {
        let base = free_base_port(3, 3).unwrap();
        let _taken: Vec<TcpListener> = ports(base, 3, 3)
            .filter_map(|port| TcpListener::bind(("127.0.0.1", port)).ok())
            .collect();
        assert_ne!(free_base_port(3, 3).unwrap(), base);
    }

    #[test]
    fn too_large_a_playground_is_refused() {
        assert!(free_base_port(10, 3).is_err());
        assert!(free_base_port(3, 11).is_err());
    }
}
