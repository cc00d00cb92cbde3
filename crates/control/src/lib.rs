//! The two control groups as pure state machines, and the planner.
//!
//! [`global`] holds regions, the node directory and global tables, and [`region`] holds the catalog
//! of one region. [`planner`] turns a view of a region into small steps. This crate does not
//! communicate with nodes: `node` proposes the commands through Raft and executes the steps.
//!
//! # Invariants
//!
//! - `apply` is a function of state and command: no clock, no randomness, no I/O, no panic. Times
//!   and placements are part of the command.
//! - Replicas at the same log index have byte-identical state.
//! - Item requests depend on this crate only for a lookup in a [`region::Catalog`].
//!
//! Tested beside the code, and the formats by the files under `samples/`. See
//! `docs/internals/control.md`.

pub mod backup_plan;
pub mod change_history;
pub mod changes;
pub mod copy_origin;
pub mod drills;
pub mod feature_level;
pub mod global;
pub mod health;
pub mod identities;
pub mod key_name;
pub mod node;
pub mod partition_count;
pub mod planner;
pub mod region;
pub mod regional_settings;
pub mod replica_settings;
pub mod rpo_limit;
pub mod shared;
pub mod shared_map;
pub mod stored;
pub mod strong;
pub mod table;
pub mod table_map;
pub mod table_route;
pub mod table_selector;
pub mod time;

pub use node::{NodeAddresses, NodeState};
pub use stored::Stored;

#[cfg(test)]
mod tests;
