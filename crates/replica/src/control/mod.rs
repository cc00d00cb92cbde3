//! The control groups: their state machine, their client, and the catalog and tables that they hold.

pub mod catalog;
pub mod control_client;
pub mod control_machine;
pub mod freshness;
pub mod table_size;
pub mod tables;
mod votes;
