//! Adding and removing the replicas of global tables.

pub mod conversions;
pub(crate) mod drains;
mod fill;
pub mod lost_quorum;
mod ownership;
pub mod partition_maps;
pub mod replicas;
pub mod round_trips;
pub(crate) mod settings;
pub mod strong;
pub mod table_replicas;
