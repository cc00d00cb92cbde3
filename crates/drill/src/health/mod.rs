//! Judges a cluster's health from the responses of its nodes and routers, for `admin status` and the console.

pub mod degradation;
mod evidence;
mod join;
pub mod problems;
pub mod replicas;
pub mod replication;
mod report;
pub mod routers;

pub use evidence::Evidence;
pub use join::{joined, merged};
pub use report::{Finding, Report, Runbook, list, members, text};
