//! The safeguards that let a drill run on a cluster that serves applications.
//!
//! `preflight` checks the cluster before anything changes. `journal` records each change before it
//! is made, and `operator` makes and undoes the changes to faults, regions and tables. `session` ends a drill on a
//! signal or a stop condition, and `cleanup` undoes what a killed drill left. `lease` prevents concurrent drills, and
//! lets the cluster undo a drill that stops renewing its lease.

pub mod cleanup;
pub mod departures;
pub mod journal;
mod lease;
pub mod operator;
pub mod preflight;
pub mod recorder;
mod regions;
mod routes;
pub mod session;
mod stop_condition;
