//! Tests of clock, disk, network and replication faults.

pub(crate) mod clock_steps;
mod clocks;
pub(crate) mod network_faults;
pub(crate) mod paused_replication;
pub(crate) mod slow_disks;
