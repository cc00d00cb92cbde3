//! The implementation for Linux. It runs no other program, because the container image has none.

mod control_groups;
mod cpu_limit;
mod memory_limit;
mod processes;
mod thread_limit;

pub use cpu_limit::cpu_quota_cores;
pub use memory_limit::memory_bytes;
pub use processes::{command_lines, network_namespace, socket_owner, start_time};
pub(crate) use thread_limit::thread_quota;

use super::IoCounters;
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Signal, set_parent_process_death_signal, setpriority_process};
use rustix::time::ClockId;
use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::fd::BorrowedFd;
use std::path::PathBuf;

pub(super) const UPTIME_CLOCK: ClockId = ClockId::Boottime;

/// Call this at startup. It disables transparent huge pages, with which a process that needs a few MB would hold tens
/// of MB.
pub fn prepare_process() {
    // This only saves memory.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// The kernel sends the signal when the thread that spawned this process exits.
pub(super) fn kill_when_orphaned() -> io::Result<()> {
    Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
}

/// If the kernel rejects the change, the thread keeps its priority.
pub(crate) fn lower_thread_priority(niceness: i32) {
    // On Linux, `None` selects the calling thread; see setpriority(2).
    let _ = setpriority_process(None, niceness);
}

/// An identifier that changes with every boot.
pub fn boot_id() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}

/// A path that executes the binary of this process, even if its file was replaced or deleted.
pub fn own_program() -> io::Result<PathBuf> {
    Ok(PathBuf::from("/proc/self/exe"))
}

pub fn process_name() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/self/comm")?.trim_end().to_owned())
}

/// Restores the name after an execution of [`own_program`], which sets it to `exe`. Call it on the main thread before
/// others start.
pub fn set_process_name(name: &str) {
    if let Ok(name) = CString::new(name) {
        // A failure is harmless, because the name is only informational.
        let _ = rustix::thread::set_name(&name);
    }
}

/// An empty file that exists only in memory.
pub fn unnamed_file() -> io::Result<File> {
    Ok(memfd_create("meridian", MemfdFlags::CLOEXEC)?.into())
}

/// Whether an inherited descriptor is a listening socket, as systemd passes it.
pub fn is_activated_listener(descriptor: BorrowedFd<'_>) -> bool {
    rustix::net::sockopt::socket_acceptconn(descriptor).unwrap_or(false)
}

/// Whether this process ignores SIGHUP, as under `nohup`.
pub fn ignores_hangup() -> Option<bool> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let mask = u64::from_str_radix(field(&status, "SigIgn:")?, 16).ok()?;
    Some(mask & 1 == 1)
}

pub fn resident_bytes() -> Option<u64> {
    bytes_field(&fs::read_to_string("/proc/self/status").ok()?, "VmRSS:")
}

/// It does not block, because the kernel produces the file from memory.
pub fn io_counters() -> Option<IoCounters> {
    parse_io_counters(&fs::read_to_string("/proc/self/io").ok()?)
}

fn parse_io_counters(text: &str) -> Option<IoCounters> {
    let counter = |name| field(text, name)?.parse().ok();
    Some(IoCounters {
        read: counter("read_bytes:")?,
        dirtied: counter("write_bytes:")?,
        written: counter("wchar:")?,
    })
}

/// The rest of the line that begins with `name`.
fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}

fn bytes_field(text: &str, name: &str) -> Option<u64> {
    let kib: u64 = field(text, name)?.strip_suffix(" kB")?.parse().ok()?;
    Some(kib.saturating_mul(1024))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_counters_are_unknown() {
        let text = "rchar: 5\nwchar: 1\nread_bytes: 2\ncancelled_write_bytes: 7\nwrite_bytes: 3\n";
        assert_eq!(parse_io_counters(text), Some(IoCounters { read: 2, dirtied: 3, written: 1 }));
        assert_eq!(parse_io_counters("wchar: 1\n"), None);
        assert!(resident_bytes().unwrap() > 1 << 16);
    }
}
