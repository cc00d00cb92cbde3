//! Tests of reads, indexes, streams, transactions, time to live and throughput limits.

pub(crate) mod expiry;
pub(crate) mod indexes;
pub(crate) mod lagging_catalog;
mod large_items;
mod objectives;
pub(crate) mod reads;
pub(crate) mod streams;
pub(crate) mod throughput_limits;
pub(crate) mod transact;
mod transact_deletion;
mod transact_tokens;
mod vectors;
