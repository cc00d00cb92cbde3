//! The health of a node and its replicas, and the transfer of leaderships away from a node.

pub mod disk_space;
pub mod failing_tasks;
pub mod leaderships;
pub mod observe;
pub mod performance;
pub mod replica_health;
pub mod request_rates;
