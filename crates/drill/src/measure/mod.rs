//! Measurements of replication lag, RPO, RTO and lost updates.

pub(crate) mod client_moves;
pub(crate) mod downtime;
pub(crate) mod exposure;
pub mod lag;
pub(crate) mod lost_updates;
pub(crate) mod probes;
pub mod rpo_rto;
pub(crate) mod table_rpo;
pub(crate) mod table_rto;
pub(crate) mod traffic;
pub(crate) mod user_tables;
