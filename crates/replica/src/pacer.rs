//! Spreads the bytes of concurrent tasks over time.

use meridian_runtime as rt;
use std::sync::Mutex;
use std::time::Duration;

/// A rate that is shared by its callers in the order of their calls. Unused time is not saved up.
pub struct Pacer {
    bytes_per_s: u64,
    /// When the next bytes may pass.
    next: Mutex<Option<rt::Instant>>,
}

impl Pacer {
    /// `bytes_per_s` is at least 1.
    pub fn new(bytes_per_s: u64) -> Self {
        Pacer { bytes_per_s, next: Mutex::default() }
    }

    /// Reserves time for these bytes, and returns when it begins.
    pub fn reserve(&self, bytes: u64) -> rt::Instant {
        let duration = Duration::from_micros(bytes.saturating_mul(1_000_000) / self.bytes_per_s);
        let mut next = self.next.lock().expect("the lock is not poisoned");
        let begin = next.unwrap_or_else(rt::now).max(rt::now());
        *next = Some(begin + duration);
        begin
    }
}
