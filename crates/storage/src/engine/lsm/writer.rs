//! Writes a table file in ascending key order.
//!
//! # Invariants
//!
//! - The file is synced incrementally, so that syncs of the Raft log never wait behind a large
//!   file.
//! - A section and its index use one data key: the one chosen for its rows when the file was
//!   started.
//! - A failed sync is never retried. The file is deleted while nothing refers to it yet.
//!
//! Tested through the tree.

use super::Sizes;
use super::block::{BlockLocation, Rows, seal};
use super::bloom_filter::{self, BloomFilter};
use super::files::{Files, table_name};
use super::span::{Span, after, separator};
use super::table::{FOOTER_BYTES, FileHeader, TableId, encode_footer, put_location};
use crate::key_choice::{KeyChoice, prefix_of};
use crate::{Cipher, DiskFile, StorageError};
use std::sync::Arc;

/// The size of the write buffer.
const WRITE_BYTES: usize = 256 * 1024;
/// Bytes that are synced at a time.
const SYNC_BYTES: u64 = 4 * 1024 * 1024;

/// A table file that is being written.
pub struct TableWriter {
    files: Arc<Files>,
    file: Arc<dyn DiskFile>,
    number: u64,
    sizes: Sizes,
    compresses: bool,
    choice: Option<Arc<KeyChoice>>,
    /// Encrypts the section that is written.
    cipher: Option<Cipher>,
    /// The bytes that are not written yet. They begin at the offset `written_bytes`.
    pending: Vec<u8>,
    written_bytes: u64,
    synced: u64,
    sync_bytes: u64,
    rows: Rows,
    index: Rows,
    /// The last block, whose row in the index depends on the next key.
    unindexed: Option<BlockLocation>,
    sections: Rows,
    section_start: u64,
    first: Vec<u8>,
    last: Vec<u8>,
    hashes: Vec<u64>,
    is_done: bool,
}

impl TableWriter {
    /// Starts a file. `after` is the last durable manifest edit.
    pub fn create(
        files: &Arc<Files>,
        number: u64,
        after: u64,
        sizes: &Sizes,
        compresses: bool,
    ) -> Result<TableWriter, StorageError> {
        let file = files.create(&table_name(number))?;
        let is_encrypted = files.cipher().is_some();
        let pending = FileHeader { number, after, is_encrypted }.encode();
        Ok(TableWriter {
            files: Arc::clone(files),
            file,
            number,
            sizes: *sizes,
            compresses,
            choice: files.cipher().and_then(Cipher::choice),
            cipher: files.cipher().cloned(),
            section_start: pending.len() as u64,
            pending,
            written_bytes: 0,
            synced: 0,
            sync_bytes: SYNC_BYTES,
            rows: Rows::default(),
            index: Rows::default(),
            unindexed: None,
            sections: Rows::default(),
            first: Vec::new(),
            last: Vec::new(),
            hashes: Vec::new(),
            is_done: false,
        })
    }

    /// Syncs each write. A sync of the Raft log waits for the file's sync in progress, which matters if the file is
    /// written for minutes at nearly the speed of the disk.
    pub fn syncing_each_write(mut self) -> Self {
        self.sync_bytes = 0;
        self
    }

    /// Appends a row, whose key must follow all earlier keys. A value of `None` is a tombstone.
    pub fn push(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), StorageError> {
        debug_assert!(
            self.hashes.is_empty() || self.last() < key,
            "keys must be written in ascending order"
        );
        if self.hashes.is_empty() {
            self.first = key.to_vec();
        }
        if let Some(choice) = &self.choice
            && prefix_of(key) != prefix_of(&self.last)
        {
            self.switch_key(choice.by_prefix.get(prefix_of(key)).copied());
        }
        if let Some(location) = self.unindexed.take() {
            push_location(&mut self.index, separator(&self.last, key), location);
        }
        self.rows.push(key, value);
        self.hashes.push(bloom_filter::hash(key));
        self.last.clear();
        self.last.extend_from_slice(key);
        if self.rows.len() >= self.sizes.block {
            self.end_block();
            if self.len() - self.section_start >= self.sizes.step_bytes() {
                self.end_section();
            }
            if self.pending.len() >= WRITE_BYTES {
                self.write_pending()?;
            }
        }
        Ok(())
    }

    /// Encrypts the following rows with the chosen key, or else with the default key.
    fn switch_key(&mut self, chosen: Option<u32>) {
        let next = self.files.cipher().map(|cipher| cipher.with_key(chosen));
        if next.as_ref().map(Cipher::number) != self.cipher.as_ref().map(Cipher::number) {
            self.end_section();
            self.cipher = next;
        }
    }

    /// The size of the file so far, including buffered bytes.
    pub fn len(&self) -> u64 {
        self.written_bytes + self.pending.len() as u64
    }

    /// The key that was added last; empty before the first.
    pub fn last(&self) -> &[u8] {
        &self.last
    }

    pub fn rows(&self) -> usize {
        self.hashes.len()
    }

    fn seal(&mut self, content: &[u8], compresses: bool) -> BlockLocation {
        let offset = self.len();
        let before = self.pending.len();

        seal(&mut self.pending, self.number, offset, content, compresses, self.cipher.as_ref());
        let len = u32::try_from(self.pending.len() - before);
        BlockLocation { offset, len: len.expect("a block is closed long before 4 GiB") }
    }

    fn end_block(&mut self) {
        if self.rows.is_empty() {
            return;
        }
        let compresses = self.compresses && self.rows.is_worth_compressing();
        let content = self.rows.take();
        self.unindexed = Some(self.seal(&content, compresses));
    }

    fn end_section(&mut self) {
        self.end_block();
        let Some(last_block) = self.unindexed.take() else { return };
        push_location(&mut self.index, &self.last, last_block);
        let content = self.index.take();
        let location = self.seal(&content, false);
        push_location(&mut self.sections, &self.last, location);
        self.section_start = self.len();
    }

    fn write_pending(&mut self) -> Result<(), StorageError> {
        let name = table_name(self.number);
        let written = self.file.write_at(self.written_bytes, &self.pending);
        written.map_err(|e| StorageError::io("write", &self.files.path(&name), e))?;
        self.written_bytes += self.pending.len() as u64;
        self.pending.clear();
        if self.written_bytes - self.synced >= self.sync_bytes { self.sync() } else { Ok(()) }
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        let path = || self.files.path(&table_name(self.number));
        self.file.sync().map_err(|e| StorageError::io("sync", &path(), e))?;
        self.synced = self.written_bytes;
        Ok(())
    }

    /// Finishes the file, and returns its id and key span. Its contents are then durable, but its directory entry is not.
    pub fn finish(mut self) -> Result<(TableId, Span), StorageError> {
        self.end_section();
        self.switch_key(None);
        let filter = BloomFilter::of(&self.hashes).encode();
        let filter = self.seal(&filter, false);
        let list = self.sections.take();
        let list = self.seal(&list, false);
        let footer = encode_footer(self.number, filter, list, self.hashes.len() as u64);
        debug_assert_eq!(footer.len(), FOOTER_BYTES);
        self.pending.extend_from_slice(&footer);
        self.write_pending()?;
        if self.synced < self.written_bytes {
            self.sync()?;
        }
        self.is_done = true;
        let span = Span { start: std::mem::take(&mut self.first), end: Some(after(&self.last)) };
        Ok((TableId { number: self.number, len: self.written_bytes }, span))
    }
}

fn push_location(rows: &mut Rows, key: &[u8], location: BlockLocation) {
    let mut value = Vec::new();
    put_location(&mut value, location);
    rows.push(key, Some(&value));
}

impl Drop for TableWriter {
    fn drop(&mut self) {
        if !self.is_done {
            // If the removal fails, the file is removed when the tree is next opened.
            let _ = self.files.remove_table(self.number);
        }
    }
}
