//! The process's memory allocator, mimalloc.
//!
//! mimalloc returns freed memory to the kernel after a delay. With its default of several seconds, a node that streams
//! data, as in a restore, holds more than twice the memory that it uses.
//!
//! Tested below, and under a memory limit by `tests/operations/node/test_large_items.py`.

use mimalloc::sys::{
    mi_option_allow_thp, mi_option_arena_purge_mult, mi_option_purge_delay, mi_option_t,
};
use std::ffi::c_long;
use std::time::Duration;
use std::{io, thread};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const PURGE_INTERVAL: Duration = Duration::from_millis(100);

/// Each option that differs from its default, with the environment variable that overrides it.
const OPTIONS: [(mi_option_t, c_long, &str); 3] = [
    // In milliseconds. A delay of 0 would double the system time of a restore.
    (mi_option_purge_delay, 100, "MIMALLOC_PURGE_DELAY"),
    // The default multiplies that delay by four.
    (mi_option_arena_purge_mult, 1, "MIMALLOC_ARENA_PURGE_MULT"),
    // The default returns only whole huge pages, although the process uses none.
    (mi_option_allow_thp, 0, "MIMALLOC_ALLOW_THP"),
];

/// Makes the allocator return freed memory sooner. Call it before any thread starts.
pub fn configure() {
    for (option, value, variable) in OPTIONS {
        if std::env::var_os(variable).is_none() {
            mimalloc::option_set(option, value);
        }
    }
}

/// Starts a thread that returns freed memory once its delay has passed. mimalloc itself checks that only after about
/// 10,000 allocations, which with large items are gigabytes.
pub fn start_purging() -> io::Result<()> {
    thread::Builder::new().name("allocator".to_owned()).spawn(|| {
        loop {
            thread::sleep(PURGE_INTERVAL);
            mimalloc::collect(false);
        }
    })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_options_are_changed() {
        let are_set = || OPTIONS.map(|(option, value, _)| mimalloc::option_get(option) == value);
        assert!(!are_set()[0]);
        configure();
        assert_eq!(are_set(), [true; 3]);
    }
}
