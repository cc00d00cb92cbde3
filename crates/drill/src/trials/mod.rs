//! The trials of the region, node-loss and transaction drills, and the state that they share.

mod across_regions;
mod application_tables;
mod client_region;
pub(crate) mod context;
mod load_balancer;
pub(crate) mod node_loss;
mod pool;
pub(crate) mod recovery;
pub(crate) mod region_trial;
pub(crate) mod transactions;
mod updates;
pub(crate) mod user_workload;
