//! Disks: sync latency, crashes, and a disk that acknowledges syncs without persisting.

use crate::random::Random;
use meridian_runtime as rt;
use meridian_storage::sim_disk::SimDisk;
use meridian_storage::{Disk, DiskFile, StorageError};
use std::cell::Cell;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

thread_local! {
    static SYNC_MS_MAX: Cell<u64> = const { Cell::new(2) };
    static STALLS: Cell<bool> = const { Cell::new(true) };
}

/// On average, one in this many syncs stalls.
const STALL_ONE_IN: u64 = 200;
/// How long a stalled sync takes at most, ms: longer than an election timeout.
const STALL_MS_MAX: u64 = 700;

/// Sets how long a sync takes at most in this thread's simulation, ms.
pub fn set_sync_ms_max(ms: u64) {
    SYNC_MS_MAX.set(ms);
}

/// Sets whether syncs occasionally stall in this thread's simulation.
pub fn set_stalls(stalls: bool) {
    STALLS.set(stalls);
}

/// How long the next sync takes.
pub fn sync_duration() -> Duration {
    let stalls = rt::random_below(STALL_ONE_IN) == 0 && STALLS.get();
    let limit = if stalls { STALL_MS_MAX } else { SYNC_MS_MAX.get() };
    Duration::from_millis(rt::random_below(limit + 1))
}

/// What remains of a disk after a power loss: of the unsynced data either a prefix with a torn last
/// write, or any set of sectors.
pub fn lose_power(disk: &SimDisk, by_sector: bool, random: &mut Random) -> SimDisk {
    let keep = |unsynced: usize| match random.below(3) {
        0 => 0,
        1 => unsynced,
        _ => random.index(unsynced + 1),
    };
    if by_sector { disk.crash_by_sector(keep) } else { disk.crash(keep) }
}

/// Durably removes all files.
pub fn erase(disk: &SimDisk) -> Result<(), StorageError> {
    let erased = disk.list().and_then(|names| names.iter().try_for_each(|name| disk.remove(name)));
    erased.and_then(|()| disk.sync_dir()).map_err(|e| StorageError::io("erase", disk.path(), e))
}

/// A planted bug: after the first sync of a file, this disk acknowledges syncs without performing them.
pub struct LyingDisk(pub Arc<dyn Disk>);

struct LyingFile {
    inner: Arc<dyn DiskFile>,
    synced: AtomicBool,
}

impl LyingFile {
    fn wrap(inner: Arc<dyn DiskFile>, synced: bool) -> Arc<dyn DiskFile> {
        Arc::new(LyingFile { inner, synced: AtomicBool::new(synced) })
    }
}

impl Disk for LyingDisk {
    fn path(&self) -> &Path {
        self.0.path()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(LyingFile::wrap(self.0.create(name)?, false))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(LyingFile::wrap(self.0.open(name)?, true))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.0.sync_dir()
    }
}

impl DiskFile for LyingFile {
    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.inner.write_at(offset, bytes)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.inner.read_at(offset, buffer)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.inner.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        if self.synced.swap(true, Ordering::Relaxed) { Ok(()) } else { self.inner.sync() }
    }
}
