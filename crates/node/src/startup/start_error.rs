//! The errors that prevent a node from starting.

use crate::encryption::data_keys::KeysError;
use meridian_membership::control_groups::open::OpenError;
use meridian_membership::legacy::ConsentRequired;
use meridian_membership::recovery::rollback::CheckError;
use meridian_replica::identity::IdentityError;
use meridian_storage::StorageError;
use meridian_transport::Superseded;

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory belongs to another node, or cannot be used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The data directory needs an upgrade that cannot be undone. Nothing was changed.
    #[error(transparent)]
    ConsentRequired(#[from] ConsentRequired),
    /// The data cannot be decrypted.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// The log or the engine cannot be opened.
    #[error("the data directory cannot be used")]
    Storage(#[from] StorageError),
    /// A file in the data directory cannot be read or written. The message names the file.
    #[error("{0}")]
    File(String),
    /// The log was lost, and the loss cannot be recorded.
    #[error("cannot record the loss of the Raft log: {0}")]
    Loss(String),
    /// The data directory is a copy of a running node's, or was rolled back.
    #[error(transparent)]
    Check(#[from] CheckError),
    /// A later incarnation of this node has joined.
    #[error(transparent)]
    Superseded(#[from] Superseded),
    /// A control group cannot be opened.
    #[error(transparent)]
    Group(#[from] OpenError),
    /// The node cannot listen for peer connections.
    #[error("cannot listen for peers")]
    Listen(#[source] std::io::Error),
}
