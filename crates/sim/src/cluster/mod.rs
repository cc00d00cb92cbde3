//! A whole cluster under faults: real nodes in two or three regions, their clients and an operator.
//!
//! Tested by `tests.rs`: a planted bug is found, and its seed replays.

pub mod bugs;
mod faults;
mod hosts;
mod operator;
pub mod outcome;
pub mod plan;
mod properties;
mod record;
mod router;
pub mod run;
mod workload;
mod world;

pub use record::event::Event;

#[cfg(test)]
mod tests;
