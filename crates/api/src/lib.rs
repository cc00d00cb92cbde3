//! DynamoDB's operations, implemented over a `Backend`. Each operation has one file, and takes and
//! returns JSON.
//!
//! # Invariants
//!
//! - This crate knows nothing about HTTP. A response is bytes, and an error identifies its fault.
//! - Unsupported features are rejected with a clear error.
//!
//! Tested by the golden transcripts in `tests/golden` and by `api_tests`, both over nodes in memory, in
//! `meridian-node`.

mod access;
pub mod backend;
pub mod backups;
mod errors;
mod global_tables;
pub mod identities;
pub mod import_export;
mod indexes;
pub mod items;
pub mod leader_hint;
pub mod memory;
mod ops;
mod partiql;
pub mod policies;
mod request;
pub mod streams;
mod tables;
#[cfg(test)]
mod tests;
pub mod timing;
pub mod trace;
pub mod transactions;

pub use access::{BulkAccess, Sender, check_bulk_put, check_rewind, check_scan};
pub use backend::{
    Backend, BackendError, ChangeError, Consistency, Exceeded, ReplicaChange, Size, TableSize,
};
pub use errors::{RequestError, overloaded_error};
pub use request::context::RequestContext;
pub use request::dispatch::{handle, handle_with_tokens};
pub use request::subjects::{named_tables, replica_regions};
