//! The members of the cluster: its bootstrap, regions and nodes.

pub(super) mod init;
pub(super) mod nodes;
pub mod regions;
pub mod write_regions;
