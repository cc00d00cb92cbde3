//! The wall clock abstraction: the real clock in a process, and a virtual one with an offset in a
//! simulation.

/// The largest clock skew within a region that a node tolerates before it gives up its leaderships.
///
/// A new incarnation starts its timestamps above any that a predecessor with this skew may have closed, and a commit
/// time is closed only once it has passed on a clock with this skew. The limit is not configurable, because each
/// leader relies on all other nodes having the same one.
pub const CLOCK_SKEW_MS_MAX: u64 = 250;

/// Reads wall-clock time. One per node, so that a simulation can offset each node's clock.
pub trait Clock: Send + Sync + 'static {
    /// Milliseconds since the Unix epoch. May jump in both directions; callers that need order use
    /// [`crate::Hlc`].
    fn now_ms(&self) -> u64;

    /// Whether the clock has been checked against those of the peers, if there are any. No timestamp is assigned
    /// until then.
    fn is_verified(&self) -> bool {
        true
    }
}

/// Whether a timestamp is so far in the future that a clock has been set back, or is wrong.
pub fn is_ahead_of_clock(timestamp_ms: u64, now_ms: u64) -> bool {
    timestamp_ms > now_ms.saturating_add(crate::limits::CLOCK_STEP_MS_MIN)
}

/// The latest time that can be closed, because it has passed on every clock of the region.
pub fn closable_ms(now_ms: u64) -> u64 {
    now_ms.saturating_sub(CLOCK_SKEW_MS_MAX).saturating_sub(1)
}
