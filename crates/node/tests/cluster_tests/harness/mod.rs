//! In-process clusters and a faulty object store, shared by the cluster tests.

pub(crate) mod accounts;
pub(crate) mod faulty_store;
pub(crate) mod fleet;
pub(crate) mod handler;
pub(crate) mod region;
pub(crate) mod testing;
