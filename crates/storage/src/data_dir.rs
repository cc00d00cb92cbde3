//! Checks of a data directory that is in use: whether it is still in place, and how many inodes remain.
//!
//! A process keeps writing to its open files after they were deleted, so no write reports that loss.
//!
//! Tested below.

use crate::disk::LOCK_NAME;
use crate::{StorageError, Store};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The inodes of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Inodes {
    pub free: u64,
    pub total: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FileId {
    device: u64,
    inode: u64,
}

/// A data directory whose stores are open. They keep their lock files open, so no other file can get those inodes.
#[derive(Debug)]
pub struct OpenDataDir {
    path: PathBuf,
    locks: Vec<(PathBuf, FileId)>,
}

impl OpenDataDir {
    /// Remembers the lock files that exist now. An engine in memory has none.
    pub fn identify(path: &Path) -> Result<OpenDataDir, StorageError> {
        let mut locks = Vec::new();
        for store in Store::ALL {
            let lock = store.dir(path).join(LOCK_NAME);
            if let Some(id) = file_id(&lock)? {
                locks.push((lock, id));
            }
        }
        Ok(OpenDataDir { path: path.to_owned(), locks })
    }

    /// False if a store was deleted, replaced or unmounted, so that a restart would not find what is written now.
    pub fn is_in_place(&self) -> Result<bool, StorageError> {
        for (lock, id) in &self.locks {
            if file_id(lock)? != Some(*id) {
                return Ok(false);
            }
        }
        Ok(!self.locks.is_empty())
    }

    /// `None` for a file system without a limit on inodes.
    pub fn inodes(&self) -> Result<Option<Inodes>, StorageError> {
        let stat = rustix::fs::statvfs(&self.path)
            .map_err(|error| StorageError::io("stat", &self.path, error.into()))?;
        let inodes = Inodes { free: stat.f_favail, total: stat.f_files };
        Ok(Some(inodes).filter(|inodes| inodes.total > 0))
    }
}

fn file_id(path: &Path) -> Result<Option<FileId>, StorageError> {
    match std::fs::metadata(path) {
        Ok(metadata) => Ok(Some(FileId { device: metadata.dev(), inode: metadata.ino() })),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        Err(error) => Err(StorageError::io("stat", path, error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RealDisk;

    #[test]
    fn a_directory_that_is_moved_replaced_or_deleted_is_not_in_place() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("data");
        let aside = folder.path().join("aside");
        let _log = RealDisk::open(&Store::Log.dir(&data)).unwrap();
        let _engine = RealDisk::open(&Store::Engine.dir(&data)).unwrap();
        let open = OpenDataDir::identify(&data).unwrap();
        assert!(open.is_in_place().unwrap());

        std::fs::rename(&data, &aside).unwrap();
        assert!(!open.is_in_place().unwrap());
        for store in Store::ALL {
            RealDisk::open(&store.dir(&data)).unwrap();
        }
        assert!(!open.is_in_place().unwrap(), "a replacement has other files");

        std::fs::remove_dir_all(&data).unwrap();
        std::fs::rename(&aside, &data).unwrap();
        assert!(open.is_in_place().unwrap());
        std::fs::remove_dir_all(Store::Engine.dir(&data)).unwrap();
        assert!(!open.is_in_place().unwrap());
    }
}
