//! Adds, fails, rebuilds and removes regions.

mod addition;
mod failure;
pub mod operations;
mod refound;
mod removal;
mod role;
pub mod state;
