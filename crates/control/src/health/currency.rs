//! Whether a region has the writes that the other regions have accepted. See `docs/internals/currency.md`.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Whether a region may evaluate routed writes and strong reads, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Currency {
    /// The region has not been cut off from the others, or has caught up since.
    #[default]
    Current,
    /// The region may have missed writes, but serves because no reachable region is current.
    MayBeStale,
    /// The region may have missed writes, and refuses routed writes and strong reads.
    CatchingUp,
}

impl Currency {
    pub const ALL: [Currency; 3] = [Currency::Current, Currency::MayBeStale, Currency::CatchingUp];

    /// The name in JSON, headers and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Currency::Current => "current",
            Currency::MayBeStale => "may-be-stale",
            Currency::CatchingUp => "catching-up",
        }
    }

    pub fn serves(self) -> bool {
        self != Currency::CatchingUp
    }
}

/// What a node reports to routers about the currency of its region.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ProbeCurrency {
    pub currency: Currency,
    /// The regions from which this region is or was cut off, and with which it has not caught up since.
    pub gaps: BTreeSet<String>,
    /// The region has served clients while it was cut off from most other regions, and no region has replaced it.
    pub has_kept_serving: bool,
}
