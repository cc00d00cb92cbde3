//! Authenticates browser sessions, and determines their permissions in the cluster.

pub mod credentials;
pub mod probes;
pub mod sessions;
