//! The process's memory allocator, mimalloc.
//!
//! mimalloc returns freed memory to the kernel after a delay. With its default of one second, a node that streams
//! data, as in a restore, holds more than twice the memory that it uses.

use std::ffi::{c_int, c_long};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// `mi_option_purge_delay` in `mimalloc.h`.
const PURGE_DELAY_OPTION: c_int = 15;
/// A delay of 0 would double the system time of a restore.
const PURGE_DELAY_MS: c_long = 100;

// SAFETY: the declaration matches `mimalloc.h`. The function takes no pointer and checks the option's range.
#[expect(unsafe_code, reason = "the mimalloc crate has no interface for options")]
unsafe extern "C" {
    safe fn mi_option_set_default(option: c_int, value: c_long);
}

/// Shortens the purge delay, unless `MIMALLOC_PURGE_DELAY` is set. Call it before any thread starts.
pub fn configure() {
    mi_option_set_default(PURGE_DELAY_OPTION, PURGE_DELAY_MS);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[expect(unsafe_code, reason = "the mimalloc crate has no interface for options")]
    unsafe extern "C" {
        safe fn mi_option_get(option: c_int) -> c_long;
    }

    /// The only option with a default of 1,000 is the purge delay, so this fails if mimalloc renumbers its options.
    #[test]
    fn the_purge_delay_is_shortened() {
        assert_eq!(mi_option_get(PURGE_DELAY_OPTION), 1000);
        configure();
        assert_eq!(mi_option_get(PURGE_DELAY_OPTION), PURGE_DELAY_MS);
    }
}
