//! What `/proc` says about other processes.

use crate::os::CommandLine;
use std::collections::BTreeMap;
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
    find_owner(pids, |pid| socket_name(pid, local, remote))
}

/// Calls `name_for` once for each network namespace, because a busy host takes tenths of a second to list its sockets.
fn find_owner(pids: &[u32], mut name_for: impl FnMut(u32) -> Option<String>) -> Option<u32> {
    let mut names = BTreeMap::new();
    pids.iter().copied().find(|pid| {
        let namespace = fs::read_link(format!("/proc/{pid}/ns/net")).ok();
        let name = names.entry(namespace).or_insert_with(|| name_for(*pid));
        name.as_ref().is_some_and(|name| has_open_file(*pid, name))
    })
}

/// The name under which `/proc` lists the socket, if it exists in the network namespace of `pid`.
fn socket_name(pid: u32, local: SocketAddr, remote: SocketAddr) -> Option<String> {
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
    tables.iter().flat_map(|table| table.lines()).find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let is_match = fields.get(1)?.ends_with(&local) && fields.get(2)?.ends_with(&remote);
        fields.get(9).filter(|_| is_match).map(|inode| format!("socket:[{inode}]"))
    })
}

fn has_open_file(pid: u32, name: &str) -> bool {
    let mut files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    files.any(|file| fs::read_link(file.path()).is_ok_and(|link| link.as_os_str() == name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sockets_of_a_namespace_are_listed_once() {
        let mut listings = 0;
        let owner = find_owner(&[std::process::id(); 30], |_| {
            listings += 1;
            // The name of a connection that its server has not accepted yet.
            Some("socket:[0]".to_owned())
        });
        assert_eq!(owner, None);
        assert_eq!(listings, 1);
    }
}
