//! A whole cluster under faults: real nodes in one to four regions, their clients and an operator.
//!
//! Tested by `tests.rs`: a planted bug is found, and its seed replays.

mod agenda;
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
pub mod shrink;
mod workload;
mod world;

pub use record::coverage::Coverage;
pub use record::event::Event;

#[cfg(test)]
mod budget_tests;
#[cfg(test)]
mod tests;
