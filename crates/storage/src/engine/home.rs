//! The directory of the LSM engine, and the detection of a previous engine's files in it.
//!
//! # Invariants
//!
//! - A directory has one owner process.
//! - A directory with another engine's files is never treated as empty.
//! - A directory is marked with format 3 before anything in it is encrypted.
//!
//! Tested by the conformance suite and by `damage.rs`.

use super::EngineOptions;
use super::mark::{Owner, OwnerMarker};
use crate::StorageError;
use crate::disk::{ensure_dir, exists, lock_dir};
use std::fs::File;
use std::path::{Path, PathBuf};

/// The subdirectory of the tree.
pub(super) const TREE: &str = "tree";
/// The subdirectory of the files of format 1, which [`super::legacy`] converts.
pub const LEGACY_DIR: &str = "lsm";

/// The directory of an engine.
pub struct EngineDir {
    pub(super) dir: PathBuf,
    _lock: File,
    pub(super) mark: Option<OwnerMarker>,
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

    /// Whether the directory is marked as belonging to the current tree. A new directory has no mark.
    pub fn is_tree(&self) -> bool {
        self.mark.is_some_and(|mark| matches!(mark.owner, Owner::Tree | Owner::EncryptedTree))
    }

    /// Marks the directory as belonging to the current tree.
    pub(super) fn mark(&mut self, options: &EngineOptions) -> Result<(), StorageError> {
        let owner = if options.cipher.is_some() { Owner::EncryptedTree } else { Owner::Tree };
        let current = OwnerMarker { owner, number: 0 };
        if self.mark != Some(current) {
            current.write(&self.dir)?;
            self.mark = Some(current);
        }
        Ok(())
    }
}
