//! Compares the replicas of each partition, and the regions of each global table, in the background.
//!
//! One voter of a partition coordinates its comparisons (`schedule`): among the voters (`replicas`), and with each
//! other region (`regions`). `serve` handles its requests. See `docs/internals/health.md#comparing-replicas`.
//!
//! # Invariants
//!
//! - A node coordinates one comparison at a time, and one rate limits all that it scans.
//! - A comparison that cannot complete reports no difference, and keeps the previous result.
//! - Comparing equal replicas at the same log index wakes none of them.
//!
//! Tested by `cluster_tests/comparison.rs` of `meridian-node`.

mod announcements;
pub mod coordinator;
mod regions;
mod replace;
mod replicas;
pub mod reports;
mod schedule;
pub mod serve;
mod sessions;
mod shared;
pub mod state;
