//! Migrates live tables between two DynamoDB endpoints, using only the public API.
//!
//! A migration takes a checkpoint in each shard of the source's stream, copies the table with a consistent scan, and
//! then replays the stream from those checkpoints. Every write replaces or deletes a whole item, so repeating work
//! after an interruption is harmless.
//!
//! # Invariants
//!
//! - The saved state never claims more than the target has acknowledged.
//! - A parent shard is replayed to its end before its children.
//! - Empty pages prove nothing. Only a comparison, or the end of every shard of a disabled stream, ends a migration.
//! - The source is changed only on request.
//!
//! Tested beside the code, and by `tests/operations/migration/`.

mod command;
mod compare;
mod copy;
mod decode;
mod finish;
mod follow;
mod items;
mod migration;
mod pair;
mod read_limit;
mod service;
mod shards;
mod state;
mod streams;
mod tables;

use meridian_base::Clock;
use meridian_replica::options::SystemClock;

pub use command::{MigrateArgs, run};

fn now_ms() -> u64 {
    SystemClock.now_ms()
}
