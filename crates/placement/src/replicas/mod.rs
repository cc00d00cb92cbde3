//! Opens and closes this node's replicas of partitions.

pub mod assigned;
pub mod children;
mod loading;
pub mod local;
pub mod orphans;
pub mod ownership;
pub mod partitions;
