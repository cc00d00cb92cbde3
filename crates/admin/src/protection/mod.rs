//! Protects tables with replicas, point-in-time recovery and an objective, for `meridian protect` and the console.
//!
//! [`Survey::gather`] reads the cluster, [`Plan::new`] decides without I/O, and [`execute`] carries the plan out.
//! An RPO of zero makes the tables strong. [`keys`] plans an access key for some tables, and [`history`] chooses the region of a rewind.
//!
//! # Invariants
//!
//! - No step removes a replica, shortens recovery or loosens an objective.
//! - A plan is derived only from the present state, so a repetition does exactly what is still missing.
//! - What was requested and cannot be done is listed with its reason.
//!
//! Tested by `tests.rs`, and by `tests/operations/security/test_protect.py`.

mod conversion;
mod execution;
pub mod history;
pub mod keys;
mod plan;
mod request;
mod steps;
mod survey;
#[cfg(test)]
mod tests;

pub use execution::execute;
pub use plan::Plan;
pub use request::{RECOVERY_DAYS_MAX, RegionChoice, Request};
pub use steps::{Step, TableSummary};
pub use survey::{RegionalCopy, Survey};
