//! Deterministic simulations of one [`partition`] and of a whole [`cluster`], with faults from one
//! seed.
//!
//! The production code runs in one thread on virtual time. Clocks, disks, the network and the order
//! in which tasks run are simulated, so a seed always has the same outcome.
//!
//! # Invariants
//!
//! - Nothing here reads a real clock, a real random source or a real file.
//!
//! `docs/internals/simulation.md` describes what is simulated and how a seed is replayed.

pub mod cluster;
mod environment;
pub mod partition;
mod random;
mod violation;

pub use violation::Violation;
