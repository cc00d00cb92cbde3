//! The interface of the storage engines: an ordered key-value store with one keyspace.
//!
//! An engine holds only what the Raft log can rebuild, so a write is durable only after
//! [`Engine::persist`]. A crash leaves a prefix of the batches, each complete.
//!
//! # Invariants
//!
//! - A batch is atomic for readers, for views and across a crash.
//! - A view never changes.
//! - A directory that cannot be trusted returns [`StorageError::Corrupt`] on open or on read.
//!
//! Tested by `conformance.rs` over every engine, and by `damage.rs`.

mod home;
mod keys;
mod ledger;
mod legacy;
pub mod lsm;
mod lsm_engine;
mod mark;
mod memory;
mod replace;
mod sled;
mod views;

#[cfg(test)]
mod conformance;
#[cfg(test)]
mod damage;
#[cfg(test)]
mod lsm_engine_tests;

pub use keys::KEY_BYTES_MAX;
pub use legacy::{convert_engine, is_old_engine};
pub use lsm::Load;
pub use memory::MemoryEngine;
pub use replace::Replacement;

use crate::{Cipher, RealDisk, StorageError};
use std::collections::BTreeSet;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The entries of an engine's directory, in the order of a quarantine. The data comes first, because a directory
/// without it opens as empty or as damaged.
pub(crate) const ENTRIES: [&str; 7] =
    ["tree", "lsm", "sled", "persisted", "persisted.next", "damaged", crate::disk::LOCK_NAME];

/// Whether a scan continues.
pub type Control = std::ops::ControlFlow<()>;

/// One change of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Op {
    /// Sets the value of a key.
    Put(Vec<u8>, Vec<u8>),
    /// Removes a key, if it exists.
    Delete(Vec<u8>),
}

/// Changes that are applied atomically. A later change of the same key wins.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Batch {
    /// The changes in order.
    pub ops: Vec<Op>,
}

impl Batch {
    pub fn new() -> Self {
        Batch::default()
    }

    pub fn put(&mut self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) {
        self.ops.push(Op::Put(key.into(), value.into()));
    }

    pub fn delete(&mut self, key: impl Into<Vec<u8>>) {
        self.ops.push(Op::Delete(key.into()));
    }

    /// The number of changes.
    pub fn len(&self) -> usize {
        self.ops.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    /// The total size of the keys and values.
    pub(crate) fn bytes(&self) -> usize {
        let bytes = |op: &Op| match op {
            Op::Put(key, value) => key.len() + value.len(),
            Op::Delete(key) => key.len(),
        };
        self.ops.iter().map(bytes).sum()
    }
}

/// Which keys a scan visits, and in which order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Range {
    pub start: Bound<Vec<u8>>,
    pub end: Bound<Vec<u8>>,
    /// From the highest key to the lowest.
    pub reverse: bool,
}

impl Range {
    pub fn all() -> Self {
        Range { start: Bound::Unbounded, end: Bound::Unbounded, reverse: false }
    }

    /// Every key that starts with `prefix`, ascending.
    pub fn prefix(prefix: &[u8]) -> Self {
        let end = match prefix.iter().rposition(|b| *b != 0xff) {
            None => Bound::Unbounded,
            Some(last) => {
                let mut end = prefix[..=last].to_vec();
                end[last] += 1;
                Bound::Excluded(end)
            }
        };
        Range { start: Bound::Included(prefix.to_vec()), end, reverse: false }
    }

    /// The same keys, descending.
    pub fn reversed(mut self) -> Self {
        self.reverse = true;
        self
    }

    /// Whether the range can contain no key. `BTreeMap::range` panics on some such bounds.
    pub(crate) fn is_empty(&self) -> bool {
        match (&self.start, &self.end) {
            (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
            (Bound::Included(s), Bound::Included(e)) => s > e,
            (Bound::Included(s), Bound::Excluded(e))
            | (Bound::Excluded(s), Bound::Included(e))
            | (Bound::Excluded(s), Bound::Excluded(e)) => s >= e,
        }
    }

    /// Both bounds in the form that the ordered maps take.
    pub(crate) fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        (self.start.as_ref().map(Vec::as_slice), self.end.as_ref().map(Vec::as_slice))
    }
}

/// Receives one key and its value, and returns whether the scan continues.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Control;

/// Receives one key, and returns whether the scan continues.
pub type VisitKey<'a> = &'a mut dyn FnMut(&[u8]) -> Control;

/// An ordered key-value store with one keyspace.
pub trait Engine: Send + Sync + 'static {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError>;

    /// Applies a batch. It is not durable until [`Engine::persist`].
    fn write(&self, batch: Batch) -> Result<(), StorageError>;

    /// Whether the next write may have to wait for the disk.
    fn may_wait(&self) -> bool {
        true
    }

    /// Opens a read view of the current state.
    fn view(&self) -> Result<Box<dyn View>, StorageError>;

    /// Makes all writes so far durable. After an error, the engine gives no further guarantees.
    fn persist(&self) -> Result<(), StorageError>;

    /// Visits the newest keys and values of `range`. The scan may see concurrent batches; use a view for a
    /// consistent snapshot.
    fn scan(&self, range: Range, visit: Visit<'_>) -> Result<(), StorageError>;

    /// As [`Engine::scan`], but does not read values that are stored separately from their keys.
    fn scan_keys(&self, range: Range, visit: VisitKey<'_>) -> Result<(), StorageError> {
        self.scan(range, &mut |key, _| visit(key))
    }

    /// Starts a bulk load, which atomically replaces ranges with sorted rows. Returns `None` if the engine does not
    /// support that. See [`Replacement`].
    fn load(&self, _ranges: &[Range]) -> Option<Load> {
        None
    }

    /// Bytes of disk in use.
    fn disk_bytes(&self) -> u64;

    /// The bytes on disk that must still be encrypted, or encrypted with another key.
    fn plain_bytes(&self) -> u64 {
        0
    }

    /// The first damage that was found since the engine was opened. The caller must reopen the engine, which then
    /// reports the damage as an error.
    fn damage(&self) -> Option<&str> {
        None
    }

    /// The error with which the operating system failed a read of a file, until a recheck has succeeded.
    fn read_failure(&self) -> Option<String> {
        None
    }

    /// Repeats the read that failed, and blocks meanwhile. With `can_rebuild`, a block that stays unreadable while
    /// its volume accepts writes becomes [`Engine::damage`].
    fn recheck_read_failure(&self, _can_rebuild: bool) {}

    /// The longest time that a write waited for the engine since the previous call of this method.
    fn longest_wait(&self) -> Duration {
        Duration::ZERO
    }
}

/// An immutable snapshot of an engine.
pub trait View: Send {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError>;

    /// Visits the keys and values of `range`.
    fn scan(&self, range: Range, visit: Visit<'_>) -> Result<(), StorageError>;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EngineKind {
    /// A log-structured merge tree, the default.
    Lsm,
    Sled,
    /// A volatile engine without files.
    Memory,
}

/// The settings of an on-disk engine.
#[derive(Debug, Clone)]
pub struct EngineOptions {
    /// The memory limit for writes that are not flushed yet.
    pub memory_bytes: usize,
    /// The memory limit of the read cache.
    pub cache_bytes: u64,
    /// The number of table files that may be open.
    pub open_files: usize,
    /// Returns the time elapsed since some fixed moment. If it never advances, background work is
    /// not throttled.
    pub now: fn() -> Duration,
    /// Encrypts everything that is written. Unencrypted data is rewritten in the background.
    pub cipher: Option<Cipher>,
}

impl Default for EngineOptions {
    /// The settings for a small node.
    fn default() -> Self {
        let mb = 1024 * 1024;
        EngineOptions {
            memory_bytes: 16 * mb,
            cache_bytes: 8 << 20,
            open_files: 256,
            now: || Duration::ZERO,
            cipher: None,
        }
    }
}

/// Opens the engine in `dir`, and creates it if it does not exist. `Memory` ignores `dir`.
///
/// # Errors
///
/// - [`StorageError::Corrupt`] if the directory is damaged. The caller then quarantines it and rebuilds the replicas.
/// - [`StorageError::Locked`] if another process has locked the directory.
/// - [`StorageError::OtherEngine`] if the directory belongs to another engine.
/// - [`StorageError::NoKey`], with nothing changed, if the cipher lacks the key of the encrypted data.
pub fn open_engine(
    kind: EngineKind,
    dir: &Path,
    options: &EngineOptions,
) -> Result<Arc<dyn Engine>, StorageError> {
    Ok(match kind {
        EngineKind::Lsm => Arc::new(lsm_engine::LsmEngine::open(dir, options)?),
        EngineKind::Sled if options.cipher.is_some() => {
            return Err(StorageError::NotEncrypted { dir: dir.to_path_buf() });
        }
        EngineKind::Sled => Arc::new(sled::SledEngine::open(dir)?),
        EngineKind::Memory => Arc::new(MemoryEngine::volatile()),
    })
}

/// See [`lsm::Tree::data_keys`]. The set is empty if `dir` has no tree.
pub fn engine_data_keys(dir: &Path, default_cipher: Cipher) -> Result<BTreeSet<u32>, StorageError> {
    let dir = dir.join(home::TREE);
    if !crate::exists(&dir)? {
        return Ok(BTreeSet::new());
    }
    lsm::Tree::data_keys(Arc::new(RealDisk::open(&dir)?), default_cipher)
}
