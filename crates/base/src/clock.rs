//! The wall clock abstraction: the real clock in a process, and a virtual one with an offset in a
//! simulation.

/// How far clocks of a region may be apart before a node gives up its leaderships; a new
/// incarnation's floor stands above what a predecessor with such a clock may have promised, and no
/// commit time is closed before it is over on such a clock. It is no setting: a leader reckons with
/// the clocks that other nodes were allowed, so that all must be allowed the same.
pub const CLOCK_APART_MS_MAX: u64 = 250;

/// Reads wall-clock time. One per node, so that a simulation can offset each node's clock.
pub trait Clock: Send + Sync + 'static {
    /// Milliseconds since the Unix epoch. May jump in both directions; callers that need order use
    /// [`crate::Hlc`].
    fn now_ms(&self) -> u64;

    /// Whether the time was compared with that of others, where there are any: nothing is stamped before.
    fn is_sure(&self) -> bool {
        true
    }
}

/// Whether a timestamp is so far in the future that a clock has been set back, or is wrong.
pub fn is_ahead_of_clock(timestamp_ms: u64, now_ms: u64) -> bool {
    timestamp_ms > now_ms.saturating_add(crate::limits::CLOCK_STEP_MS_MIN)
}

/// The latest time that can be closed: one that is over on every clock of the region.
pub fn closable_ms(now_ms: u64) -> u64 {
    now_ms.saturating_sub(CLOCK_APART_MS_MAX).saturating_sub(1)
}
