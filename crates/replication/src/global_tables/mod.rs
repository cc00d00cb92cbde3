//! Adding and removing the replicas of global tables.

pub mod replicas;
mod strong;
pub mod table_replicas;
