//! The cross-region replication protocol: what is sent, how progress is tracked, and what it
//! proves.
//!
//! The merge rule, [`merge`], is in `base` because `partition` also applies it. A partition's
//! closed timestamp comes from the evaluator in `partition`, and region states are in `control`. This
//! crate has the rest: batches and acknowledgements, the sender's window, ordering at the receiver,
//! the coverage of received announcements, tombstone collection, and the proofs for evacuation and
//! failback.
//!
//! # Invariants
//!
//! - Merging is commutative, associative and idempotent: regions that received the same changes, in
//!   any order and any number of times, hold the same items.
//! - A cursor never passes an unacknowledged change, and a batch is acknowledged only after every
//!   target partition has committed.
//! - A closed timestamp is never announced before all changes that it covers.
//!
//! Tested beside the code; `delivery.rs` runs the merge rule over random writes and deliveries.

pub mod batch;
pub mod evacuation;
pub mod received;
pub mod receiver;
pub mod sender;
pub mod stranded;
pub mod tombstone;

#[cfg(test)]
mod delivery;

pub use batch::{Ack, ReplicationBatch};
pub use evacuation::{
    FrozenPartition, ReturningPartition, UnmetCondition, unmet_evacuation_conditions,
    unmet_failback_conditions,
};
pub use meridian_base::change::{Announcement, Cause, Change, Origin, Position};
pub use meridian_base::merge::{Merge, MergeInput, MergeOutcome, merge, merged_causal_context};
pub use received::ReceivedTimestamps;
pub use receiver::{Receipt, Receiver};
pub use sender::{Sender, SenderLimits};
pub use stranded::StrandedSummary;
pub use tombstone::TombstoneRule;
