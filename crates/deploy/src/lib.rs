//! Generates the files of a cluster from a topology file, for `meridian deploy render`, and holds the reference
//! layouts that `meridian deploy init` writes.
//!
//! # Invariants
//!
//! - All errors are reported together, and nothing is written if there is one.
//! - An existing secret is never replaced, and a node keeps its id.
//! - If nothing has changed, no file is written.
//!
//! Tested by `tests.rs`; `shipped_tests.rs` compares `deploy/config` with the output.

mod address;
mod certificates;
mod checks;
mod directory;
mod endpoints;
mod inventory;
mod layout;
mod render;
mod report;
mod secrets;
mod settings;
#[cfg(test)]
mod shipped_tests;
mod state;
#[cfg(test)]
mod tests;
mod topology;
mod validation;

pub use layout::{Layout, LayoutRegion};
pub use render::{NextStep, Summary, render};
