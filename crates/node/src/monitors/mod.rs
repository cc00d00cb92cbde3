//! Background monitors of clocks, disk space, performance, replica health, hot partitions and the size of the Raft log.

pub(crate) mod clocks;
pub(crate) mod disk_watch;
pub(crate) mod eviction;
pub(crate) mod health_watch;
pub(crate) mod hot_partitions;
pub(crate) mod log_limit;
mod metric_subjects;
pub(crate) mod performance;
