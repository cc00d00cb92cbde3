//! The table files of a tree, which are opened on demand, and their caches.
//!
//! # Invariants
//!
//! - Only completely read and verified blocks are cached.
//! - Blocks get the part of the cache limit that Bloom filters and metadata do not use, and at least a quarter.

use super::block::{Block, Place, Unread, data_key, unseal};
use super::filter_cache::FilterCache;
use super::lock;
use crate::{Cipher, Disk, DiskFile, StorageError, fault};
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

/// The block cache is resized in steps of this fraction of the limit.
const RESIZE_STEPS: u64 = 64;
/// What a block costs in memory beside its content, bytes.
const AROUND_BYTES: u64 = 96;
/// Mean size of a block, for the cache to reckon with, bytes.
const BLOCK_BYTES: u64 = 4096;

#[derive(Clone)]
struct Weight;

impl Weighter<(u64, u64), Arc<Block>> for Weight {
    fn weight(&self, _: &(u64, u64), block: &Arc<Block>) -> u64 {
        block.bytes() as u64 + AROUND_BYTES
    }
}

/// The directory of a tree, and what is kept of it in memory.
pub struct Files {
    disk: Arc<dyn Disk>,
    cipher: Option<Cipher>,
    open: Cache<u64, Arc<dyn DiskFile>>,
    blocks: Cache<(u64, u64), Arc<Block>, Weight>,
    filters: FilterCache,
    cache_bytes: u64,
    /// The capacity of `blocks`, in bytes.
    block_bytes: Mutex<u64>,
    /// The first read that the operating system failed, until it is checked again.
    failed_read: Mutex<Option<FailedRead>>,
}

#[derive(Clone)]
pub struct FailedRead {
    pub table: u64,
    pub place: Place,
    pub error: String,
}

/// The name of a table file.
pub fn table_name(number: u64) -> String {
    format!("table-{number}")
}

impl Files {
    /// Keeps up to `cache_bytes` in memory, decrypted; encrypts what is written if there is a cipher.
    pub fn new(
        disk: Arc<dyn Disk>,
        cache_bytes: u64,
        open_files: usize,
        cipher: Option<Cipher>,
    ) -> Files {
        let blocks = usize::try_from(cache_bytes / BLOCK_BYTES).unwrap_or(usize::MAX).max(16);
        Files {
            disk,
            cipher,
            open: Cache::new(open_files),
            blocks: Cache::with_weighter(blocks, cache_bytes, Weight),
            filters: FilterCache::new(cache_bytes / 4 * 3),
            cache_bytes,
            block_bytes: Mutex::new(cache_bytes),
            failed_read: Mutex::default(),
        }
    }

    pub fn filters(&self) -> &FilterCache {
        &self.filters
    }

    /// Resizes the block cache after a change to the filters.
    pub fn rebalance(&self) {
        let mut block_bytes = lock(&self.block_bytes);
        let step = (self.cache_bytes / RESIZE_STEPS).max(1);
        let left = self.cache_bytes.saturating_sub(self.filters.bytes().next_multiple_of(step));
        if std::mem::replace(&mut *block_bytes, left) != left {
            self.blocks.set_capacity(left);
        }
    }

    #[cfg(test)]
    pub fn cached_bytes(&self) -> u64 {
        self.blocks.weight() + self.filters.bytes()
    }

    pub fn disk(&self) -> &dyn Disk {
        self.disk.as_ref()
    }

    pub fn cipher(&self) -> Option<&Cipher> {
        self.cipher.as_ref()
    }

    /// The path of a file, for errors.
    pub fn path(&self, name: &str) -> PathBuf {
        self.disk.path().join(name)
    }

    pub fn create(&self, name: &str) -> Result<Arc<dyn DiskFile>, StorageError> {
        let path = self.path(name);
        fault::check(&path)?;
        self.disk.create(name).map_err(|e| StorageError::io("create", &path, e))
    }

    /// Makes the names of new files durable.
    pub fn sync_names(&self) -> Result<(), StorageError> {
        self.disk.sync_dir().map_err(|e| StorageError::io("sync", self.disk.path(), e))
    }

    /// Removes a table file that has no readers, if it exists.
    pub fn remove_table(&self, number: u64) -> Result<(), StorageError> {
        self.open.remove(&number);
        let name = table_name(number);
        match self.disk.remove_gradually(&name) {
            Err(e) if e.kind() != ErrorKind::NotFound => {
                Err(StorageError::io("remove", &self.path(&name), e))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// An open table file.
    pub fn table(&self, number: u64) -> Result<Arc<dyn DiskFile>, StorageError> {
        if let Some(file) = self.open.get(&number) {
            return Ok(file);
        }
        let name = table_name(number);
        let file = self.disk.open(&name).map_err(|e| self.error(&name, 0, e))?;
        self.open.insert(number, Arc::clone(&file));
        Ok(file)
    }

    /// Opens a file that need not exist.
    pub fn open_optional(&self, name: &str) -> Result<Option<Arc<dyn DiskFile>>, StorageError> {
        match self.disk.open(name) {
            Ok(file) => Ok(Some(file)),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
            Err(e) => Err(StorageError::io("open", &self.path(name), e)),
        }
    }

    /// Classifies an error of reading: only a missing or short file is damage. `EIO` is not, because a volume that is
    /// detached for a moment returns it too.
    pub fn error(&self, name: &str, offset: u64, e: std::io::Error) -> StorageError {
        match e.kind() {
            ErrorKind::NotFound | ErrorKind::UnexpectedEof => {
                StorageError::corrupt(self.path(name), offset, e.to_string())
            }
            _ => StorageError::io("read", &self.path(name), e),
        }
    }

    /// What is written cannot be finished.
    pub fn lost(&self, why: &'static str) -> StorageError {
        StorageError::io("write", self.disk.path(), std::io::Error::other(why))
    }

    /// Damage of a table file.
    pub fn corrupt(&self, table: u64, offset: u64, why: &str) -> StorageError {
        StorageError::corrupt(self.path(&table_name(table)), offset, why)
    }

    pub fn failed_read(&self) -> &Mutex<Option<FailedRead>> {
        &self.failed_read
    }

    fn stored(&self, table: u64, place: Place) -> Result<Vec<u8>, StorageError> {
        self.read_raw(table, place).inspect_err(|error| {
            if let StorageError::Io { .. } = error {
                let failed = FailedRead { table, place, error: error.to_string() };
                lock(&self.failed_read).get_or_insert(failed);
            }
        })
    }

    /// Reads a block without verifying it or recording a failure.
    pub fn read_raw(&self, table: u64, place: Place) -> Result<Vec<u8>, StorageError> {
        let mut stored = vec![0; usize::try_from(place.len).unwrap_or(usize::MAX)];
        let file = self.table(table)?;
        let read = file.read_at(place.offset, &mut stored);
        read.map_err(|e| self.error(&table_name(table), place.offset, e))?;
        Ok(stored)
    }

    /// The number of the data key of an encrypted block, which need not be there.
    pub fn data_key(&self, table: u64, place: Place) -> Result<u32, StorageError> {
        let number = data_key((table, place.offset), &self.stored(table, place)?);
        number.ok_or_else(|| {
            self.corrupt(table, place.offset, "an encrypted block has no data key number")
        })
    }

    /// Reads the content of a block from the disk.
    pub fn read(&self, table: u64, place: Place) -> Result<Vec<u8>, StorageError> {
        let content = unseal((table, place.offset), self.stored(table, place)?, self.cipher());
        content.map_err(|why| self.unread(&table_name(table), place.offset, why))
    }

    /// Why something at a place of a file cannot be read.
    pub fn unread(&self, name: &str, offset: u64, why: Unread) -> StorageError {
        match why {
            Unread::Damaged(why) => StorageError::corrupt(self.path(name), offset, why),
            Unread::NoKey => StorageError::NoKey { file: self.path(name) },
        }
    }

    /// Reads a block from the disk.
    pub fn read_block(&self, table: u64, place: Place) -> Result<Block, StorageError> {
        let block = Block::decode(self.read(table, place)?);
        block.ok_or_else(|| self.corrupt(table, place.offset, "a block's rows cannot be decoded"))
    }

    /// A block, from memory where it is there.
    pub fn block(&self, table: u64, place: Place) -> Result<Arc<Block>, StorageError> {
        if let Some(block) = self.blocks.get(&(table, place.offset)) {
            return Ok(block);
        }
        let block = Arc::new(self.read_block(table, place)?);
        self.blocks.insert((table, place.offset), Arc::clone(&block));
        Ok(block)
    }
}
