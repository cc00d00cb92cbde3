//! Judges a cluster's health from the responses of its nodes and routers, for `admin status` and the console.

mod backups;
mod currency;
pub mod degradation;
mod differences;
mod evidence;
#[cfg(test)]
mod fixtures;
mod join;
mod operations;
pub mod outage;
pub mod plans;
pub mod problems;
pub mod replicas;
pub mod replication;
mod report;
pub mod routers;
mod tables;
mod triggers;

pub use evidence::Evidence;
pub use join::{merged, merged_regions};
pub use report::{Command, Finding, NextStep, Report, Runbook, named_tables};
