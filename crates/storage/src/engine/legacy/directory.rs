//! The files and marks in an engine's directory that concern release 0.1.

use crate::StorageError;
use crate::engine::home::{EngineDir, LEGACY_DIR};
use crate::engine::ledger::disk_bytes;
use crate::engine::mark::Owner;
use std::io::ErrorKind;
use std::path::PathBuf;

impl EngineDir {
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

    /// Whether release 0.1 could still open the directory.
    pub fn is_legacy(&self) -> bool {
        self.mark.is_some_and(|mark| mark.owner == Owner::LegacyTree)
    }

    /// The number of the last persist of release 0.1, if the directory still belongs to that release.
    pub fn legacy_persist_number(&self) -> Option<u64> {
        self.mark.filter(|mark| mark.owner == Owner::LegacyTree).map(|mark| mark.number)
    }
}
