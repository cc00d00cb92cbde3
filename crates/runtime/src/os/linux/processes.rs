//! What `/proc` says about other processes.

use crate::os::CommandLine;
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

/// The command lines of all processes, or of only one.
pub fn command_lines(only: Option<u32>) -> Vec<CommandLine> {
    let pids = only.map_or_else(all_pids, |pid| vec![pid]);
    pids.into_iter().filter_map(command_line).collect()
}

fn all_pids() -> Vec<u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

fn command_line(pid: u32) -> Option<CommandLine> {
    let bytes = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let text = String::from_utf8_lossy(&bytes);
    let arguments = text.split_terminator('\0').skip(1).map(str::to_owned).collect();
    Some(CommandLine { pid, arguments })
}

/// A number that distinguishes a process from a later one with the same pid; `None` if there is no such process.
pub fn start_time(pid: u32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // Field 22, in clock ticks since boot. The second field is the name, which may contain spaces and parentheses.
    stat.rsplit_once(')')?.1.split_whitespace().nth(19)?.parse().ok()
}

/// Identifies the network namespace of a process, or by default of this one.
pub fn network_namespace(pid: Option<u32>) -> io::Result<PathBuf> {
    let process = pid.map_or_else(|| "self".to_owned(), |pid| pid.to_string());
    fs::read_link(format!("/proc/{process}/ns/net"))
}

/// The process among `pids` that has the TCP socket with this local and remote address.
pub fn socket_owner(pids: &[u32], local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    pids.iter().copied().find(|pid| has_socket(*pid, local, remote))
}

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
