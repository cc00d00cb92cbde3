//! Injects faults into real clusters and measures RPO and RTO from the outside.
//!
//! The drills see a cluster as its clients and operators do: the DynamoDB API, the admin endpoints,
//! processes, and the command line of this binary. [`run`] is `meridian drill`, [`bench::run`] is
//! `meridian bench`, [`verify::run`] is `meridian verify`.
//!
//! # Invariants
//!
//! - This crate links neither the server nor the node, so it measures the shipped binary.
//! - Measurements use client times on one monotonic clock, never server timestamps. The exception is
//!   `measure::user_tables`, because no client of a drill sees those writes.
//! - Only results go to stdout; progress goes to stderr.
//!
//! Tested beside the code without a cluster, and by running the drills.

// These macros panic on a closed pipe; `outln!` and `errln!` do not.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod bench;
pub mod cli;
pub mod cluster;
mod driver;
mod faults;
mod growth;
mod legacy;
pub mod measure;
pub mod monitor;
pub mod period_report;
mod region_rebuild;
#[cfg(test)]
mod rehearsal;
pub mod report;
mod restore;
mod run;
mod safety;
mod scenario;
mod scenario_drill;
mod trials;
mod unattended;
mod vault_recovery;
pub mod verify;
pub mod workload;

pub use cli::args::{GlobalOptions, Output};
pub use cli::command::DrillArgs;
pub use run::{report_rejection, run};
pub use scenario::file::description as scenario_description;
pub use scenario::shipped::SHIPPED as SHIPPED_SCENARIOS;
