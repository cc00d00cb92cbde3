//! Imports and exports of tables.

pub mod echo;
pub mod exports;
pub mod filter;
pub mod imports;
pub mod jobs;
