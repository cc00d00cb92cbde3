//! Cluster membership: bootstrap, peer discovery, registration, and the feature level.

pub(crate) mod addresses;
pub(crate) mod admission;
pub(crate) mod auto_join;
pub(crate) mod bootstrap;
pub(crate) mod discovery;
pub(crate) mod duplicate;
pub(crate) mod feature_level;
pub(crate) mod global_group;
pub(crate) mod incarnations;
pub(crate) mod lifecycle;
pub(crate) mod members;
pub(crate) mod registrar;
pub(crate) mod seeds;
