//! Node processes on this host, the operator's shell commands, and this binary's own command line.
//!
//! # Invariants
//!
//! - A [`Process`] exists only for a process that was proven to be the node: it runs `serve` or `dev`, and it
//!   accepted a connection that the drill made to the node's admin address. A pid alone proves nothing, because it
//!   may be from another host or have been reused.
//!
//! Tested below, and by the tests of `runtime::os`.

use std::ffi::OsStr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context as _;
use meridian_client::cluster_file::Node;
use meridian_client::http::{address, authority};
use meridian_client::tls::Trust;
pub use meridian_runtime::os::PARENT_VARIABLE;
use meridian_runtime::{blocking, os};
pub use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;

use crate::workload::load::eventually;

/// The default of `--cluster` for every command that needs a cluster. Drills and their child processes ignore it.
pub const CLUSTER_VARIABLE: &str = "MERIDIAN_CLUSTER";
/// The default of `--cluster-secret-file` for that cluster. `MERIDIAN_CLUSTER_SECRET_FILE` is a setting of servers.
pub const SECRET_FILE_VARIABLE: &str = "MERIDIAN_ADMIN_SECRET_FILE";
/// If it is set, a command ignores `meridian use` and running servers, and `dev` and `playground` cannot be found.
pub const EXPLICIT_VARIABLE: &str = "MERIDIAN_EXPLICIT_CLUSTER";

/// Longest wait for a node to accept a connection.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(3);

/// The process of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    pub pid: u32,
    /// Distinguishes it from a later process with the same pid. An older journal may lack it.
    start_time: Option<u64>,
}

impl Process {
    /// The process that the cluster file names for a node, if it is that node and may be signalled.
    pub async fn verify(node: &Node) -> Option<Process> {
        Process::find_by_connection(node, Some(node.pid?)).await
    }

    /// The process of a node on this host, even if it was restarted since the cluster file was written.
    pub async fn find(node: &Node) -> Option<Process> {
        Process::find_by_connection(node, None).await
    }

    async fn find_by_connection(node: &Node, only: Option<u32>) -> Option<Process> {
        let admin = authority(&node.admin).ok()?;
        let candidates = blocking(move || os::command_lines(only)).await;
        let mut pids = Vec::from_iter(candidates.iter().filter(|it| is_node(it)).map(|it| it.pid));
        pids.first()?;
        // Listing a process's sockets is slow, so the likely one comes first.
        pids.sort_by_key(|pid| Some(*pid) != node.pid);
        let connection = tokio::time::timeout(ACCEPT_TIMEOUT, TcpStream::connect(address(&admin)))
            .await
            .ok()?
            .ok()?;
        let node_address = connection.peer_addr().ok()?;
        let own_address = connection.local_addr().ok()?;
        let mut found = None;
        eventually(ACCEPT_TIMEOUT, async || {
            let pids = pids.clone();
            found = blocking(move || os::socket_owner(&pids, node_address, own_address)).await;
            found.is_some()
        })
        .await;
        let pid = found?;
        Some(Process { pid, start_time: Some(os::start_time(pid)?) })
    }

    pub fn is_running(&self) -> bool {
        self.start_time.is_some() && os::start_time(self.pid) == self.start_time
    }

    pub fn signal(&self, number: Signal) -> anyhow::Result<()> {
        anyhow::ensure!(self.is_running(), "process {} has ended", self.pid);
        signal(self.pid, number)
    }
}

/// Whether the process runs a node, and not a proxy such as `ssh -L` that accepts connections to a node's address.
fn is_node(process: &os::CommandLine) -> bool {
    process.arguments.iter().any(|word| word == "serve" || word == "dev")
}

/// Sends a signal to one process.
pub fn signal(pid: u32, signal: Signal) -> anyhow::Result<()> {
    let known = i32::try_from(pid).ok().and_then(rustix::process::Pid::from_raw);
    let pid = known.with_context(|| format!("{pid} is not a process"))?;
    rustix::process::kill_process(pid, signal)
        .with_context(|| format!("cannot send {signal:?} to process {pid:?}"))
}

/// A child process without a default cluster or secret, so it reaches only the cluster that it is given.
pub fn command_without_cluster(program: impl AsRef<OsStr>) -> tokio::process::Command {
    let mut command = tokio::process::Command::new(program);
    command
        .env_remove(CLUSTER_VARIABLE)
        .env_remove(SECRET_FILE_VARIABLE)
        .env_remove(PARENT_VARIABLE)
        .env(EXPLICIT_VARIABLE, "1");
    command
}

/// The process group of a shell command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessGroup {
    /// The command shares the drill's group, so Ctrl-C also ends it.
    Inherited,
    /// The command has its own group, which Ctrl-C does not reach.
    Separate,
}

/// Fails if this host cannot run the shell command that `flag` gives, as in the container image.
pub async fn ensure_shell(flag: &str, advice: &str) -> anyhow::Result<()> {
    let mut shell = command_without_cluster("sh");
    if let Err(error) = shell.args(["-c", ":"]).stdin(Stdio::null()).status().await {
        anyhow::bail!(
            "the drill changed nothing: the command of {flag} needs a shell, but `sh` cannot be started ({error}); \
             {advice}"
        );
    }
    Ok(())
}

/// Runs an operator's shell command with the node's id in `NODE_ID`.
pub async fn shell(
    command: &str,
    node: Option<u64>,
    timeout: Duration,
    group: ProcessGroup,
) -> anyhow::Result<()> {
    let mut shell = command_without_cluster("sh");
    shell
        .args(["-c", command])
        .envs(node.map(|node| ("NODE_ID", node.to_string())))
        .stdin(Stdio::null())
        .kill_on_drop(true);
    if group == ProcessGroup::Separate {
        shell.process_group(0);
    }
    let output = tokio::time::timeout(timeout, shell.output()).await;
    let output =
        output.ok().with_context(|| format!("`{command}` did not finish within {timeout:?}"))??;
    let stderr = String::from_utf8_lossy(&output.stderr);
    let failure = format!("`{command}` ended with {} {}", output.status, stderr.trim());
    anyhow::ensure!(output.status.success(), "{}", failure.trim_end());
    Ok(())
}

/// Runs this binary with `--cluster FILE --output json` and returns its one line of JSON.
pub async fn run_meridian(cluster: &Path, words: &[&str]) -> anyhow::Result<serde_json::Value> {
    let output = command_without_cluster(std::env::current_exe()?)
        .args(words)
        .arg("--cluster")
        .arg(cluster)
        .args(["--output", "json"])
        .envs(Trust::for_children())
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        anyhow::bail!("`{}` ended with {}: {}", words.join(" "), output.status, stderr.trim());
    }
    Ok(serde_json::from_slice(&output.stdout).unwrap_or(serde_json::Value::Null))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reused_pid_is_not_signalled() {
        let pid = std::process::id();
        let earlier = Process { pid, start_time: os::start_time(pid).map(|time| time ^ 1) };
        assert!(earlier.signal(Signal::CONT).is_err());
        assert!(Process { pid, start_time: os::start_time(pid) }.signal(Signal::CONT).is_ok());
    }
}
