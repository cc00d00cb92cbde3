//! Predicts the consequences of losing each region, for `readiness`, the console, drills and the nodes' gauges.
//!
//! `gather` collects the evidence, with a fixed number of requests to each node and router. Everything else is a pure
//! function of the evidence, which it evaluates with `cluster_model`.
//!
//! Tested by `readiness/tests.rs`, and against real clusters by `tests/operations/regions/test_readiness.py`.

mod capacity;
mod consequences;
mod evacuation;
#[cfg(test)]
mod evidence_tests;
mod gather;
mod objectives;
mod outage;
mod predict;
mod separation;
pub mod summary;
mod tables;
#[cfg(test)]
mod tests;

pub use crate::cluster_model::evidence::Evidence;
pub use evacuation::{EvacuationObstacle, EvacuationPlan, plan_evacuation};
pub use gather::{Sources, TIMEOUT, gather, gather_evidence, gather_for_prediction, gather_from};
pub use outage::unavailable_tables;
pub use predict::predict;
