//! A model of the cluster, built from the evidence of its nodes and routers. The assessment of tables evaluates it as
//! the cluster is now, and readiness as the cluster would be after the loss of a region.
//!
//! The evidence includes the decisions that the cluster's own code can make in advance: a router's order of failover,
//! the regions to which evacuated replicas forward, and the replicas that count for an RPO limit. `write_path` and
//! `commit` follow a write through them, with the functions of `meridian_routing`. `world` predicts the global group's
//! decisions, with the functions of `meridian_control::global::failover`.
//!
//! Tested by `assessment/tests.rs` and `readiness/tests.rs`.

pub(crate) mod access;
pub(crate) mod commit;
pub(crate) mod evidence;
#[cfg(test)]
pub(crate) mod fixtures;
#[cfg(test)]
pub(crate) mod generated;
pub(crate) mod loss;
pub(crate) mod world;
pub(crate) mod write_path;
