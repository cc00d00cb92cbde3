//! Adding and removing the replicas of global tables.

pub mod conversions;
mod fill;
mod ownership;
pub mod replicas;
pub mod round_trips;
pub(crate) mod settings;
mod strong;
pub mod table_replicas;
