//! Watches a node's clock, disk, performance and replicas, and keeps statistics of its recent requests.
//!
//! The health verdicts are derived by `meridian_control::health`. See `docs/internals/health.md`.
//!
//! Tested beside the code, and by `cluster_tests/faults` of `meridian-node`.

pub mod clocks;
pub mod diagnosis;
pub mod disk_watch;
pub mod eviction;
pub mod health_watch;
pub mod hot_partitions;
pub mod performance;
pub mod readiness;
