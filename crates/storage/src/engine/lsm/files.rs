//! The table files of a tree, which are opened on demand, and their caches.
//!
//! # Invariants
//!
//! - Only completely read and verified blocks are cached.
//! - Blocks get the part of the cache limit that Bloom filters and metadata do not use, and at least a quarter.

use super::block::{Block, BlockError, BlockLocation, data_key, unseal};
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
/// The memory that a cached block needs in addition to its content.
const OVERHEAD_BYTES: u64 = 96;
/// The average size of a block, from which the cache estimates its number of entries.
const BLOCK_BYTES: u64 = 4096;

#[derive(Clone)]
struct Weight;

impl Weighter<(u64, u64), Arc<Block>> for Weight {
    fn weight(&self, _: &(u64, u64), block: &Arc<Block>) -> u64 {
        block.bytes() as u64 + OVERHEAD_BYTES
    }
}

/// The directory of a tree, with its caches of open files, blocks and filters.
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
    pub location: BlockLocation,
    pub error: String,
}

/// The name of a table file.
pub fn table_name(number: u64) -> String {
    format!("table-{number}")
}

impl Files {
    /// Caches up to `cache_bytes` of decrypted data. New files are encrypted if there is a cipher.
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

    /// Classifies an error of reading: only a missing or short file is damage. `EIO` is not damage, because a volume
    /// that is detached for a moment returns it too.
    pub fn error(&self, name: &str, offset: u64, e: std::io::Error) -> StorageError {
        match e.kind() {
            ErrorKind::NotFound | ErrorKind::UnexpectedEof => {
                StorageError::corrupt(self.path(name), offset, e.to_string())
            }
            _ => StorageError::io("read", &self.path(name), e),
        }
    }

    /// Creates the error for a write that cannot be completed.
    pub fn write_error(&self, why: &'static str) -> StorageError {
        StorageError::io("write", self.disk.path(), std::io::Error::other(why))
    }

    /// Creates the error for damage in a table file.
    pub fn corrupt(&self, table: u64, offset: u64, why: &str) -> StorageError {
        StorageError::corrupt(self.path(&table_name(table)), offset, why)
    }

    pub fn failed_read(&self) -> &Mutex<Option<FailedRead>> {
        &self.failed_read
    }

    fn stored(&self, table: u64, location: BlockLocation) -> Result<Vec<u8>, StorageError> {
        self.read_raw(table, location).inspect_err(|error| {
            if let StorageError::Io { .. } = error {
                let failed = FailedRead { table, location, error: error.to_string() };
                lock(&self.failed_read).get_or_insert(failed);
            }
        })
    }

    /// Reads a block without verifying it or recording a failure.
    pub fn read_raw(&self, table: u64, location: BlockLocation) -> Result<Vec<u8>, StorageError> {
        let mut stored = vec![0; usize::try_from(location.len).unwrap_or(usize::MAX)];
        let file = self.table(table)?;
        let read = file.read_at(location.offset, &mut stored);
        read.map_err(|e| self.error(&table_name(table), location.offset, e))?;
        Ok(stored)
    }

    /// The number of an encrypted block's data key. The key itself need not be available.
    pub fn data_key(&self, table: u64, location: BlockLocation) -> Result<u32, StorageError> {
        let number = data_key(table, location.offset, &self.stored(table, location)?);
        number.ok_or_else(|| {
            self.corrupt(table, location.offset, "an encrypted block has no data key number")
        })
    }

    /// Reads the content of a block from the disk.
    pub fn read(&self, table: u64, location: BlockLocation) -> Result<Vec<u8>, StorageError> {
        let content = unseal(table, location.offset, self.stored(table, location)?, self.cipher());
        content.map_err(|why| self.block_error(&table_name(table), location.offset, why))
    }

    /// Adds the file and the offset to a block error.
    pub fn block_error(&self, name: &str, offset: u64, why: BlockError) -> StorageError {
        match why {
            BlockError::Damaged(why) => StorageError::corrupt(self.path(name), offset, why),
            BlockError::NoKey => StorageError::NoKey { file: self.path(name) },
        }
    }

    /// Reads a block from the disk.
    pub fn read_block(&self, table: u64, location: BlockLocation) -> Result<Block, StorageError> {
        let block = Block::decode(self.read(table, location)?);
        block
            .ok_or_else(|| self.corrupt(table, location.offset, "a block's rows cannot be decoded"))
    }

    /// Returns a block from the cache, or reads and caches it.
    pub fn block(&self, table: u64, location: BlockLocation) -> Result<Arc<Block>, StorageError> {
        if let Some(block) = self.blocks.get(&(table, location.offset)) {
            return Ok(block);
        }
        let block = Arc::new(self.read_block(table, location)?);
        self.blocks.insert((table, location.offset), Arc::clone(&block));
        Ok(block)
    }
}
