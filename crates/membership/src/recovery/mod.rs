//! Detects a copied or rolled-back data directory, and rejoins after the loss of the Raft log.

pub mod duplicate;
pub mod evidence;
pub mod lost_log;
pub mod rollback;
pub mod start_counter;
mod start_history;
