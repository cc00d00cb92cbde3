//! Decides where the replicas of partitions are, and manages those of this node.
//!
//! The leader of the region group runs the [`planner`], and each node follows the catalog with its [`replicas`].
//! The decisions themselves are pure functions in `meridian_control::planner`.
//!
//! Tested with whole nodes by `meridian-node`, and by the cluster simulation.

pub mod deletions;
pub mod errors;
pub mod log_limit;
pub mod planner;
pub mod replicas;
pub mod sleep;
pub mod splits;
pub mod strong;
pub mod table_tasks;
