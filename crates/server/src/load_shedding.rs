//! The size of a process's [budget for requests](meridian_api::memory), and the memory that the process needs.
//!
//! Tested below.

use meridian_config::REQUEST_MEMORY_BYTES_MIN;
use meridian_runtime::os;
use std::io;

/// The upper bound of the default memory limit.
const DEFAULT_BYTES_MAX: usize = 2 << 30;
/// The least memory of a node of a cluster.
pub const NODE_BYTES_MIN: u64 = 384 << 20;
/// The least memory of a router.
pub const ROUTER_BYTES_MIN: u64 = 256 << 20;
/// The least memory of `dev`, which has no peers.
pub const DEV_BYTES_MIN: u64 = 256 << 20;

/// The default limit in bytes: an eighth of the machine's memory, or the minimum if that is unknown.
pub fn default_limit() -> usize {
    let Some(machine_bytes) = os::memory_bytes() else { return REQUEST_MEMORY_BYTES_MIN };
    let eighth = usize::try_from(machine_bytes / 8).unwrap_or(usize::MAX);
    eighth.clamp(REQUEST_MEMORY_BYTES_MIN, DEFAULT_BYTES_MAX)
}

/// Fails if the process is known to have less memory than `bytes_min`. `role` names the process, such as "a node".
pub fn require_memory(role: &str, bytes_min: u64) -> io::Result<()> {
    check_memory(role, bytes_min, os::memory_bytes())
}

fn check_memory(role: &str, bytes_min: u64, available_bytes: Option<u64>) -> io::Result<()> {
    match available_bytes {
        Some(bytes) if bytes < bytes_min => Err(io::Error::other(format!(
            "{role} needs at least {} MiB of memory, but this process may use only {} MiB; raise \
             the memory limit of its container or service (`MemoryMax=`, `MemoryHigh=`), or use a \
             larger machine",
            bytes_min >> 20,
            bytes >> 20
        ))),
        Some(_) | None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_process_that_is_known_to_lack_memory_is_refused() {
        let check = |bytes| check_memory("a node", NODE_BYTES_MIN, bytes);
        let error = check(Some(200 << 20)).unwrap_err().to_string();
        assert!(error.contains("at least 384 MiB") && error.contains("only 200 MiB"), "{error}");
        assert!(check(Some(NODE_BYTES_MIN)).is_ok());
        assert!(check(None).is_ok());
    }
}
