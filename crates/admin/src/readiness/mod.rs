//! Predicts the consequences of losing each region, for `admin readiness`, the console, drills and the nodes' gauges.
//!
//! `gather` collects the evidence, with a fixed number of requests to each node and router. Everything else is a pure
//! function of it. The evidence carries the decisions that the cluster's own code can make in advance: a router's order
//! of failover, the successors of a write region, the heirs of an evacuation and the replicas that count for an RPO
//! limit. `world` follows a write through them.
//!
//! Tested by `readiness/tests.rs`, and against real clusters by `tests/operations/regions/test_readiness.py`.

mod capacity;
mod consequences;
mod evidence;
mod gather;
mod loss;
mod outage;
mod predict;
mod tables;
#[cfg(test)]
mod tests;
mod world;

pub use evidence::Evidence;
pub use gather::{Sources, TIMEOUT, gather, gather_from};
pub use outage::unavailable_tables;
pub use predict::predict;
