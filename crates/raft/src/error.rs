//! The errors of operations on a replica other than proposals, and of the node's log.

use crate::types::Config;
use meridian_base::codec::DecodeError;
use meridian_runtime as rt;
use meridian_storage::StorageError;
use openraft::errors::{Fatal, InitializeError, RaftError};
use openraft::metrics::WaitError;
use std::sync::Arc;

/// The reason why a replica did not complete an operation, or did not accept a message.
///
/// openraft's errors are boxed, because they would enlarge the result of every message.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    /// openraft has stopped, after a shutdown or a storage error.
    #[error(transparent)]
    Stopped(Box<Fatal<Config>>),
    /// The replica was dropped while the caller waited for its engine.
    #[error("the replica has stopped")]
    Closed,
    /// openraft refused the first membership.
    #[error(transparent)]
    Initialize(Box<InitializeError<Config>>),
    #[error(transparent)]
    TimedOut(#[from] rt::TimedOut),
    /// openraft did not reach the expected state before a timeout or its shutdown.
    #[error(transparent)]
    Wait(#[from] WaitError),
    /// The replica may not campaign, because its membership belongs to the group's history.
    #[error("the replica is catching up with its group")]
    CatchingUp,
    /// There is no state to take a snapshot of.
    #[error("nothing is applied yet")]
    NothingApplied,
    #[error(transparent)]
    InvalidMessage(#[from] DecodeError),
    /// The sender's term is below the replica's floor.
    #[error("a later leader has committed entries")]
    StaleLeader,
    /// The candidate's log ends below the replica's floor.
    #[error("the candidate lacks committed entries")]
    StaleCandidate,
    /// The task that delivered a message panicked or was cancelled.
    #[error(transparent)]
    Delivery(#[from] tokio::task::JoinError),
}

impl From<Fatal<Config>> for ReplicaError {
    fn from(error: Fatal<Config>) -> Self {
        ReplicaError::Stopped(Box::new(error))
    }
}

impl From<RaftError<Config>> for ReplicaError {
    fn from(error: RaftError<Config>) -> Self {
        match error {
            RaftError::Fatal(error) => error.into(),
            RaftError::APIError(never) => match never {},
        }
    }
}

/// The reason why records did not become durable in the node's log.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// A write or sync failed. All jobs of that sync share the error.
    #[error(transparent)]
    Storage(#[from] Arc<StorageError>),
    #[error("the log writer has stopped")]
    WriterStopped,
    /// A log cannot be closed, because an earlier write of an entry has failed.
    #[error("an entry of the log is not on disk")]
    EntryNotOnDisk,
}
