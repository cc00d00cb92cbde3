//! Manages which nodes and regions belong to the cluster: bootstrap, discovery, additions and removals, the feature
//! level, and the rejoin of a node that has lost data.
//!
//! See `docs/internals/node.md` and `docs/internals/fencing.md`.
//!
//! Tested with whole nodes by `meridian-node`, and by the cluster simulation.

pub mod bootstrap;
pub mod control_groups;
pub mod discovery;
pub mod legacy;
pub mod nodes;
pub mod protocols;
pub mod recovery;
pub mod regions;
pub mod upgrade;
