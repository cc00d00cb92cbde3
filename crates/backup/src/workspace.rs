//! The memory and the temporary disk space of a node's restores, exports and archive compactions.
//!
//! # Invariants
//!
//! - Reservations total at most the configured memory; further ones wait in order.
//! - No task waits for a reservation while it holds one.
//!
//! Tested by `reading/tests.rs`.

use crate::bundles::cache::BundleCache;
use meridian_replica::health::disk_space::FreeBytes;
use meridian_replica::options::{DataDir, Options};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The default of `backup_memory_bytes` for a process with enough memory.
pub const MEMORY_BYTES_DEFAULT: u64 = 256 * 1024 * 1024;
/// The default takes at most this fraction of the memory of the process, unless one reader needs more.
const PROCESS_MEMORY_DIVISOR: u64 = 8;
/// Memory for reading one partition: the sort buffer, objects being downloaded and decoded, one block of each
/// spilled run, and the batches or the export file being written.
const READER_BYTES_MIN: u64 = 64 * 1024 * 1024;
/// Memory for more readers than this enlarges their sort buffers instead.
const READERS_MAX: u64 = 16;
/// Memory for one compaction: a segment being read and one being written, each in several encodings.
const COMPACTION_BYTES: u64 = 24 * 1024 * 1024;
/// Partitions whose sizes are read from the archive at a time.
const SIZINGS_MAX: usize = 8;
/// The unit of a permit.
const PERMIT_BYTES: u64 = 1024;

/// The default of `backup_memory_bytes` for a process with this memory limit, which may be unknown.
pub fn default_memory_bytes(process_bytes: Option<u64>) -> u64 {
    let Some(process_bytes) = process_bytes else { return MEMORY_BYTES_DEFAULT };
    (process_bytes / PROCESS_MEMORY_DIVISOR).clamp(READER_BYTES_MIN, MEMORY_BYTES_DEFAULT)
}

/// Where spill files are created.
#[derive(Clone)]
pub struct SpillDir {
    pub path: PathBuf,
    pub free_bytes: FreeBytes,
    /// Spilling leaves this much free, so that the node keeps accepting writes.
    pub free_bytes_min: u64,
}

impl SpillDir {
    /// The data directory of a node; none if it keeps its data in memory.
    pub fn of(options: &Options) -> Option<SpillDir> {
        let DataDir::Path(path) = &options.data else { return None };
        Some(SpillDir {
            path: path.clone(),
            free_bytes: Arc::clone(&options.free_bytes),
            free_bytes_min: options.disk_free_bytes_min,
        })
    }
}

/// What the restores, exports and compactions of a node share.
pub struct Workspace {
    memory: Semaphore,
    memory_bytes: u64,
    /// The directory for spill files; `None` disables spilling.
    pub(crate) spill_dir: Option<SpillDir>,
    pub(crate) bundles: BundleCache,
}

/// Reserved memory, which is released when this is dropped.
pub type Reservation<'a> = SemaphorePermit<'a>;

fn permits(bytes: u64) -> u32 {
    u32::try_from(bytes / PERMIT_BYTES).unwrap_or(u32::MAX)
}

impl Workspace {
    pub fn new(memory_bytes: u64, spill_dir: Option<SpillDir>) -> Arc<Self> {
        let permits = permits(memory_bytes);
        let memory_bytes = u64::from(permits) * PERMIT_BYTES;
        let memory = Semaphore::new(permits as usize);
        Arc::new(Workspace { memory, memory_bytes, spill_dir, bundles: BundleCache::default() })
    }

    fn reader_bytes(&self) -> u64 {
        (self.memory_bytes / READERS_MAX).max(READER_BYTES_MIN).min(self.memory_bytes)
    }

    /// How many bytes of changes a reader accumulates before it spills them.
    pub(crate) fn sort_buffer_bytes(&self) -> u64 {
        self.reader_bytes() / 3
    }

    pub(crate) async fn reserve_for_reader(&self) -> Reservation<'_> {
        self.reserve(self.reader_bytes()).await
    }

    pub(crate) async fn reserve_for_compaction(&self) -> Reservation<'_> {
        self.reserve(COMPACTION_BYTES.min(self.memory_bytes)).await
    }

    async fn reserve(&self, bytes: u64) -> Reservation<'_> {
        self.memory.acquire_many(permits(bytes)).await.expect("the semaphore is never closed")
    }
}

/// Lets the replicas of restored partitions load in order, so that the nodes complete the same partitions together.
pub(crate) struct LoadPermits {
    pub sizing: Semaphore,
    /// One for each reader that fits into the memory.
    pub loading: Semaphore,
    /// While the node serves clients, one load writes at a time, because a sync of the Raft log queues behind those of
    /// all loads.
    pub writing: Semaphore,
}

impl LoadPermits {
    pub fn new(memory_bytes: u64) -> Self {
        let readers = (memory_bytes / READER_BYTES_MIN).clamp(1, READERS_MAX);
        LoadPermits {
            sizing: Semaphore::new(SIZINGS_MAX),
            loading: Semaphore::new(readers as usize),
            writing: Semaphore::new(1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_follows_the_memory_of_the_process() {
        for (process_mib, expected_mib) in [(256_u64, 64_u64), (512, 64), (1024, 128), (8192, 256)]
        {
            assert_eq!(default_memory_bytes(Some(process_mib << 20)), expected_mib << 20);
        }
        assert_eq!(default_memory_bytes(None), MEMORY_BYTES_DEFAULT);
    }
}
