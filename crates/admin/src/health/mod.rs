//! Judges a cluster's health from the responses of its nodes and routers, for `status`, `admin status` and the console.

pub mod assessments;
mod backups;
mod currency;
mod degradation;
mod differences;
mod evidence;
#[cfg(test)]
mod fixtures;
mod join;
mod judge;
pub mod nodes;
mod operations;
pub mod outage;
pub mod plans;
pub mod problems;
mod processes;
pub mod replicas;
pub mod replication;
mod report;
pub mod routers;
mod storage;
pub mod summary;
mod tables;
mod triggers;

pub use evidence::Evidence;
pub use join::{merged, merged_regions};
pub use judge::{Observations, judge};
pub use report::{Command, Finding, NextStep, Report, Runbook, format_table_names};
