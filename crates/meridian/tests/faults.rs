//! `meridian admin fault` against real `meridian serve` processes, outside a playground.
//!
//! On Linux, the nodes listen on a loopback address of their own, so that no other test takes a crashed node's ports.

#![cfg(test)]

use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const BINARY: &str = env!("CARGO_BIN_EXE_meridian");
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(50);

fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        std::thread::sleep(POLL);
    }
}

struct Node {
    config: PathBuf,
    client: SocketAddr,
    admin: SocketAddr,
    peer: SocketAddr,
    process: Child,
}

impl Node {
    fn spawn(config: &PathBuf) -> Child {
        let mut command = Command::new(BINARY);
        command.env("MERIDIAN_PARENT_PID", std::process::id().to_string());
        command.args(["serve", "--config"]).arg(config).stdin(Stdio::null()).spawn().unwrap()
    }

    fn is_down(&self) -> bool {
        [self.client, self.peer].iter().all(|address| TcpStream::connect(address).is_err())
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// One region of three nodes, of which the third does not allow faults.
struct Region {
    nodes: Vec<Node>,
    folder: tempfile::TempDir,
}

impl Region {
    fn start() -> Region {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("secret"), "the-secret-of-this-test\n").unwrap();
        let own_host = Ipv4Addr::new(127, 77, rand::random(), 1);
        let host = if cfg!(target_os = "linux") { own_host } else { Ipv4Addr::LOCALHOST };
        let listeners = [(); 9].map(|()| TcpListener::bind((host, 0)).unwrap());
        let addresses = listeners.map(|listener| listener.local_addr().unwrap());
        let seeds: Vec<String> = addresses.chunks(3).map(|own| own[2].to_string()).collect();
        let node = |(own, id): (&[SocketAddr], u64)| {
            let dir = folder.path().display();
            let client = own[0];
            let admin = own[1];
            let peer = own[2];
            let text = format!(
                "node_id = {id}\nregion = 'eu-west-1'\nzone = 'z{id}'\nlisten_client = '{client}'\n\
                 listen_admin = '{admin}'\nlisten_peer = '{peer}'\nseeds = {seeds:?}\ndata_dir = '{dir}/{id}'\n\
                 cluster_secret_file = '{dir}/secret'\nallow_faults = {}\nlog_level = 'error'\n\
                 disk_free_bytes_min = 1000\n[audit]\nfile = '{dir}/audit-{id}'\n",
                id != 3
            );
            let config = folder.path().join(format!("{id}.toml"));
            std::fs::write(&config, text).unwrap();
            Node { process: Node::spawn(&config), config, client, admin, peer }
        };
        let region = Region { nodes: addresses.chunks(3).zip(1..).map(node).collect(), folder };
        eventually("init", || region.admin("cluster init --nodes 3").is_ok());
        region.wait_until_healthy();
        region
    }

    /// Runs `meridian admin` with node 1 as its only endpoint.
    fn admin_as(&self, credentials: &str, words: &str) -> Result<Value, String> {
        let mut command = Command::new(BINARY);
        command.current_dir(self.folder.path()).args(["admin", "--output", "json"]);
        command.arg(format!("--endpoint=http://{}", self.nodes[0].admin)).arg(credentials);
        let output = command.args(words.split(' ')).output().unwrap();
        if output.status.success() {
            return Ok(serde_json::from_slice(&output.stdout).unwrap());
        }
        Err(String::from_utf8_lossy(&output.stderr).into_owned())
    }

    fn admin(&self, words: &str) -> Result<Value, String> {
        self.admin_as("--cluster-secret-file=secret", words)
    }

    /// Creates an access key with one permission; returns the option that uses it.
    fn key(&self, permission: &str) -> String {
        self.admin(&format!("user add {permission} --admin look,{permission}")).unwrap();
        let key = self.admin(&format!("key add {permission}")).unwrap();
        std::fs::write(self.folder.path().join(permission), key.to_string()).unwrap();
        let option = format!("--access-key-file={permission}");
        eventually("all nodes know the key", || {
            self.admin_as(&option, "fault list").is_ok_and(|list| list["unreachable"] == json!([]))
        });
        option
    }

    fn wait_until_healthy(&self) {
        eventually("the cluster is healthy", || {
            self.admin("status").is_ok_and(|status| {
                status["healthy"] == true && status["nodes"].as_array().map(Vec::len) == Some(3)
            })
        });
    }

    /// Whether the audit log of node 1 has this event of a fault.
    fn is_audited(&self, operation: &str, id: &Value) -> bool {
        let audit = std::fs::read_to_string(self.folder.path().join("audit-1")).unwrap();
        let mut lines = audit.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        lines.any(|line| line["operation"] == operation && line["parameters"]["id"] == *id)
    }

    fn kinds(&self) -> Vec<String> {
        let list = self.admin("fault list").unwrap_or_default();
        let faults = list["faults"].as_array().into_iter().flatten();
        faults.map(|fault| fault["kind"].as_str().unwrap().to_owned()).collect()
    }
}

#[test]
fn a_crashed_node_serves_only_its_faults_and_returns_by_itself() {
    let mut region = Region::start();
    let viewer = region.key("look");
    let operator = region.key("operate");
    let crash = "fault start crash --node 1 --for 10m";
    assert!(region.admin_as(&viewer, crash).unwrap_err().contains("`operate`"));
    let config = &region.nodes[0].config;
    let moved = region.folder.path().join("moved");
    std::fs::rename(config, &moved).unwrap();
    assert!(region.admin(crash).unwrap_err().contains("could not restart"));
    std::fs::rename(&moved, config).unwrap();
    let id = region.admin_as(&operator, crash).unwrap()["id"].as_str().unwrap().to_owned();
    eventually("its ports are closed", || region.nodes[0].is_down() && region.kinds() == ["crash"]);
    if cfg!(target_os = "linux") {
        let name = std::fs::read_to_string(format!("/proc/{}/comm", region.nodes[0].process.id()));
        assert_eq!(name.unwrap(), "meridian\n");
    }
    assert!(region.admin("tables").unwrap_err().contains(&id));
    let status = region.admin("status").unwrap();
    assert_eq!((&status["healthy"], &status["faults"][0]["id"]), (&json!(false), &json!(id)));
    assert!(region.admin_as(&viewer, "fault stop").unwrap_err().contains("`operate`"));
    // The crashed endpoint leads to the other nodes, and access keys work there.
    region.admin_as(&operator, "fault start full-disk --node 2 --for 10m").unwrap();
    region.admin_as(&operator, &format!("fault stop {id}")).unwrap();
    assert_eq!(region.kinds(), ["full-disk"]);
    eventually("node 2 is short of disk", || {
        region.admin("status").is_ok_and(|status| status["nodes"][1]["short_of_disk"] == true)
    });
    region.admin("fault stop").unwrap();
    region.wait_until_healthy();

    eventually("the crash is audited", || region.is_audited("fault restored", &json!(id)));
    let short = region.admin("fault start crash --node 1 --for 1s").unwrap();
    eventually("the deadline is audited", || region.is_audited("fault expired", &short["id"]));
    region.wait_until_healthy();
    assert!(region.nodes[0].process.try_wait().unwrap().is_none(), "the pid is the same");
}

#[test]
fn a_fault_starts_everywhere_or_nowhere_and_survives_a_restart() {
    let mut region = Region::start();
    let refusal = region.admin("fault start blackhole --region eu-west-1 --for 10m").unwrap_err();
    assert!(refusal.contains("node 3") && refusal.contains("allow_faults"), "{refusal}");
    assert!(region.admin("fault start crash --node 9 --for 1s").unwrap_err().contains("node 9"));
    assert!(region.kinds().is_empty());

    region.admin("fault start crash --region eu-west-1 --zone z2 --for 10m").unwrap();
    eventually("node 2 is down", || region.nodes[1].is_down() && region.kinds() == ["crash"]);
    let two = &mut region.nodes[1].process;
    rustix::process::kill_process(
        rustix::process::Pid::from_child(two),
        rustix::process::Signal::TERM,
    )
    .unwrap();
    assert!(two.wait().unwrap().success());
    assert_eq!(region.admin("fault list").unwrap()["unreachable"][0]["node"], 2);
    assert_eq!(region.admin("status").unwrap()["faults_unknown"][0]["node"], 2);
    assert!(region.admin("fault stop").unwrap_err().contains("node 2"));
    region.nodes[1].process = Node::spawn(&region.nodes[1].config);
    eventually("the fault is restored", || region.kinds() == ["crash"]);
    assert!(region.nodes[1].is_down());
    region.admin("fault stop").unwrap();
    region.wait_until_healthy();
}

#[test]
fn stop_repeats_a_broken_request() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("--endpoint=http://{}", listener.local_addr().unwrap());
    let (sender, requests) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        // The first connection is dropped, as by a process that re-executes itself.
        for mut stream in listener.incoming().flatten().skip(1) {
            let mut request = String::new();
            let mut byte = [0];
            while !request.ends_with(if request.starts_with("GET") { "\r\n\r\n" } else { "}" }) {
                stream.read_exact(&mut byte).unwrap();
                request.push(byte[0].into());
            }
            let status = if request.starts_with("GET") { "404 Not Found" } else { "200 OK" };
            sender.send(request).unwrap();
            let response =
                format!("HTTP/1.1 {status}\r\ncontent-length: 2\r\nconnection: close\r\n\r\n{{}}");
            stream.write_all(response.as_bytes()).unwrap();
        }
    });
    Command::new(BINARY).args(["admin", &endpoint, "fault", "stop"]).output().unwrap();
    assert!(requests.try_iter().any(|request| request.starts_with("GET /admin/fault")));
}
