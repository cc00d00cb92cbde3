//! Global tables: replica updates, auto scaling settings, and the operations of version 2017.11.29.

pub(crate) mod replica_updates;
pub(crate) mod scaling;
pub(crate) mod strong;
pub(crate) mod version_2017;
