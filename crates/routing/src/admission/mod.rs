//! Decides when a request may begin, and which requests are refused when more arrive than can be served.
//!
//! Nodes and routers share the [`FairQueue`] and the [`RefusalPace`]. A node derives its limits from its own scheduler,
//! and a router's [`Gate`] derives one from the delays of a node. Times are durations since any fixed moment.
//! `docs/internals/admission.md` gives the reasons.
//!
//! # Invariants
//!
//! - Only work that has not begun is reordered or refused.
//!
//! Tested by `tests.rs`, with a modelled server.

mod fair_queue;
mod gate;
mod limit;
#[cfg(test)]
mod tests;

pub use fair_queue::{FairQueue, Order, Ticket, Waiter};
pub use gate::Gate;
pub use limit::{LIMIT_INITIAL, Sample};

use std::time::Duration;

/// With the wait that precedes a refusal, this stays below the shortest timeouts that clients use.
const REFUSAL_DELAY_MAX: Duration = Duration::from_millis(500);

/// Delays the refusals that exceed a rate. A connection sends no request while it awaits its refusal, so clients that
/// retry immediately cannot take the processor from the admitted requests.
#[derive(Debug)]
pub struct RefusalPace {
    interval: Duration,
    latest: Duration,
}

impl RefusalPace {
    pub fn new(per_second: u64) -> Self {
        let interval = Duration::from_nanos(1_000_000_000 / per_second.max(1));
        RefusalPace { interval, latest: Duration::ZERO }
    }

    /// How long to delay the next refusal.
    pub fn delay(&mut self, now: Duration) -> Duration {
        self.latest = (self.latest + self.interval).clamp(now, now + REFUSAL_DELAY_MAX);
        self.latest - now
    }
}
