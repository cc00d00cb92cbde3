//! Judges a cluster's health from the responses of its nodes and routers, for `admin status` and the console.

mod join;
pub mod problems;
pub mod replicas;
mod report;
pub mod routers;

pub use join::joined;
pub use report::{Finding, Report, Runbook, list, members, text};
