//! This node's replicas of the region group and of the global group.

pub mod global_group;
pub mod open;
