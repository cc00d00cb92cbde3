//! Properties of the cluster as a whole. Those of one workload or action are checked beside it.

pub mod archive_cursors;
pub mod cleanup;
pub mod contents;
pub mod convergence;
pub mod cursors;
mod drains;
pub mod health;
pub mod monitor;
pub mod partition_map;
pub mod roles;
pub mod routers;
pub mod rpo_limit;
pub mod strong;
