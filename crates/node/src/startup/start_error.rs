//! The errors that prevent a node from starting.

use crate::encryption::data_keys::KeysError;
use meridian_membership::control_groups::open::OpenError;
use meridian_membership::recovery::rollback::CheckError;
use meridian_replica::identity::IdentityError;
use meridian_storage::StorageError;
use meridian_transport::Superseded;

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Its data directory is not its own, or cannot be used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// Its data cannot be decrypted.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// Its log or engine cannot be opened.
    #[error("the data directory cannot be used")]
    Storage(#[from] StorageError),
    /// A file of its data directory cannot be read or written; the text names it.
    #[error("{0}")]
    File(String),
    /// Its log was lost, and it cannot be noted.
    #[error("cannot record the loss of the Raft log: {0}")]
    Loss(String),
    /// Its data directory is a copy of a running node, or was rolled back.
    #[error(transparent)]
    Check(#[from] CheckError),
    /// A later incarnation of this node has joined.
    #[error(transparent)]
    Superseded(#[from] Superseded),
    /// A control group cannot be opened.
    #[error(transparent)]
    Group(#[from] OpenError),
    /// It cannot listen to its peers.
    #[error("cannot listen for peers")]
    Listen(#[source] std::io::Error),
}
