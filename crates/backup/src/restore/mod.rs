//! Restores: reading the archive, filling partitions, limiting the rate and reporting progress.

mod compare;
pub(crate) mod driver;
pub mod error;
mod inheritance;
pub mod jobs;
mod listing;
pub(crate) mod loaded_source;
pub mod loader;
pub(crate) mod partition;
pub mod progress;
pub mod rate_limit;
pub mod reading;
pub(crate) mod restorer;
pub mod restores;
mod sizing;
pub mod sources;
pub(crate) mod tables;
