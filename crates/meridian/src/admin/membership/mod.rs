//! The members of the cluster: its bootstrap, regions and nodes.

pub(super) mod init;
pub(super) mod nodes;
pub(super) mod regions;
mod write_regions;
