//! Errors in an archive, a key or a request.

use crate::keys::KeyId;
use meridian_base::{PartitionId, Position};

/// Why an object cannot be read, or a point in time cannot be restored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ArchiveError {
    /// The object's bytes are not those that were written.
    #[error("object {object} is damaged at byte {offset}: {what}")]
    Damaged {
        object: String,
        /// The offset of the damage: in the sealed bytes or, after decryption, in the plaintext.
        offset: usize,
        /// A description of the damage.
        what: String,
    },
    /// A data key was wrapped with another master key.
    #[error("the data key needs the master key {needed}, and {given} was given")]
    WrongKey {
        /// The master key that wrapped the data key.
        needed: KeyId,
        /// The master key that the caller supplied.
        given: KeyId,
    },
    /// The data key of an object is not among the supplied keys.
    #[error("object {object} needs the data key {number}, which is missing")]
    UnknownKey {
        object: String,
        /// The number of the data key.
        number: u32,
    },
    /// The object is intact, but was sealed under another name or with another key.
    #[error("object {object} was encrypted under another name or with another key")]
    Misplaced {
        /// The name under which it was found.
        object: String,
    },
    /// The text is not a valid master key. The error omits the text, which may be a secret.
    #[error(
        "a master key is 64 hexadecimal digits, or 32 bytes in base64, optionally surrounded by \
         white space; found {characters} characters in neither form"
    )]
    MasterKeyText {
        /// The length of the text without surrounding white space.
        characters: usize,
    },
    /// The requested time is after the end of the archive.
    #[error("{requested_ms} ms is not archived yet: the archive ends at {latest_ms} ms")]
    NotArchived {
        /// The requested time, in ms since the epoch.
        requested_ms: u64,
        /// The latest time that can be restored.
        latest_ms: u64,
    },
    /// The requested time is before every base backup.
    #[error("{requested_ms} ms is before the archive, which begins at {earliest_ms} ms")]
    TooEarly {
        /// The requested time, in ms since the epoch.
        requested_ms: u64,
        /// The earliest time that can be restored.
        earliest_ms: u64,
    },
    /// The partition has no complete base backup.
    #[error("partition {partition} has no complete base backup in the archive")]
    NoBase { partition: PartitionId },
    /// No segment contains a required change.
    #[error("the change {position} of partition {partition} is missing from the archive")]
    Missing {
        partition: PartitionId,
        /// The first position that is missing.
        position: Position,
    },
}

impl ArchiveError {
    /// Whether the error is caused by a damaged or missing object, rather than by the request or the master key.
    pub fn is_caused_by_object(&self) -> bool {
        match self {
            ArchiveError::Damaged { .. }
            | ArchiveError::UnknownKey { .. }
            | ArchiveError::Misplaced { .. }
            | ArchiveError::Missing { .. }
            | ArchiveError::NoBase { .. } => true,
            ArchiveError::WrongKey { .. }
            | ArchiveError::MasterKeyText { .. }
            | ArchiveError::NotArchived { .. }
            | ArchiveError::TooEarly { .. } => false,
        }
    }
}
