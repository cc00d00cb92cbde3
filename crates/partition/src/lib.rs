//! Evaluates requests on one partition and applies resolved mutations.
//!
//! The leader's [`Evaluator`] turns requests into [`Command`]s; the [`PartitionReplica`] of every
//! member turns committed commands into engine batches. Both are pure functions of their input and
//! use no clock, thread or await.
//!
//! # Invariants
//!
//! - Only the leader evaluates. Applying a command never evaluates, rejects or reads a clock.
//! - Replicas at the same log index hold identical keys and values.
//! - Each command is one engine batch, so the item, change record and header are written
//!   atomically.
//! - Only the successor of the last accepted `(incarnation, sequence)` is applied.
//!
//! `docs/internals/partition.md` specifies the encoding of keys and records. Tested beside the
//! code: an evaluator with its replicas against a naive model, and the fence under dropped
//! sequences.

mod checkpoint;
pub mod command;
pub mod comparison;
mod consumer_view;
pub mod error;
pub mod evaluator;
mod generations;
pub mod header;
pub mod indexes;
pub mod layout;
pub mod leftovers;
mod legacy;
pub mod load_marker;
pub mod logs;
mod marks_codec;
pub mod ownership;
pub mod read;
pub mod record;
pub mod replica;
pub mod request;
pub mod split;
#[cfg(test)]
mod testing;
pub mod transact;
pub mod vectors;

pub use checkpoint::{Checkpoint, CheckpointEntry, CheckpointKey, Subscriber};
pub use command::{Batch, Command, ItemMutation, Mutation, Note};
pub use consumer_view::{ConsumerView, RegionalConsumer};
pub use error::PartitionError;
pub use evaluator::{
    ClosedCommitTime, ClosedTimestamp, Evaluated, Evaluator, ExpiryEntry, Replicated,
    ReplicatedOutcome, SealedBatch, is_expired,
};
pub use generations::{Generations, Link};
pub use header::{
    AnnouncementsByOrigin, Birth, Consumer, EntryTotals, Freeze, Header, LogPosition, Marks, Seal,
};
pub use indexes::index_batch::{
    BackfillProgress, IndexBatch, IndexEntry, entries_of_change, entry_of_stored,
};
pub use layout::PartitionSpec;
pub use logs::changes::{
    ChangeLogGap, ChangesPage, CopyFrom, CopyPage, ReadLimits, copy_page, first_parked,
    has_parked_from, outgoing, read_changes,
};
pub use logs::idempotency_tokens::{TokenPage, read_token_log};
pub use record::{
    ChangeRecord, ConflictRecord, MissedWrite, StrandedOutcome, StrandedRecord, TimeToLive,
};
pub use replica::snapshot::SnapshotReader;
pub use replica::{ApplyOutcome, BulkLoad, Entry, PartitionReplica, Payload};
pub use request::{
    Action, Done, Get, GetOutcome, IndexRead, Page, PageRequest, Refusal, Replacement, Returns,
    Write, WriteOutcome,
};
pub use transact::{Transact, TransactResponse};
