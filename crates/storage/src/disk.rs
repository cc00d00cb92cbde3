//! The file system abstraction that the log uses, and its real implementation.
//!
//! # Invariants
//!
//! - Nothing is durable before a sync. File contents need [`DiskFile::sync`], and directory entries
//!   need [`Disk::sync_dir`].
//! - A data directory has one owner process: [`RealDisk`] holds a lock on it while it lives.
//!
//! Tested through the log and beside the code.

use crate::StorageError;
use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;

/// A file system that discards freed blocks delays other syncs meanwhile, by about 1 ms for this many bytes.
const TRUNCATION_STEP_BYTES: u64 = 1024 * 1024;

/// A directory of log files.
pub trait Disk: Send + Sync + 'static {
    /// The path of the directory, for error messages.
    fn path(&self) -> &Path;
    /// The names of all files, in any order.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Creates an empty file. Fails if the file exists.
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    /// Opens a file for reading and writing.
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Removes a large file without stalling other syncs. Its open handles may lose the contents.
    fn remove_gradually(&self, name: &str) -> io::Result<()> {
        self.remove(name)
    }
    /// Makes created and removed names durable.
    fn sync_dir(&self) -> io::Result<()>;
}

/// One file of a [`Disk`].
pub trait DiskFile: Send + Sync + 'static {
    /// The length of the file in bytes.
    fn len(&self) -> io::Result<u64>;
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Writes all of `bytes` at `offset`. A failure may leave a partial write.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Fills `buffer` from `offset`. Fails if the file ends first.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Makes contents and length durable.
    fn sync(&self) -> io::Result<()>;
}

/// The directory of a real file system. It is locked against other processes.
#[derive(Debug)]
pub struct RealDisk {
    dir: Arc<Path>,
    _lock: File,
}

pub(crate) const LOCK_NAME: &str = "lock";

impl RealDisk {
    /// Opens `dir`, and creates it if it does not exist.
    ///
    /// # Errors
    ///
    /// [`StorageError::Locked`] if another process has locked the directory.
    pub fn open(dir: &Path) -> Result<Self, StorageError> {
        ensure_dir(dir)?;
        Ok(RealDisk { dir: dir.into(), _lock: lock_dir(dir)? })
    }
}

/// Whether a path exists. Unlike [`Path::exists`], it does not mistake an error for absence.
pub fn exists(path: &Path) -> Result<bool, StorageError> {
    path.try_exists().map_err(|e| StorageError::io("access", path, e))
}

/// Creates a directory unless it exists, and makes its name and its entries durable. A process that was killed may
/// have left either unsynced.
pub fn ensure_dir(dir: &Path) -> Result<(), StorageError> {
    let dir = &std::path::absolute(Path::new(".").join(dir))
        .map_err(|e| StorageError::io("access", dir, e))?;
    let mut missing = 0;
    // `create_dir_all` alone reports a failed `stat` as "File exists".
    for ancestor in dir.ancestors() {
        if exists(ancestor)? {
            break;
        }
        missing += 1;
    }
    if missing > 0 {
        std::fs::create_dir_all(dir).map_err(|e| StorageError::io("create", dir, e))?;
    }
    for ancestor in dir.ancestors().take(1 + missing.max(1)) {
        let Err(error) = File::open(ancestor).and_then(|opened| opened.sync_all()) else {
            continue;
        };
        // The parent of a mount point may be unreadable, or on a read-only file system.
        use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported};
        let is_foreign = matches!(
            error.kind(),
            InvalidInput | PermissionDenied | ReadOnlyFilesystem | Unsupported
        );
        if ancestor == dir || !is_foreign {
            return Err(StorageError::io("sync", ancestor, error));
        }
    }
    Ok(())
}

/// Locks a directory until the returned handle is dropped.
pub(crate) fn lock_dir(dir: &Path) -> Result<File, StorageError> {
    let path = dir.join(LOCK_NAME);
    let lock = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path)
        .map_err(|e| StorageError::io("open", &path, e))?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(StorageError::Locked { dir: dir.to_path_buf() }),
        Err(TryLockError::Error(e)) => Err(StorageError::io("lock", &path, e)),
    }
}

impl Disk for RealDisk {
    fn path(&self) -> &Path {
        &self.dir
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.dir)? {
            if let Ok(name) = entry?.file_name().into_string()
                && name != LOCK_NAME
            {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file =
            OpenOptions::new().read(true).write(true).create_new(true).open(self.dir.join(name))?;
        Ok(Arc::new(RealFile { file, dir: Arc::clone(&self.dir) }))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(true).open(self.dir.join(name))?;
        Ok(Arc::new(RealFile { file, dir: Arc::clone(&self.dir) }))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        std::fs::remove_file(self.dir.join(name))
    }

    fn remove_gradually(&self, name: &str) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(self.dir.join(name));
        self.remove(name)?;
        // After a failure, closing the file frees the remaining blocks in one step.
        let _ = file.and_then(|file| truncate_if_unlinked(&file));
        Ok(())
    }

    fn sync_dir(&self) -> io::Result<()> {
        crate::fault::delay_sync(&self.dir);
        File::open(&self.dir)?.sync_all()
    }
}

/// Empties a file in steps, unless it still has a name, such as a hard link in a copy of the directory.
fn truncate_if_unlinked(file: &File) -> io::Result<()> {
    let metadata = file.metadata()?;
    if metadata.nlink() > 0 {
        return Ok(());
    }
    let steps = metadata.len().div_ceil(TRUNCATION_STEP_BYTES);
    (0..steps).rev().try_for_each(|step| file.set_len(step * TRUNCATION_STEP_BYTES))
}

struct RealFile {
    file: File,
    dir: Arc<Path>,
}

impl DiskFile for RealFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        crate::fault::check_read(&self.dir)?;
        self.file.read_exact_at(buffer, offset)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        crate::fault::delay_sync(&self.dir);
        self.file.sync_data()
    }
}

/// Free bytes that an unprivileged process may use on the file system of `dir`.
pub fn free_bytes(dir: &Path) -> Result<u64, StorageError> {
    if crate::fault::is_full(dir) {
        return Ok(0);
    }
    let stat = rustix::fs::statvfs(dir).map_err(|e| StorageError::io("stat", dir, e.into()))?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LogOptions, LogRecord, SegmentedLog};
    use tempfile::TempDir;

    #[test]
    fn a_data_directory_has_one_owner() {
        let dir = TempDir::new().unwrap();
        let first = RealDisk::open(dir.path()).unwrap();
        assert!(matches!(RealDisk::open(dir.path()), Err(StorageError::Locked { .. })));
        assert!(first.list().unwrap().is_empty());
        drop(first);
        RealDisk::open(dir.path()).unwrap();
    }

    #[test]
    fn a_log_of_real_files_is_found_again_and_read_while_it_grows() {
        let dir = TempDir::new().unwrap();
        let options = LogOptions { segment_bytes: 64 * 1024, ..LogOptions::default() };
        let open = || {
            let disk = RealDisk::open(dir.path()).unwrap();
            SegmentedLog::open(Arc::new(disk), options.clone()).unwrap()
        };
        let (mut log, _) = open();
        let reader = log.reader();
        let payload = |i: u64| i.to_be_bytes().repeat(100);
        let (sender, receiver) = std::sync::mpsc::sync_channel(1000);
        let checked = std::thread::scope(|scope| {
            let reading = scope.spawn(move || {
                let check = |(i, place)| assert_eq!(reader.read(place).unwrap(), payload(i));
                receiver.iter().map(check).count()
            });
            for index in 1..=500u64 {
                let entry = LogRecord::Entry { group: 1, index, term: 1, payload: payload(index) };
                sender.send((index, log.append(&[entry]).unwrap()[0])).unwrap();
            }
            drop(sender);
            reading.join().unwrap()
        });
        assert_eq!(checked, 500);
        log.sync().unwrap();
        assert!(log.segments() > 3);
        assert!(log.disk_bytes() >= 400_000);
        drop(log);
        let (log, groups) = open();
        assert_eq!(groups[&1].entries.len(), 500);
        let last = groups[&1].entries[&500].location;
        assert_eq!(log.reader().read(last).unwrap(), payload(500));
    }

    #[test]
    fn a_gradual_removal_empties_only_a_file_without_another_name() {
        let dir = TempDir::new().unwrap();
        let disk = RealDisk::open(dir.path()).unwrap();
        let contents = vec![7; 2 * TRUNCATION_STEP_BYTES as usize + 1];
        let [alone, linked] = ["alone", "linked"].map(|name| disk.create(name).unwrap());
        for file in [&alone, &linked] {
            file.write_at(0, &contents).unwrap();
        }
        std::fs::hard_link(dir.path().join("linked"), dir.path().join("copy")).unwrap();

        disk.remove_gradually("alone").unwrap();
        disk.remove_gradually("linked").unwrap();
        assert_eq!(disk.list().unwrap(), ["copy"]);
        assert!(alone.is_empty().unwrap());
        assert!(std::fs::read(dir.path().join("copy")).unwrap() == contents);
        assert_eq!(disk.remove_gradually("alone").unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn free_space_is_reported() {
        let dir = TempDir::new().unwrap();
        assert!(free_bytes(dir.path()).unwrap() > 0);
        assert!(free_bytes(&dir.path().join("missing")).is_err());
    }
}
