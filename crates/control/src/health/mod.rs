//! Health verdicts: which nodes are slow, and whether a region is degraded.
//!
//! Each node passes its measurements and its peers' reports to a [`Judge`], which produces the node's own
//! [`NodeReport`]. [`Layout::assess`] derives the region's condition from the reports. See `docs/internals/health.md`.
//!
//! # Invariants
//!
//! - Verdicts depend on disks and round trips, never on the latency or errors of client requests.
//! - Slowness while a node is busy never degrades its region, unless one sync has been pending for 10 s.
//! - No verdict is stored or replicated, so none needs a disk or a quorum.
//!
//! Tested beside each module.

mod currency;
mod judge;
#[cfg(test)]
mod judge_tests;
mod probe;
mod region;
mod report;
mod withdrawal;

pub use currency::{Currency, ProbeCurrency};
pub use judge::{Judge, Sample};
pub use probe::{HEALTH_HEADER, ProbeHealth};
pub use region::{Assessment, Layout, Members};
pub use report::{Cause, Condition, Impairment, NodeHealth, NodeReport, RegionHealth, Verdict};
pub use withdrawal::Withdrawal;

/// Interval between the samples of a node.
pub const SAMPLE_INTERVAL_MS: u64 = 200;
/// A region is degraded once half of its partitions have been impaired for this long.
pub const DEGRADED_AFTER_MS: u64 = 3_000;
/// The replication lag from which a region no longer qualifies as a failover target.
pub const TARGET_LAG_MS_MAX: u64 = 5_000;

/// Syncs up to this duration are never slow.
pub const SLOW_SYNC_MS: u64 = 100;
/// Round trips up to this duration are never slow.
const SLOW_ROUND_TRIP_MS: u64 = 50;
/// How many times slower than its peers a slow node is.
const OUTLIER_FACTOR: u64 = 5;
