//! The two control groups as pure state machines, and the planner.
//!
//! [`global`] holds regions, the node directory and global tables, and [`region`] holds the catalog
//! of one region. [`planner`] turns a view of a region into small steps. This crate does not
//! communicate with nodes: `node` proposes the commands through Raft and executes the steps.
//!
//! # Invariants
//!
//! - `apply` is a function of state and command: no clock, no randomness, no I/O, and no panic in a release
//!   build. Times and placements are part of the command.
//! - Replicas at the same log index have byte-identical state.
//! - Item requests depend on this crate only for a lookup in a [`region::Catalog`].
//!
//! Tested beside the code, and the formats by the files under `samples/`. See
//! `docs/internals/control.md`.

pub mod backup_plan;
pub mod changes;
pub mod collections;
pub mod copy_origin;
pub mod drills;
pub mod feature_level;
pub mod global;
pub mod health;
pub mod identities;
pub mod node;
pub mod outages;
pub mod partition_count;
pub mod planner;
pub mod region;
pub mod stored;
pub mod strong;
pub mod table;
pub mod table_selector;
mod table_settings;
pub mod time;

pub use collections::shared;
pub use node::{NodeAddresses, NodeState};
pub use stored::Stored;
pub use table_settings::{
    change_history, key_name, regional_settings, replica_settings, rpo_limit, table_route,
};

#[cfg(test)]
mod tests;
