//! Applies the commands for tables, indexes and nodes.

#[cfg(test)]
pub(super) mod index_tests;
pub(super) mod indexes;
pub(super) mod nodes;
pub(super) mod tables;
