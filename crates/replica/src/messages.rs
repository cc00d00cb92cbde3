//! The messages between nodes, other than Raft's own.

pub mod comparison;
pub mod control;
pub mod items;
pub mod regions;
#[cfg(test)]
mod tests;
pub mod timing;
