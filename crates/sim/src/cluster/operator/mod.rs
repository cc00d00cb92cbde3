//! The operator, who follows the runbooks while faults go on. Regions, nodes and tables are operated
//! concurrently.
//!
//! An operator repeats a command until it has taken effect, without a deadline of its own. If that
//! never happens, the run reports what it waits for as a violation of `liveness`.

pub mod backups;
pub mod clock_steps;
pub mod failback;
pub mod jobs;
mod kept_table;
pub mod kinesis;
pub mod nodes;
pub mod procedures;
pub mod rebuild;
pub mod regions;
pub mod replicas;
pub mod requests;
pub mod returns;
pub mod rpo_limit;
pub mod session;
pub mod setup;
pub mod splits;
pub mod strong;
mod table_races;
pub mod tables;
pub mod triggers;
mod two_regions;
pub mod upgrade;
