//! The servers that are measured.

use crate::client::{Client, post, request};
use anyhow::{Context, Result, bail, ensure};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// How long a server may take to start, or to stop.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Ports that `meridian playground` takes from its first one on.
const PLAYGROUND_PORTS: u16 = 300;
/// The range searched for free ports. The system assigns none of them to outgoing connections.
const PORTS: std::ops::Range<u16> = 20_000..32_000;

/// A server that runs, and ends with this.
pub struct Server {
    processes: Vec<Child>,
    pub addresses: Vec<SocketAddr>,
    data: TempDir,
}

fn local(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

fn free_port() -> Result<u16> {
    let is_free = |port: &u16| {
        let needed = *port..*port + PLAYGROUND_PORTS;
        needed.into_iter().all(|port| TcpListener::bind(local(port)).is_ok())
    };
    let first = PORTS.start + u16::try_from(std::process::id() % 30)? * PLAYGROUND_PORTS;
    let from = |first| (first..PORTS.end - PLAYGROUND_PORTS).step_by(usize::from(PLAYGROUND_PORTS));
    from(first).chain(from(PORTS.start)).find(is_free).context("no free ports")
}

impl Server {
    /// The server that answers a constant.
    pub fn bare() -> Result<Server> {
        let port = free_port()?;
        let program = std::env::current_exe()?;
        Self::new(port, 1)?.start(&program, &[format!("bare-server {port}")], &list_tables())
    }

    /// A binary with this many nodes; `None` if it does not support clusters.
    pub fn of(program: &Path, nodes: u16) -> Result<Option<Server>> {
        let is_dynoxide =
            program.file_name().unwrap_or_default().to_string_lossy().contains("dynoxide");
        if nodes > 1 {
            return (!is_dynoxide)
                .then(|| Self::playground(program, nodes, "--regions a"))
                .transpose();
        }
        let port = free_port()?;
        let server = Self::new(port, 1)?;
        let arguments = match is_dynoxide {
            true => format!("--port {port} --db-path {}", server.folder("data")),
            false => format!("dev --listen 127.0.0.1:{port} --data-dir {}", server.folder("data")),
        };
        server.start(program, &[arguments], &list_tables()).map(Some)
    }

    /// Its addresses are those of the first region.
    pub fn playground(program: &Path, nodes: u16, options: &str) -> Result<Server> {
        let port = free_port()?;
        let server = Self::new(port, nodes)?;
        let arguments = format!(
            "playground {options} --nodes-per-region {nodes} --base-port {port} --data-dir {}",
            server.folder("data")
        );
        server.start(program, &[arguments], &list_tables())
    }

    /// Three members with the default settings.
    pub fn etcd(program: &Path) -> Result<Server> {
        let port = free_port()?;
        let server = Self::new(port, 3)?;
        let url = |offset: u16| format!("http://{}", local(port + offset));
        let members = [0, 1, 2].map(|n| format!("m{n}={}", url(100 + n))).join(",");
        let arguments = [0, 1, 2].map(|n| {
            let client = url(n);
            let peer = url(100 + n);
            let folder = server.folder(&format!("m{n}"));
            format!(
                "--name m{n} --data-dir {folder} --initial-cluster {members} --listen-client-urls {client} \
                 --advertise-client-urls {client} --listen-peer-urls {peer} --initial-advertise-peer-urls {peer}"
            )
        });
        server.start(program, &arguments, &post("/v3/kv/range", r#"{"key":"AAAA"}"#))
    }

    fn new(port: u16, nodes: u16) -> Result<Server> {
        let addresses = (port..port + nodes).map(local).collect();
        Ok(Server { processes: Vec::new(), addresses, data: tempfile::tempdir()? })
    }

    fn folder(&self, name: &str) -> String {
        self.data.path().join(name).display().to_string()
    }

    /// Starts one process for each line of arguments, and waits until `probe` succeeds at every address.
    fn start(mut self, program: &Path, lines: &[String], probe: &[u8]) -> Result<Server> {
        for line in lines {
            let mut command = Command::new(program);
            command.args(line.split(' ')).env("MERIDIAN_EXPLICIT_CLUSTER", "1");
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
            self.processes.push(command.spawn().with_context(|| program.display().to_string())?);
        }
        let until = Instant::now() + TIMEOUT;
        let answers = |address: &SocketAddr| {
            Client::connect(*address).and_then(|mut client| client.call(probe).map(drop)).is_ok()
        };
        while !self.addresses.iter().all(answers) {
            if let Some(status) = self.processes[0].try_wait()? {
                bail!("{} {lines:?} ended: {status}", program.display());
            }
            if Instant::now() > until {
                bail!("{} {lines:?} does not answer", program.display());
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(self)
    }

    fn cluster(&self) -> Result<serde_json::Value> {
        Ok(serde_json::from_slice(&std::fs::read(self.folder("data/cluster.json"))?)?)
    }

    /// The router of a playground.
    pub fn router(&self) -> Result<SocketAddr> {
        address_in(&self.cluster()?["router"])
    }

    /// Runs an admin command on a playground.
    pub fn admin(&self, program: &Path, words: &str) -> Result<()> {
        let mut command = Command::new(program);
        command.args(["admin", "--cluster", &self.folder("data/cluster.json")]);
        let output = command.args(words.split(' ')).output()?;
        ensure!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    /// The sum of the series that contain all these words, over the nodes of a playground's first region.
    pub fn metric(&self, words: &[&str]) -> Result<f64> {
        let mut sum = 0.0;
        for node in self.cluster()?["regions"][0]["nodes"].as_array().context("no nodes")? {
            let mut client = Client::connect(address_in(&node["admin"])?)?;
            let page = client.call(b"GET /metrics HTTP/1.1\r\nhost: localhost\r\n\r\n")?;
            for line in str::from_utf8(page)?.lines() {
                if !line.starts_with('#') && words.iter().all(|word| line.contains(word)) {
                    sum += line.rsplit(' ').next().unwrap_or_default().parse::<f64>()?;
                }
            }
        }
        Ok(sum)
    }

    /// Processor time of the first process, or of its children if it has any.
    pub fn processor_time(&self) -> Result<Duration> {
        let own = self.processes[0].id();
        // Each thread has the children that it started.
        let mut children = String::new();
        for thread in std::fs::read_dir(format!("/proc/{own}/task"))? {
            children += &std::fs::read_to_string(thread?.path().join("children"))?;
        }
        if children.is_empty() {
            return time_of(&own.to_string());
        }
        children.split_whitespace().map(time_of).sum()
    }
}

fn address_in(url: &serde_json::Value) -> Result<SocketAddr> {
    let url = url.as_str().context("the cluster file lacks an address")?;
    Ok(url.trim_start_matches("http://").trim_end_matches('/').parse()?)
}

fn list_tables() -> Vec<u8> {
    request("ListTables", "{}")
}

/// What Linux has counted for a process, in hundredths of a second.
fn time_of(process: &str) -> Result<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat"))?;
    let (_, fields) = stat.rsplit_once(") ").context("no statistics")?;
    let fields: Vec<&str> = fields.split(' ').collect();
    let ticks: u64 = fields[11].parse::<u64>()? + fields[12].parse::<u64>()?;
    Ok(Duration::from_millis(ticks * 10))
}

impl Drop for Server {
    fn drop(&mut self) {
        // A playground ends its nodes when it is asked to end.
        let _ =
            Command::new("kill").args(self.processes.iter().map(|it| it.id().to_string())).status();
        let until = Instant::now() + TIMEOUT;
        for process in &mut self.processes {
            while matches!(process.try_wait(), Ok(None)) {
                if Instant::now() > until {
                    let _ = process.kill();
                }
                std::thread::sleep(Duration::from_millis(20));
            }
        }
    }
}
