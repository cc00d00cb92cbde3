//! Authentication: the cluster's identities and access keys, as this node knows them.

pub(crate) mod bulk_puts;
pub mod changes;
pub(crate) mod identities;
pub(crate) mod known_keys;
mod reset;
