//! In-process clusters and a faulty object store, shared by the cluster tests.

pub(crate) mod accounts;
pub(crate) mod faulty_store;
pub(crate) mod fleet;
pub(crate) mod handler;
pub(crate) mod hung_disk;
pub(crate) mod region;
pub(crate) mod stale_routing;
pub(crate) mod stalled_replica;
pub(crate) mod testing;
