//! The load that a drill generates, and the record of each call.

pub(crate) mod counters;
pub mod items;
pub mod load;
pub mod record;
pub mod rpo_limit;
pub mod strong;
pub(crate) mod succession;
pub mod table;
pub(crate) mod user_command;
