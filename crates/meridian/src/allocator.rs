//! The process's memory allocator, mimalloc.
//!
//! mimalloc returns freed memory to the kernel after a delay. With its default of one second, a node that streams
//! data, as in a restore, holds more than twice the memory that it uses.

use mimalloc::sys::mi_option_purge_delay;
use std::ffi::c_long;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A delay of 0 would double the system time of a restore.
const PURGE_DELAY_MS: c_long = 100;

/// Shortens the purge delay, unless `MIMALLOC_PURGE_DELAY` is set. Call it before any thread starts.
pub fn configure() {
    if std::env::var_os("MIMALLOC_PURGE_DELAY").is_none() {
        mimalloc::option_set(mi_option_purge_delay, PURGE_DELAY_MS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_purge_delay_is_shortened() {
        assert_eq!(mimalloc::option_get(mi_option_purge_delay), 1000);
        configure();
        assert_eq!(mimalloc::option_get(mi_option_purge_delay), PURGE_DELAY_MS);
    }
}
