//! The implementation for macOS. Apart from the names that it passes to `sysctl`, it also runs on Linux.
//!
//! The functions of `linux` document the contracts.

use super::{CommandLine, IoCounters};
use rustix::process::{Signal, getpid, getppid, kill_process};
use rustix::time::ClockId;
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::os::fd::BorrowedFd;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, SystemTime};

/// On macOS, this clock starts at boot and continues while the machine sleeps.
pub(super) const UPTIME_CLOCK: ClockId = ClockId::Monotonic;
/// The folders of the system's programs, which the `PATH` of a scheduled job may lack.
const SYSTEM_PATH: &str = "/usr/bin:/bin:/usr/sbin:/sbin";
const PARENT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The file from which this process was started.
static PROGRAM: OnceLock<Option<ProgramFile>> = OnceLock::new();

/// The inode does not identify the file, because on macOS each `cargo run` replaces it by a copy with the same time.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ProgramFile {
    path: PathBuf,
    bytes: u64,
    modified: SystemTime,
}

impl ProgramFile {
    fn of_process() -> Option<&'static ProgramFile> {
        PROGRAM.get_or_init(|| ProgramFile::at(std::env::current_exe().ok()?)).as_ref()
    }

    pub(super) fn at(path: PathBuf) -> Option<ProgramFile> {
        let metadata = path.metadata().ok()?;
        Some(ProgramFile { path, bytes: metadata.len(), modified: metadata.modified().ok()? })
    }

    pub(super) fn is_unchanged(&self) -> bool {
        ProgramFile::at(self.path.clone()).as_ref() == Some(self)
    }
}

/// Call this at startup. It records the program's file for [`own_program`].
pub fn prepare_process() {
    ProgramFile::of_process();
}

/// A stopped process cannot poll, but the kernel continues it when its process group becomes an orphan.
pub(super) fn kill_when_orphaned() -> io::Result<()> {
    let parent = getppid();
    let watch = move || {
        while getppid() == parent {
            std::thread::sleep(PARENT_POLL_INTERVAL);
        }
        // A process may always signal itself.
        let _ = kill_process(getpid(), Signal::KILL);
    };
    std::thread::Builder::new().name("parent".to_owned()).spawn(watch).map(drop)
}

/// Does nothing, because `setpriority` would lower all threads of the process.
pub(crate) fn lower_thread_priority(_niceness: i32) {}

pub fn boot_id() -> io::Result<String> {
    static BOOT_ID: OnceLock<String> = OnceLock::new();
    if let Some(id) = BOOT_ID.get() {
        return Ok(id.clone());
    }
    let id = sysctl("kern.bootsessionuuid")?;
    Ok(BOOT_ID.get_or_init(|| id).clone())
}

pub fn memory_bytes() -> Option<u64> {
    static MEMORY_BYTES: OnceLock<Option<u64>> = OnceLock::new();
    *MEMORY_BYTES.get_or_init(|| sysctl("hw.memsize").ok()?.parse().ok())
}

pub(crate) fn thread_quota() -> Option<u64> {
    None
}

pub fn cpu_quota_cores() -> Option<f64> {
    None
}

/// Unknown, because running `ps` would block every request for metrics.
pub fn resident_bytes() -> Option<u64> {
    None
}

pub fn io_counters() -> Option<IoCounters> {
    None
}

/// Fails if the file was replaced or deleted, because a binary can be executed only by its path.
pub fn own_program() -> io::Result<PathBuf> {
    match ProgramFile::of_process() {
        Some(file) if file.is_unchanged() => Ok(file.path.clone()),
        _ => Err(io::Error::other("its binary was replaced or deleted after it started")),
    }
}

/// Empty, because executing [`own_program`] keeps the name.
pub fn process_name() -> io::Result<String> {
    Ok(String::new())
}

pub fn set_process_name(_name: &str) {}

/// The file is in the temporary directory, so its content may reach the disk.
pub fn unnamed_file() -> io::Result<File> {
    tempfile::tempfile()
}

/// Socket activation needs systemd.
pub fn is_activated_listener(_descriptor: BorrowedFd<'_>) -> bool {
    false
}

pub fn network_namespace(_pid: Option<u32>) -> io::Result<PathBuf> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "only Linux has network namespaces"))
}

pub fn ignores_hangup() -> Option<bool> {
    // A child inherits an ignored signal.
    let status = run("sh", &["-c", "kill -s HUP $$"]).ok()?.status;
    if status.signal() == Some(Signal::HUP.as_raw()) {
        return Some(false);
    }
    status.success().then_some(true)
}

/// An argument that contains spaces is split into several.
pub fn command_lines(only: Option<u32>) -> Vec<CommandLine> {
    let selection = only.map_or_else(|| "-A".to_owned(), |pid| format!("-p{pid}"));
    let listed = printed("ps", &[&selection, "-ww", "-o", "pid=", "-o", "args="]);
    let parse = |line: &str| {
        let mut words = line.split_whitespace();
        let pid = words.next()?.parse().ok()?;
        Some(CommandLine { pid, arguments: words.skip(1).map(str::to_owned).collect() })
    };
    listed.unwrap_or_default().lines().filter_map(parse).collect()
}

/// A hash of the second in which the process started.
pub fn start_time(pid: u32) -> Option<u64> {
    let date = printed("ps", &[&format!("-p{pid}"), "-o", "lstart="]).ok()?;
    Some(date.bytes().fold(0, |hash: u64, byte| hash.wrapping_mul(131).wrapping_add(byte.into())))
}

pub fn socket_owner(pids: &[u32], local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    let list = Vec::from_iter(pids.iter().map(u32::to_string)).join(",");
    let listed = printed("lsof", &["-nPw", "-a", "-p", &list, "-iTCP", "-Fpn"]).ok()?;
    // A line with a pid precedes the lines with the names of its sockets.
    let name = format!("n{local}->{remote}");
    let mut earlier = listed.lines().rev().skip_while(|line| *line != name);
    earlier.find_map(|line| line.strip_prefix('p')?.parse().ok())
}

fn sysctl(name: &str) -> io::Result<String> {
    printed("sysctl", &["-n", name])
}

/// The output of a program, which fails if it is empty. The exit status does not matter, because `lsof` exits with 1
/// if any of the processes has no socket.
fn printed(program: &str, arguments: &[&str]) -> io::Result<String> {
    let output = run(program, arguments)?;
    let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    if text.is_empty() {
        return Err(io::Error::other(format!(
            "`{program} {}` printed nothing",
            arguments.join(" ")
        )));
    }
    Ok(text)
}

/// Runs a program of the system, independently of the user's locale and time zone.
pub(super) fn run(program: &str, arguments: &[&str]) -> io::Result<Output> {
    let mut command = Command::new(program);
    command.args(arguments).env_clear().env("PATH", SYSTEM_PATH).env("TZ", "UTC0");
    let output = command.stdin(Stdio::null()).output();
    output.map_err(|error| io::Error::new(error.kind(), format!("cannot run {program}: {error}")))
}
