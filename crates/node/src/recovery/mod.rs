//! Commands that repair the data directory of a stopped node.

pub mod lost_peer;
pub mod offline;
