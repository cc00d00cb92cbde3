//! Migrates live tables between two DynamoDB endpoints, using only the public API. The module [`recovery`] instead
//! brings tables back from a vault or an archive.
//!
//! A migration takes a checkpoint in each shard of the source's stream. It then copies the table with a consistent
//! scan, and concurrently replays the stream from those checkpoints; `ordering` ensures that the newest write of an
//! item prevails. Every write replaces or deletes a whole item, so repeating work after an interruption is harmless.
//!
//! # Invariants
//!
//! - The saved state never claims more than the target has acknowledged.
//! - A parent shard is replayed to its end before its children.
//! - Empty pages prove nothing. Only a comparison, or the end of every shard of a disabled stream, ends a migration.
//! - The source is changed only on request.
//!
//! Tested beside the code, and by `tests/operations/migration/`.

mod activity;
mod batches;
mod compare;
mod copy;
mod decode;
mod finish;
mod follow;
mod index_builder;
mod indexes;
mod items;
mod migration;
mod ordering;
mod pair;
mod read_limit;
pub mod recovery;
mod service;
mod settings;
mod shards;
mod state;
mod streams;
mod tables;
mod writer;

pub use compare::{Comparison, DifferenceKind, verify};
pub use finish::{FinishOptions, Finished, Outcome, Proof, finish};
pub use migration::{Migration, Progress};
pub use pair::{Options, Sides, TableNames};
pub use service::ServiceOptions;
pub use state::Phase;
