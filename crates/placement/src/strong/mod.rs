//! What the leader of a strong partition does for its group. `docs/internals/strong.md` describes the protocol.
//!
//! Tested by `cluster_tests/strong` and by the cluster simulation.

pub mod leader;
pub mod members;
mod successor;
