//! Node processes on this host, the operator's shell commands, and this binary's own command line.
//!
//! # Invariants
//!
//! - A [`Process`] exists only for a process that was proven to be the node: it runs `serve` or `dev`, and it
//!   accepted a connection that the drill made to the node's admin address. A pid alone proves nothing, because it
//!   may be from another host or have been reused.
//!
//! Tested below.

use std::ffi::OsStr;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context as _;
use meridian_client::cluster_file::Node;
use meridian_client::http::{address, authority};
use meridian_client::tls::Trust;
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
/// Names the parent process. The child exits when the parent does, for whatever reason.
pub const PARENT_VARIABLE: &str = "MERIDIAN_PARENT_PID";

/// Longest wait for a node to accept a connection.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(3);

/// The process of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    pub pid: u32,
    /// Clock ticks since boot, which distinguish it from a later process with the same pid. Absent without `/proc`.
    start_time: Option<u64>,
}

impl Process {
    /// The process that the cluster file names for a node, if it is that node and may be signalled.
    pub async fn verify(node: &Node) -> Option<Process> {
        Process::find_by_connection(node, vec![node.pid?]).await
    }

    /// The process of a node on this host, even if it was restarted since the cluster file was written.
    pub async fn find(node: &Node) -> Option<Process> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let all = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        Process::find_by_connection(node, node.pid.into_iter().chain(all).collect()).await
    }

    async fn find_by_connection(node: &Node, mut pids: Vec<u32>) -> Option<Process> {
        let admin = authority(&node.admin).ok()?;
        if !Path::new("/proc/self/net/tcp").exists() {
            return Process::verify_by_listener(address(&admin), pids.first().copied()?).await;
        }
        pids.retain(|pid| is_node(*pid));
        pids.first()?;
        let connection = tokio::time::timeout(ACCEPT_TIMEOUT, TcpStream::connect(address(&admin)))
            .await
            .ok()?
            .ok()?;
        let node_address = connection.peer_addr().ok()?;
        let own_address = connection.local_addr().ok()?;
        let mut found = None;
        eventually(ACCEPT_TIMEOUT, async || {
            found = pids.iter().copied().find(|pid| has_socket(*pid, node_address, own_address));
            found.is_some()
        })
        .await;
        found.map(|pid| Process { pid, start_time: start_time(pid) })
    }

    /// Verifies a process without `/proc`, by checking that it listens on the node's loopback admin address.
    async fn verify_by_listener(address: &str, pid: u32) -> Option<Process> {
        let address: SocketAddr =
            address.parse().ok().filter(|address: &SocketAddr| address.ip().is_loopback())?;
        let arguments = ["-a", "-p", &pid.to_string(), &format!("-iTCP@{address}"), "-sTCP:LISTEN"];
        let listed = tokio::process::Command::new("lsof").args(arguments).output().await.ok()?;
        listed.status.success().then_some(Process { pid, start_time: None })
    }

    pub fn is_running(&self) -> bool {
        start_time(self.pid) == self.start_time
    }

    pub fn signal(&self, number: Signal) -> anyhow::Result<()> {
        anyhow::ensure!(self.is_running(), "process {} has ended", self.pid);
        signal(self.pid, number)
    }
}

fn start_time(pid: u32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // Field 22; the second field is the name, which may contain spaces and parentheses.
    stat.rsplit_once(')')?.1.split_whitespace().nth(19)?.parse().ok()
}

/// Whether the process runs a node, and not a proxy such as `ssh -L` that accepts connections to a node's address.
fn is_node(pid: u32) -> bool {
    let arguments = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    arguments.split(|byte| *byte == 0).skip(1).any(|word| word == b"serve" || word == b"dev")
}

/// Whether the process has a TCP socket with this local and remote address.
fn has_socket(pid: u32, local: SocketAddr, remote: SocketAddr) -> bool {
    // The kernel prints an address as native 32-bit words; an IPv4 address is also the end of its IPv6 form.
    let printed = |address: SocketAddr| {
        let bytes = match address.ip() {
            IpAddr::V4(ip) => ip.octets().to_vec(),
            IpAddr::V6(ip) => ip.octets().to_vec(),
        };
        let words =
            bytes.as_chunks().0.iter().map(|word| format!("{:08X}", u32::from_ne_bytes(*word)));
        format!("{}:{:04X}", words.collect::<String>(), address.port())
    };
    let local = printed(local);
    let remote = printed(remote);
    let tables = ["tcp", "tcp6"]
        .map(|name| fs::read_to_string(format!("/proc/{pid}/net/{name}")).unwrap_or_default());
    let socket = tables.iter().flat_map(|table| table.lines()).find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let is_match = fields.get(1)?.ends_with(&local) && fields.get(2)?.ends_with(&remote);
        fields.get(9).filter(|_| is_match).map(|inode| format!("socket:[{inode}]"))
    });
    let Some(socket) = socket else { return false };
    let mut files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    files.any(|file| {
        fs::read_link(file.path()).is_ok_and(|link| link.as_os_str() == socket.as_str())
    })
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

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_process_that_accepted_the_connection_has_its_socket() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let local = client.peer_addr().unwrap();
        let remote = client.local_addr().unwrap();
        assert!(!has_socket(std::process::id(), local, remote), "not accepted yet");
        let bystander =
            tokio::process::Command::new("sleep").arg("60").kill_on_drop(true).spawn().unwrap();
        let _accepted = listener.accept().await.unwrap();
        assert!(has_socket(std::process::id(), local, remote));
        assert!(!has_socket(bystander.id().unwrap(), local, remote));
    }

    #[test]
    fn a_reused_pid_is_not_signalled() {
        let pid = std::process::id();
        let earlier = Process { pid, start_time: start_time(pid).map(|ticks| ticks + 1) };
        assert!(earlier.signal(Signal::CONT).is_err());
        assert!(Process { pid, start_time: start_time(pid) }.signal(Signal::CONT).is_ok());
    }
}
