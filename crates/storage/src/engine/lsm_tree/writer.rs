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
use super::block::{Place, Rows, seal};
use super::bloom_filter::{self, BloomFilter};
use super::files::{Files, table_name};
use super::span::{Span, after, separator};
use super::table::{FOOT_BYTES, FileHead, TableId, encode_foot, put_place};
use crate::key_choice::{KeyChoice, kind_of};
use crate::{Cipher, DiskFile, StorageError};
use std::sync::Arc;

/// Bytes that are handed to the disk at a time.
const WRITE_BYTES: usize = 256 * 1024;
/// Bytes that are synced at a time.
const SYNC_BYTES: u64 = 4 * 1024 * 1024;

/// A table file that is written.
pub struct TableWriter {
    files: Arc<Files>,
    file: Arc<dyn DiskFile>,
    number: u64,
    sizes: Sizes,
    is_packed: bool,
    choice: Option<Arc<KeyChoice>>,
    /// Encrypts the section that is written.
    cipher: Option<Cipher>,
    /// What is not handed to the disk yet, and where it begins.
    pending: Vec<u8>,
    handed: u64,
    synced: u64,
    sync_bytes: u64,
    rows: Rows,
    index: Rows,
    /// The last block, whose row in the index depends on the next key.
    unindexed: Option<Place>,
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
        is_packed: bool,
    ) -> Result<TableWriter, StorageError> {
        let file = files.create(&table_name(number))?;
        let is_encrypted = files.cipher().is_some();
        let pending = FileHead { number, after, is_encrypted }.encode();
        Ok(TableWriter {
            files: Arc::clone(files),
            file,
            number,
            sizes: *sizes,
            is_packed,
            choice: files.cipher().and_then(Cipher::choice),
            cipher: files.cipher().cloned(),
            section_start: pending.len() as u64,
            pending,
            handed: 0,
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

    /// Adds a row behind all others: a value, or that the key was removed.
    pub fn push(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), StorageError> {
        if self.hashes.is_empty() {
            self.first = key.to_vec();
        }
        if let Some(choice) = &self.choice
            && kind_of(key) != kind_of(&self.last)
        {
            self.go_on_with(choice.kinds.get(kind_of(key)).copied());
        }
        if let Some(place) = self.unindexed.take() {
            push_place(&mut self.index, separator(&self.last, key), place);
        }
        self.rows.push(key, value);
        self.hashes.push(bloom_filter::hash(key));
        self.last.clear();
        self.last.extend_from_slice(key);
        if self.rows.len() >= self.sizes.block {
            self.end_block();
            if self.len() - self.section_start >= self.sizes.step() {
                self.end_section();
            }
            if self.pending.len() >= WRITE_BYTES {
                self.hand_over()?;
            }
        }
        Ok(())
    }

    /// Encrypts what follows with a chosen key, or with the tree's own.
    fn go_on_with(&mut self, chosen: Option<u32>) {
        let next = self.files.cipher().map(|cipher| cipher.with(chosen));
        if next.as_ref().map(Cipher::number) != self.cipher.as_ref().map(Cipher::number) {
            self.end_section();
            self.cipher = next;
        }
    }

    /// Its bytes so far.
    pub fn len(&self) -> u64 {
        self.handed + self.pending.len() as u64
    }

    /// The key that was added last; empty before the first.
    pub fn last(&self) -> &[u8] {
        &self.last
    }

    pub fn rows(&self) -> usize {
        self.hashes.len()
    }

    fn seal(&mut self, content: &[u8], is_packed: bool) -> Place {
        let (offset, before) = (self.len(), self.pending.len());
        let place = (self.number, offset);
        seal(&mut self.pending, place, content, is_packed, self.cipher.as_ref());
        let len = u32::try_from(self.pending.len() - before);
        Place { offset, len: len.expect("a block is closed long before 4 GiB") }
    }

    fn end_block(&mut self) {
        if self.rows.is_empty() {
            return;
        }
        let is_packed = self.is_packed && self.rows.has_short_rows();
        let content = self.rows.take();
        self.unindexed = Some(self.seal(&content, is_packed));
    }

    fn end_section(&mut self) {
        self.end_block();
        let Some(last_block) = self.unindexed.take() else { return };
        push_place(&mut self.index, &self.last, last_block);
        let content = self.index.take();
        let place = self.seal(&content, false);
        push_place(&mut self.sections, &self.last, place);
        self.section_start = self.len();
    }

    fn hand_over(&mut self) -> Result<(), StorageError> {
        let name = table_name(self.number);
        let written = self.file.write_at(self.handed, &self.pending);
        written.map_err(|e| StorageError::io("write", &self.files.path(&name), e))?;
        self.handed += self.pending.len() as u64;
        self.pending.clear();
        if self.handed - self.synced >= self.sync_bytes { self.sync() } else { Ok(()) }
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        let path = || self.files.path(&table_name(self.number));
        self.file.sync().map_err(|e| StorageError::io("sync", &path(), e))?;
        self.synced = self.handed;
        Ok(())
    }

    /// Ends the file, and gives the span of its keys; its bytes are durable then, its name is not.
    pub fn finish(mut self) -> Result<(TableId, Span), StorageError> {
        self.end_section();
        self.go_on_with(None);
        let filter = BloomFilter::of(&self.hashes).encode();
        let filter = self.seal(&filter, false);
        let list = self.sections.take();
        let list = self.seal(&list, false);
        let foot = encode_foot(self.number, filter, list, self.hashes.len() as u64);
        debug_assert_eq!(foot.len(), FOOT_BYTES);
        self.pending.extend_from_slice(&foot);
        self.hand_over()?;
        if self.synced < self.handed {
            self.sync()?;
        }
        self.is_done = true;
        let span = Span { start: std::mem::take(&mut self.first), end: Some(after(&self.last)) };
        Ok((TableId { number: self.number, len: self.handed }, span))
    }
}

fn push_place(rows: &mut Rows, key: &[u8], place: Place) {
    let mut value = Vec::new();
    put_place(&mut value, place);
    rows.push(key, Some(&value));
}

impl Drop for TableWriter {
    fn drop(&mut self) {
        if !self.is_done {
            // One that cannot be removed now goes when the directory is opened.
            let _ = self.files.remove_table(self.number);
        }
    }
}
