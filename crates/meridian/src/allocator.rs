//! The process's memory allocator, mimalloc.
//!
//! mimalloc returns freed memory to the kernel after a delay. With its default of several seconds, a node that streams
//! data, as in a restore, holds more than twice the memory that it uses.

use mimalloc::sys::{
    mi_option_allow_thp, mi_option_arena_purge_mult, mi_option_purge_delay, mi_option_t,
};
use std::ffi::c_long;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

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
