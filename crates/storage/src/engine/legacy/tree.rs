//! Reads the files of the `lsm` engine of release 0.1, a tree of the `lsm-tree` library, for
//! conversion.
//!
//! Internal keys are prefixed with the byte 0, and the caller's keys with the byte 1 (`keys.rs`).
//! `00 70` holds the number of the last persist.
//!
//! # Invariants
//!
//! - The only writes are deletions of converted data.
//!
//! Tested by `mod.rs` on a sample.

use crate::StorageError;
use crate::engine::keys::{self, PERSISTED};
use crate::engine::ledger::{io_error, panic_error};
use crate::engine::{Control, Range, Visit};
use lsm_tree::config::PinningPolicy;
use lsm_tree::{
    AbstractTree, AnyTree, Cache, Config, DescriptorTable, Guard, KvSeparationOptions, SeqNo,
    SequenceNumberCounter,
};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_128;

/// The size of the block cache.
const CACHE_BYTES: u64 = 8 * 1024 * 1024;
/// Table files kept open.
const OPEN_FILES: usize = 128;
/// The file that names the library's current manifest.
const CURRENT: &str = "current";

/// A tree of the `lsm-tree` library.
pub struct LegacyTree {
    tree: AnyTree,
    /// One more than the highest sequence number in the tree.
    next_sequence: SeqNo,
    dir: PathBuf,
}

/// Compares the library's current manifest with the checksum in the file `current`, which the library does
/// not do. The layout is that of lsm-tree 3.1; little-endian.
fn check(dir: &Path) -> Result<(), StorageError> {
    let current = dir.join(CURRENT);
    let bytes = std::fs::read(&current).map_err(|e| io_error(&current, e))?;
    let fields = bytes.split_first_chunk::<8>().and_then(|(version, rest)| {
        let (checksum, kind) = rest.split_first_chunk::<16>()?;
        (kind == [0]).then_some((u64::from_le_bytes(*version), u128::from_le_bytes(*checksum)))
    });
    let Some((version, checksum)) = fields else {
        return Err(StorageError::corrupt(&current, 0, "the pointer to the manifest is damaged"));
    };
    let manifest = dir.join(format!("v{version}"));
    let bytes = std::fs::read(&manifest).map_err(|e| io_error(&manifest, e))?;
    if xxh3_128(&bytes) != checksum {
        return Err(StorageError::corrupt(&manifest, 0, "the manifest's checksum does not match"));
    }
    Ok(())
}

impl LegacyTree {
    /// Opens the tree in a directory.
    pub fn open(dir: &Path) -> Result<LegacyTree, StorageError> {
        check(dir)?;
        let config =
            Config::new(dir, SequenceNumberCounter::default(), SequenceNumberCounter::default())
                .use_cache(Arc::new(Cache::with_capacity_bytes(CACHE_BYTES)))
                .use_descriptor_table(Some(Arc::new(DescriptorTable::new(OPEN_FILES))))
                .filter_block_pinning_policy(PinningPolicy::all(false))
                .index_block_pinning_policy(PinningPolicy::all(false))
                .with_kv_separation(Some(KvSeparationOptions::default()));
        let tree = guard(dir, || config.open())?;
        let next_sequence = tree.get_highest_seqno().map_or(1, |highest| highest + 1);
        Ok(LegacyTree { tree, next_sequence, dir: dir.to_path_buf() })
    }

    /// One more than the highest sequence number in the tree. A different value shows that the tree was written to.
    pub fn next_sequence(&self) -> u64 {
        self.next_sequence
    }

    /// The number of the last persist that the tree contains.
    pub fn persisted(&self) -> Result<u64, StorageError> {
        let number = guard(&self.dir, || self.tree.get(PERSISTED, self.next_sequence))?;
        let number = number.map(|bytes| bytes.as_ref().try_into().map(u64::from_be_bytes));
        number.transpose().map(Option::unwrap_or_default).map_err(|_| {
            StorageError::corrupt(&self.dir, 0, "the number of the last persist is unreadable")
        })
    }

    /// Visits the caller's keys of a range.
    pub fn scan(&self, range: &Range, visit: Visit<'_>) -> Result<(), StorageError> {
        let stored = keys::stored_range(range);
        let mut found = self.tree.range::<&[u8], _>(stored.bounds(), self.next_sequence, None);
        while let Some((key, value)) =
            guard(&self.dir, || found.next().map(Guard::into_inner).transpose())?
        {
            let Some(key) = keys::caller_key(&key) else { continue };
            if visit(key, &value) == Control::Break(()) {
                break;
            }
        }
        Ok(())
    }

    /// Removes the files that hold nothing but keys of a range.
    pub fn drop_files(&self, range: &Range) -> Result<(), StorageError> {
        let stored = keys::stored_range(range);
        guard(&self.dir, || self.tree.drop_range::<&[u8], _>(stored.bounds()))
    }
}

/// Calls the library, and reports a panic as damage.
fn guard<T>(dir: &Path, call: impl FnOnce() -> lsm_tree::Result<T>) -> Result<T, StorageError> {
    let called = meridian_base::panics::catch(call);
    let called = called.map_err(|panic| panic_error(dir, &*panic))?;
    called.map_err(|e| match e {
        lsm_tree::Error::Io(e) => io_error(dir, e),
        other => StorageError::corrupt(dir, 0, other.to_string()),
    })
}
