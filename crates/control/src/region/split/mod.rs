//! The records of splits: of one partition, and of all partitions of a table.

pub(super) mod partitions;
pub(super) mod strong;
#[cfg(test)]
mod strong_tests;
pub(super) mod tables;
#[cfg(test)]
mod tests;
