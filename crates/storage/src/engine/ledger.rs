//! Bookkeeping stored next to a library's files, to detect that they have lost data.
//!
//! The libraries detect most damage with their own checksums, but recover from some by silently
//! reverting to an older state. Each persist is therefore numbered. The number is written to the
//! engine and, once that is durable, to the file `persisted`. An engine that opens with a lower
//! number than that file has lost durable writes.
//!
//! # Invariants
//!
//! - A directory has one owner process.
//! - The number in the file never exceeds the one in an undamaged engine.
//! - Damage that was seen once is reported by every later open, until the directory is removed.
//! - There are no guarantees after a failed persist.
//!
//! Tested by the conformance suite and by `damage.rs`.

use super::mark::{Owner, OwnerMarker};
use super::{Visit, keys};
use crate::StorageError;
use crate::disk::{ensure_dir, exists, lock_dir};
use std::any::Any;
use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::Duration;

const DAMAGED_FILE: &str = "damaged";
/// The delay before a write is retried on a full disk.
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(1);
/// An engine up to this size is read completely when it is opened, which takes about 100 ms.
const VERIFIED_BYTES_MAX: u64 = 48 * 1024 * 1024;

/// Meridian's bookkeeping files in an engine's directory.
#[derive(Debug)]
pub(super) struct Ledger {
    dir: PathBuf,
    owner: Owner,
    _lock: File,
    persisted: Mutex<u64>,
    /// Persists that were begun since the engine was opened.
    begun: AtomicU64,
    dirty: AtomicBool,
    poisoned: AtomicBool,
    damage: OnceLock<String>,
}

impl Ledger {
    /// Reads the files in `dir`, or creates them for a new engine.
    pub fn open(dir: &Path, owner: Owner) -> Result<Self, StorageError> {
        ensure_dir(dir)?;
        let ledger = Ledger {
            dir: dir.to_path_buf(),
            owner,
            _lock: lock_dir(dir)?,
            persisted: Mutex::new(0),
            begun: AtomicU64::new(0),
            // The recovered state may be only in the page cache.
            dirty: AtomicBool::new(true),
            poisoned: AtomicBool::new(false),
            damage: OnceLock::new(),
        };
        if let Some(why) = ledger.recorded_damage()? {
            return Err(ledger.corrupt(&format!("damage was found earlier: {why}")));
        }
        let mark = match OwnerMarker::read(dir)? {
            Some(mark) if mark.owner == owner => mark.number,
            Some(_) => return Err(StorageError::OtherEngine { dir: dir.to_path_buf() }),
            None if exists(&ledger.library_dir())? => {
                return Err(ledger.corrupt("the file `persisted` is missing"));
            }
            None => {
                ledger.write_mark(0)?;
                0
            }
        };
        *ledger.lock() = mark;
        Ok(ledger)
    }

    /// Where the library's files are.
    pub fn library_dir(&self) -> PathBuf {
        self.dir.join(if self.owner == Owner::Sled { "sled" } else { "lsm" })
    }

    fn lock(&self) -> MutexGuard<'_, u64> {
        self.persisted.lock().expect("the lock is not poisoned")
    }

    /// Checks the number that the engine holds against the file.
    pub fn check(&self, found: Option<&[u8]>) -> Result<(), StorageError> {
        let found = match found {
            None => 0,
            Some(bytes) => {
                let number = <[u8; 8]>::try_from(bytes).map(u64::from_be_bytes);
                number.map_err(|_| self.corrupt("the number of the last persist is unreadable"))?
            }
        };
        let mut persisted = self.lock();
        if found < *persisted {
            let why = format!("it holds persist {found}, but {} was made durable", *persisted);
            return Err(self.corrupt(&why));
        }
        *persisted = found;
        Ok(())
    }

    /// Must be called after each write.
    pub fn mark_dirty(&self) {
        self.dirty.store(true, Ordering::Release);
    }

    /// Calls `persist`, which must make the engine durable together with the given persist number. Does nothing if
    /// nothing was written since the last persist, or if a concurrent persist covers this one.
    pub fn persist(
        &self,
        persist: impl FnOnce(u64) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let begun = self.begun.load(Ordering::Acquire);
        let mut persisted = self.lock();
        self.check_not_poisoned()?;
        // A persist that began while this call waited for the lock has covered all earlier writes.
        if self.begun.load(Ordering::Acquire) > begun {
            return Ok(());
        }
        if !self.dirty.swap(false, Ordering::AcqRel) {
            return Ok(());
        }
        self.begun.fetch_add(1, Ordering::AcqRel);
        let number = *persisted + 1;
        let done = persist(number).and_then(|()| retry_while_full(|| self.write_mark(number)));
        match done {
            Ok(()) => *persisted = number,
            Err(_) => self.poison(),
        }
        done
    }

    /// Must be called when the state on disk is unknown.
    pub fn poison(&self) {
        self.poisoned.store(true, Ordering::Release);
    }

    /// Fails after a failed persist, and after [`Ledger::poison`].
    pub fn check_not_poisoned(&self) -> Result<(), StorageError> {
        if self.poisoned.load(Ordering::Acquire) {
            Err(StorageError::Poisoned(None))
        } else {
            Ok(())
        }
    }

    /// Runs a call into the library. A panic counts as damage, and damage is recorded on disk.
    pub fn guard<T>(
        &self,
        call: impl FnOnce() -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let result = meridian_base::panics::catch(call)
            .unwrap_or_else(|panic| Err(panic_error(&self.dir, &*panic)));
        if let Err(e @ StorageError::Corrupt { .. }) = &result {
            let why = self.damage.get_or_init(|| e.to_string());
            // A failure to record the damage is harmless, because the damage is detected again.
            let _ = std::fs::write(self.dir.join(DAMAGED_FILE), why);
        }
        result
    }

    /// Visits the caller's keys that a library's iterator returns. The iterator runs under [`Ledger::guard`], but the
    /// visitor does not.
    pub fn visit<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        mut step: impl FnMut() -> Result<Option<(K, V)>, StorageError>,
        visit: Visit<'_>,
    ) -> Result<(), StorageError> {
        while let Some((key, value)) = self.guard(&mut step)? {
            let Some(key) = keys::caller_key(key.as_ref()) else { continue };
            if visit(key, value.as_ref()).is_break() {
                break;
            }
        }
        Ok(())
    }

    /// The first damage that a call into the library found.
    pub fn damage(&self) -> Option<&str> {
        self.damage.get().map(String::as_str)
    }

    /// Runs `verify`, which reads the whole engine, unless the engine is large.
    pub fn verify(
        &self,
        verify: impl FnOnce() -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        if disk_bytes(&self.library_dir()) <= VERIFIED_BYTES_MAX { verify() } else { Ok(()) }
    }

    /// Creates the error for damage in this directory.
    pub fn corrupt(&self, why: &str) -> StorageError {
        StorageError::corrupt(&self.dir, 0, why)
    }

    fn recorded_damage(&self) -> Result<Option<String>, StorageError> {
        let path = self.dir.join(DAMAGED_FILE);
        match std::fs::read(&path) {
            Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
            Err(e) => Err(StorageError::io("read", &path, e)),
        }
    }

    fn write_mark(&self, number: u64) -> Result<(), StorageError> {
        OwnerMarker { owner: self.owner, number }.write(&self.dir)
    }
}

/// Retries `work` for as long as the disk is full. The work must have no effect when it fails for that reason.
pub(super) fn retry_while_full(
    mut work: impl FnMut() -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    loop {
        match work() {
            Err(StorageError::Full { .. }) => std::thread::sleep(RETRY_DELAY),
            done => return done,
        }
    }
}

/// Classifies an I/O error of a library's file: a file that is missing or truncated is damage.
pub(super) fn io_error(dir: &Path, e: std::io::Error) -> StorageError {
    match e.kind() {
        ErrorKind::NotFound | ErrorKind::UnexpectedEof => {
            StorageError::corrupt(dir, 0, e.to_string())
        }
        // An error without an errno comes from the library's own validation of the data.
        ErrorKind::InvalidData | ErrorKind::InvalidInput if e.raw_os_error().is_none() => {
            StorageError::corrupt(dir, 0, e.to_string())
        }
        _ => StorageError::io("use", dir, e),
    }
}

/// Classifies a panic of a library: it is damage, unless the library unwrapped an operating system error.
pub(super) fn panic_error(dir: &Path, panic: &(dyn Any + Send)) -> StorageError {
    let number = panic.downcast_ref::<String>().and_then(|text| {
        let (_, rest) = text.split_once("Os { code: ")?;
        rest.split(',').next()?.parse().ok()
    });
    match number {
        Some(number) => io_error(dir, std::io::Error::from_raw_os_error(number)),
        None => StorageError::corrupt(dir, 0, "the storage library panicked while accessing it"),
    }
}

/// Bytes on disk of all files below `dir`; holes do not count.
pub(super) fn disk_bytes(dir: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let Ok(entries) = std::fs::read_dir(dir) else { return 0 };
    entries
        .flatten()
        .map(|entry| match entry.metadata() {
            Ok(meta) if meta.is_dir() => disk_bytes(&entry.path()),
            Ok(meta) => meta.blocks() * 512,
            Err(_) => 0,
        })
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_persist_syncs_without_a_write() {
        let dir = tempfile::tempdir().unwrap();
        let ledger = Ledger::open(dir.path(), Owner::Sled).unwrap();
        for _ in 0..2 {
            ledger.persist(|_| Ok(())).unwrap();
            assert_eq!(OwnerMarker::read(dir.path()).unwrap().unwrap().number, 1);
        }
    }
}
