//! Storage errors.

use crate::cipher::DecryptError;
use rustix::io::Errno;
use std::io;
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// Stored bytes were read and failed a check, or do not exist: the owner must be rebuilt from its peers.
    /// A file that the operating system cannot open or read is [`StorageError::Io`] instead.
    #[error("{} is damaged at byte {offset}: {why}", file.display())]
    Corrupt {
        /// The damaged file, or the directory when the library does not name the file.
        file: PathBuf,
        /// The offset in the file, or 0 if the library does not report one.
        offset: u64,
        why: String,
    },
    /// The disk is full. Nothing was written, and the same call may succeed once there is free space.
    #[error("no space left for {}: the disk is full or its quota is exceeded; free space or enlarge the volume", path.display())]
    Full { path: PathBuf },
    /// An operating system call failed, which says nothing about the stored bytes.
    #[error("cannot {action} {}: {cause}{}", path.display(), remedy(cause))]
    Io {
        /// The attempted operation, as a verb.
        action: &'static str,
        path: PathBuf,
        cause: io::Error,
    },
    /// An earlier write or sync failed, so the state on disk is unknown. The variant holds the earlier failure if that
    /// occurred in the background, where no caller has received it.
    #[error("an earlier write failed, so the state on disk is unknown{}", .0.as_ref().map(|cause| format!(": {cause}")).unwrap_or_default())]
    Poisoned(Option<String>),
    /// Another process uses the directory.
    #[error("{} is in use by another process", dir.display())]
    Locked { dir: PathBuf },
    /// The directory was created by another engine.
    #[error("{} holds data of another engine", dir.display())]
    OtherEngine { dir: PathBuf },
    /// The data in format 1 cannot be converted. None of it is lost.
    #[error("{} has an old format and cannot be converted: {why}", dir.display())]
    Conversion { dir: PathBuf, why: String },
    /// The file is encrypted with a key that was not provided. The file is not damaged.
    #[error("{} is encrypted with a key that is not available", file.display())]
    NoKey { file: PathBuf },
    /// Encryption is configured, but the engine does not support it.
    #[error("sled cannot encrypt {}; the engine lsm can", dir.display())]
    NotEncrypted { dir: PathBuf },
    /// The directory was written by a newer release.
    #[error("{} has format {found}; this release reads up to {known}", file.display())]
    NewerFormat {
        file: PathBuf,
        found: u32,
        /// The newest format that this release reads.
        known: u32,
    },
    /// A log record or an engine key exceeds its size limit.
    #[error("{bytes} bytes exceed the limit of {limit}")]
    TooLarge { bytes: usize, limit: usize },
    /// An entry does not follow the last one of its group.
    #[error("group {group}: entry {index} does not follow {last}")]
    Gap {
        group: u64,
        /// The entry's log index.
        index: u64,
        /// The last log index held.
        last: u64,
    },
    /// The segment was removed because it had no live record.
    #[error("segment {segment} was removed")]
    Removed { segment: u64 },
}

impl StorageError {
    pub(crate) fn corrupt(file: impl Into<PathBuf>, offset: u64, why: impl Into<String>) -> Self {
        StorageError::Corrupt { file: file.into(), offset, why: why.into() }
    }

    /// Adds the file and the offset to a decryption error.
    pub(crate) fn decrypt_error(file: &Path, offset: u64, why: DecryptError) -> Self {
        match why {
            DecryptError::UnknownKey => StorageError::NoKey { file: file.into() },
            DecryptError::Modified => {
                StorageError::corrupt(file, offset, "the encrypted data was modified or moved")
            }
        }
    }

    /// Classifies an operating system error as either a full disk or a general I/O error.
    pub fn io(action: &'static str, path: &Path, cause: io::Error) -> Self {
        match cause.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                StorageError::Full { path: path.to_path_buf() }
            }
            _ => StorageError::Io { action, path: path.to_path_buf(), cause },
        }
    }
}

/// What an operator can do about an operating system error, as a suffix of its message.
fn remedy(cause: &io::Error) -> &'static str {
    match Errno::from_io_error(cause) {
        Some(Errno::ACCESS | Errno::PERM) => {
            "; the user that runs the node must own the data directory and all of Meridian's files in it \
             (`chown -R USER: DIRECTORY`, for example after a start as root)"
        }
        Some(Errno::MFILE | Errno::NFILE) => {
            "; raise the limit on open files (`LimitNOFILE=`, `ulimit -n`, `fs.file-max`)"
        }
        Some(Errno::ROFS) => {
            "; check the kernel log for disk errors, and mount the volume read-write"
        }
        Some(_) => "; check that the volume is mounted, and the kernel log for disk errors",
        None => "",
    }
}
