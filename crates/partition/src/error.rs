//! Partition errors. A caller's mistake is a [`crate::Refusal`], not an error.

use meridian_base::PartitionId;
use meridian_base::codec::DecodeError;
use meridian_storage::StorageError;

/// A failure that prevents a replica or its evaluator from continuing.
#[derive(Debug, thiserror::Error)]
pub enum PartitionError {
    /// The engine failed; its own error is the source.
    #[error("the engine of the partition failed")]
    Storage(#[from] StorageError),
    /// A stored record is damaged: the replica must be rebuilt from its peers.
    #[error("a stored {what} of the partition is damaged")]
    Corrupt {
        /// The kind of record.
        what: &'static str,
        source: DecodeError,
    },
    /// A committed command cannot be read, for example because a newer release wrote it. The
    /// replica stops rather than skip it.
    #[error("the command at log index {index} cannot be read")]
    Command { index: u64, source: DecodeError },
    /// A change from another region is malformed, and is not applied.
    #[error("a replicated change cannot be used")]
    Change(#[source] DecodeError),
    /// A snapshot was being installed when the process ended: the replica needs a new one.
    #[error(
        "installing a snapshot of partition {0} was interrupted, so the replica needs a new snapshot"
    )]
    Installing(PartitionId),
    /// A snapshot chunk is damaged, out of order, or the last one is missing.
    #[error("a snapshot chunk cannot be used: {0}")]
    Chunk(&'static str),
    /// The replica no longer owns its items, but has not yet applied the seal that transferred them.
    #[error("partition {0} was split, and this replica has not caught up with that yet")]
    Disowned(PartitionId),
    /// Log entries do not follow the applied position.
    #[error("cannot apply log index {found} after {applied}")]
    Order {
        /// The log index of the entry.
        found: u64,
        /// The log index applied last.
        applied: u64,
    },
    /// The evaluator was reset with an incarnation that the partition does not have.
    #[error("the pipeline's incarnation {asked} differs from the partition's incarnation {stored}")]
    Incarnation { asked: u64, stored: u64 },
}

impl PartitionError {
    /// Returns a function that reports a decode error as a damaged record of this kind.
    pub(crate) fn corrupt(what: &'static str) -> impl Fn(DecodeError) -> PartitionError {
        move |source| PartitionError::Corrupt { what, source }
    }
}
