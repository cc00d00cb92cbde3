//! The directory of the LSM engine, and the detection of a previous engine's files in it.
//!
//! # Invariants
//!
//! - A directory has one owner process.
//! - A directory with another engine's files is never treated as empty.
//! - Releases without encryption reject a directory before anything in it is encrypted.
//!
//! Tested by the conformance suite and by `damage.rs`.

use super::EngineOptions;
use super::ledger::disk_bytes;
use super::mark::{Owner, OwnerMarker};
use crate::StorageError;
use crate::disk::{ensure_dir, exists, lock_dir};
use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The subdirectory of the tree.
pub(super) const TREE: &str = "tree";
/// The subdirectory in which the engine of release 0.1 kept its files.
pub const LEGACY_DIR: &str = "lsm";
/// Older releases treat a directory with this file as damaged.
const DAMAGED: &str = "damaged";
/// The content of that file, which older releases report as the cause.
const MESSAGE_FOR_OLDER_RELEASES: &str = "a later release keeps its data here in a form of its own";

/// The directory of an engine.
pub struct EngineDir {
    dir: PathBuf,
    _lock: File,
    mark: Option<OwnerMarker>,
}

/// Opens the directory, and creates it if it does not exist.
pub fn open(dir: &Path, options: &EngineOptions) -> Result<EngineDir, StorageError> {
    ensure_dir(dir)?;
    let lock = lock_dir(dir)?;
    let mark = OwnerMarker::read(dir)?;
    let has_other_engine = exists(&dir.join(LEGACY_DIR))? || exists(&dir.join("sled"))?;
    match mark {
        None if has_other_engine => {
            Err(StorageError::corrupt(dir, 0, "the file `persisted` is missing"))
        }
        Some(OwnerMarker { owner: Owner::Sled, .. }) => {
            Err(StorageError::OtherEngine { dir: dir.to_path_buf() })
        }
        Some(OwnerMarker { owner: Owner::EncryptedTree, .. }) if options.cipher.is_none() => {
            Err(StorageError::NoKey { file: dir.to_path_buf() })
        }
        None | Some(_) => {
            let mut home = EngineDir { dir: dir.to_path_buf(), _lock: lock, mark };
            if home.is_tree() {
                home.mark(options)?;
            }
            Ok(home)
        }
    }
}

impl EngineDir {
    /// The directory of the tree's files.
    pub fn tree(&self) -> PathBuf {
        self.dir.join(TREE)
    }

    /// The directory of the files of release 0.1.
    pub fn legacy(&self) -> PathBuf {
        self.dir.join(LEGACY_DIR)
    }

    /// The size of the files of release 0.1.
    pub fn legacy_bytes(&self) -> u64 {
        disk_bytes(&self.legacy())
    }

    /// The size of their blob files, which store large values separately from the keys.
    pub fn legacy_blob_bytes(&self) -> u64 {
        disk_bytes(&self.legacy().join("blobs"))
    }

    pub fn remove_legacy(&self) -> Result<(), StorageError> {
        let path = self.legacy();
        match std::fs::remove_dir_all(&path) {
            Err(e) if e.kind() != ErrorKind::NotFound => Err(StorageError::io("remove", &path, e)),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Whether the directory is marked as belonging to the current tree. A new directory has no mark.
    pub fn is_tree(&self) -> bool {
        self.mark.is_some_and(|mark| matches!(mark.owner, Owner::Tree | Owner::EncryptedTree))
    }

    /// Whether release 0.1 could still open the directory.
    pub fn is_legacy(&self) -> bool {
        self.mark.is_some_and(|mark| mark.owner == Owner::LegacyTree)
    }

    /// The number of the last persist of release 0.1, if the directory still belongs to that release.
    pub fn legacy_persist_number(&self) -> Option<u64> {
        self.mark.filter(|mark| mark.owner == Owner::LegacyTree).map(|mark| mark.number)
    }

    fn mark(&mut self, options: &EngineOptions) -> Result<(), StorageError> {
        let owner = if options.cipher.is_some() { Owner::EncryptedTree } else { Owner::Tree };
        let current = OwnerMarker { owner, number: 0 };
        if self.mark != Some(current) {
            current.write(&self.dir)?;
            self.mark = Some(current);
        }
        Ok(())
    }

    /// Marks the directory as belonging to the current tree, after which no older release opens it.
    pub fn claim(&mut self, options: &EngineOptions) -> Result<(), StorageError> {
        self.mark(options)?;
        let note = self.dir.join(DAMAGED);
        if options.has_peers && !exists(&note)? {
            // An older release then quarantines the directory and rebuilds from its peers, instead
            // of refusing to start.
            let written = std::fs::write(&note, MESSAGE_FOR_OLDER_RELEASES);
            written.map_err(|e| StorageError::io("write", &note, e))?;
        }
        Ok(())
    }
}
