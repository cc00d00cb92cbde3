//! The errors that prevent a node from starting.

use crate::encryption::data_keys::KeysError;
use crate::membership::duplicate::Duplicate;
use meridian_base::GroupId;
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
    /// With the evidence.
    #[error(
        "the data directory was rolled back ({0}); the node stops, because its votes could lose acknowledged writes. \
         Start it while the other nodes of its region have a leader, or see docs/operations/damaged-data.md"
    )]
    RolledBack(String),
    /// Another process runs as this node.
    #[error(transparent)]
    Duplicate(#[from] Duplicate),
    /// A later incarnation of this node has joined.
    #[error(transparent)]
    Superseded(#[from] Superseded),
    /// A control group cannot be opened.
    #[error("the {group} group cannot be opened: {why}")]
    Group { group: GroupId, why: String },
    /// It cannot listen to its peers.
    #[error("cannot listen for peers")]
    Listen(#[source] std::io::Error),
}
