//! Finds other nodes and their addresses.

pub mod addresses;
pub mod members;
pub mod seeds;
pub mod survey;
