//! The settings of a table beyond its schema, and the rules for changing and inheriting them.

pub mod change_history;
pub mod key_name;
pub mod regional_settings;
pub mod replica_settings;
pub mod rpo_limit;
pub mod table_route;
