//! The load that a drill generates, and the record of each call.

pub(crate) mod backoff;
pub(crate) mod connection_pool;
pub(crate) mod counters;
pub mod items;
pub mod load;
pub(crate) mod pacer;
pub mod record;
pub mod rpo_limit;
pub mod sample;
pub mod strong;
pub mod table;
pub(crate) mod user_command;
pub(crate) mod write_chains;
