//! Replica placement: executing the planner's steps, and opening and closing this node's replicas.

pub(crate) mod assigned;
pub mod children;
pub(crate) mod confirm;
mod deletions;
mod floor;
pub(crate) mod orphans;
pub mod ownership;
pub(crate) mod partitions;
pub(crate) mod planner;
mod promotion;
mod table_tasks;
