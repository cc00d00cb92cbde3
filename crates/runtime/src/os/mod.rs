//! Everything that differs between operating systems. `linux` uses the kernel's own interfaces. `portable` has the
//! same functions for macOS, and runs `ps`, `lsof` and `sysctl` where the system calls would need `unsafe`.
//!
//! # Invariants
//!
//! - No other production code depends on the operating system; `cargo xtask tidy` checks that.
//! - A value that the system does not provide is `None` or an error, never zero.
//! - A simulation controls nothing here.
//!
//! Tested by `tests.rs`, which runs both implementations on Linux.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(any(test, not(target_os = "linux")))]
#[cfg_attr(target_os = "linux", expect(dead_code, reason = "only some of it can run on Linux"))]
mod portable;
#[cfg(test)]
mod tests;

#[cfg(target_os = "linux")]
use linux as system;
#[cfg(not(target_os = "linux"))]
use portable as system;

pub use system::{
    boot_id, command_lines, cpu_quota_cores, ignores_hangup, io_counters, is_activated_listener,
    memory_bytes, network_namespace, own_program, prepare_process, process_name, resident_bytes,
    set_process_name, socket_owner, start_time, unnamed_file,
};
pub(crate) use system::{lower_thread_priority, thread_quota};

use rustix::process::{Pid, getppid};
use rustix::time::{ClockId, clock_gettime};
use std::io;
use std::time::Duration;

/// The environment variable in which a parent passes its process id, so that the child exits with it.
pub const PARENT_VARIABLE: &str = "MERIDIAN_PARENT_PID";

/// A process and the words that follow the name of its program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandLine {
    pub pid: u32,
    pub arguments: Vec<String>,
}

/// The kernel's I/O counters of this process, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IoCounters {
    /// Read from storage devices.
    pub read: u64,
    /// Page cache that was made dirty.
    pub dirtied: u64,
    /// Passed to write calls, including those on sockets.
    pub written: u64,
}

/// Makes this process exit with its parent, however the parent ends, if it was started with [`PARENT_VARIABLE`]. Call
/// this first at startup.
///
/// Fails if the parent has already exited, or if the kernel refuses.
pub fn exit_with_parent() -> io::Result<()> {
    let Some(parent) = std::env::var_os(PARENT_VARIABLE) else { return Ok(()) };
    system::kill_when_orphaned()?;
    // The parent may have exited before that took effect.
    let expected = parent.to_str().and_then(|p| p.parse().ok()).and_then(Pid::from_raw);
    if getppid() == expected {
        return Ok(());
    }
    Err(io::Error::other("the parent process has exited"))
}

/// The time since boot, including the time during which the machine was suspended.
pub fn uptime() -> Duration {
    read_clock(system::UPTIME_CLOCK)
}

/// The user and system time of all threads of this process.
pub fn cpu_time() -> Duration {
    read_clock(ClockId::ProcessCPUTime)
}

fn read_clock(clock: ClockId) -> Duration {
    Duration::try_from(clock_gettime(clock)).expect("a monotonic clock is not negative")
}
