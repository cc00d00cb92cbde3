//! The errors of the recovery of transactions.

use meridian_partition::PartitionError;
use meridian_partition::transact::TransactResponse;
use meridian_replica::refused::{ItemError, Refused};
use meridian_storage::StorageError;

#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The local replica refused a step.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// A step that was sent to another partition failed.
    #[error(transparent)]
    Participant(#[from] ItemError),
    /// The home partition responded to an abort with neither `Committed` nor `Aborted`.
    #[error("no decision: {0:?}")]
    NoDecision(Box<TransactResponse>),
    #[error(transparent)]
    Partition(#[from] PartitionError),
    #[error(transparent)]
    Storage(#[from] StorageError),
}
