//! One partition group under faults.
//!
//! Three replicas run the real Raft, segmented log, partition and pipeline, without a node around
//! them. A seed is therefore fast, and the network may reorder and duplicate single messages.
//!
//! # Invariants
//!
//! - A planted [`bug::Bug`] changes only what it names.
//!
//! Tested by `tests.rs`: good seeds pass, every planted bug is found, a seed replays.

pub mod bug;
mod cluster;
mod faults;
mod machine;
mod network;
mod node;
pub mod outcome;
mod plan;
mod properties;
mod recorder;
mod workload;
pub mod world;

#[cfg(test)]
mod tests;
