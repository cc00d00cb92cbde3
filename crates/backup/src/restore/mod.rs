//! Restores: reading the archive, filling partitions, limiting the rate and reporting progress.

pub mod progress;
pub mod rate_limit;
pub mod reading;
pub mod restorer;
mod sizing;
