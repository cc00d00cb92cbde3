//! The cluster's measurement of its own outages: what routers send to the nodes, and the figures that follow from the
//! stored facts. See `docs/internals/outages.md`.

mod figures;
pub mod messages;
mod partitions;
#[cfg(test)]
mod tests;

pub use figures::records;
