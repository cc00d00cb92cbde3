//! A table file (SSTable): an immutable file of rows in key order.
//!
//! Blocks of rows are grouped in sections of about 1 MB, each followed by its block index. The file
//! ends with a Bloom filter over all keys, the list of sections, and a footer of 40 bytes that
//! locates both. The section list stays in memory; the Bloom filter, indexes and blocks are cached.
//!
//! # Invariants
//!
//! - An opened file has its full length, and every byte of it is covered by a checksum.
//!
//! Tested through the tree and by `damage.rs`.

use super::block::{Block, BlockLocation, Row};
use super::bloom_filter::BloomFilter;
use super::files::{Files, table_name};
use super::filter_cache::FilterSlot;
use super::span::{KeyPrefix, Span};
use crate::key_choice::prefix_of;
use crate::{Cipher, StorageError};
use meridian_base::codec::{DecodeError, Reader, put_varint};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Bytes in front of the first block.
pub const HEADER_BYTES: usize = 32;
/// The footer: location of the Bloom filter (12), location of the section list (12), row count (8),
/// the lower 4 bytes of the file number, CRC-32 (4).
pub const FOOTER_BYTES: usize = 40;
const MAGIC: &[u8; 8] = b"MERITABL";
/// Format of a file that is not encrypted.
const PLAIN: u32 = 1;
/// Format of an encrypted file.
const ENCRYPTED: u32 = 2;

/// Identifies a table file. Numbers are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TableId {
    pub number: u64,
    /// The length of the file in bytes.
    pub len: u64,
}

/// The header of a table file or a manifest: `MERITABL`, format (4), file number (8), number of the
/// last edit (8), CRC-32 (4).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileHeader {
    pub number: u64,
    /// The last durable manifest edit when this file was started.
    pub after: u64,
    pub is_encrypted: bool,
}

impl FileHeader {
    pub fn encode(self) -> Vec<u8> {
        let format = if self.is_encrypted { ENCRYPTED } else { PLAIN };
        let mut key_prefix = MAGIC.to_vec();
        key_prefix.extend_from_slice(&format.to_be_bytes());
        key_prefix.extend_from_slice(&self.number.to_be_bytes());
        key_prefix.extend_from_slice(&self.after.to_be_bytes());
        let crc = crc32fast::hash(&key_prefix);
        key_prefix.extend_from_slice(&crc.to_be_bytes());
        key_prefix
    }

    /// Returns `None` unless the bytes are a valid header of the file with this number.
    pub fn decode(number: u64, key_prefix: &[u8; HEADER_BYTES]) -> Option<FileHeader> {
        let mut reader = Reader::new(&key_prefix[MAGIC.len()..]);
        let is_encrypted = reader.u32().ok()? == ENCRYPTED;
        reader.u64().ok()?;
        let found = FileHeader { number, after: reader.u64().ok()?, is_encrypted };
        (found.encode() == key_prefix).then_some(found)
    }
}

pub fn encode_footer(
    number: u64,
    filter: BlockLocation,
    sections: BlockLocation,
    rows: u64,
) -> Vec<u8> {
    let mut footer = Vec::with_capacity(FOOTER_BYTES);
    for location in [filter, sections] {
        footer.extend_from_slice(&location.offset.to_be_bytes());
        footer.extend_from_slice(&location.len.to_be_bytes());
    }
    footer.extend_from_slice(&rows.to_be_bytes());
    footer.extend_from_slice(&number.to_be_bytes()[4..]);
    let crc = crc32fast::hash(&footer);
    footer.extend_from_slice(&crc.to_be_bytes());
    footer
}

fn decode_footer(
    number: u64,
    footer: &[u8; FOOTER_BYTES],
) -> Option<(BlockLocation, BlockLocation)> {
    let mut reader = Reader::new(footer);
    let mut location =
        || Some(BlockLocation { offset: reader.u64().ok()?, len: reader.u32().ok()? });
    let filter = location()?;
    let sections = location()?;
    let rows = reader.u64().ok()?;
    (encode_footer(number, filter, sections, rows) == footer).then_some((filter, sections))
}

/// Appends a block location as two `varint`s.
pub fn put_location(out: &mut Vec<u8>, location: BlockLocation) {
    put_varint(out, location.offset);
    put_varint(out, u64::from(location.len));
}

fn read_location(bytes: &[u8]) -> Result<BlockLocation, DecodeError> {
    let mut reader = Reader::new(bytes);
    let offset = reader.varint()?;
    let len = u32::try_from(reader.varint()?).map_err(|_| DecodeError::Unknown("length"))?;
    reader.end()?;
    Ok(BlockLocation { offset, len })
}

/// Converts a corruption error to `None`. The damage is reported later, when the rows are read.
pub fn none_if_damaged<T>(read: Result<T, StorageError>) -> Result<Option<T>, StorageError> {
    match read {
        Err(StorageError::Corrupt { .. }) => Ok(None),
        read => read.map(Some),
    }
}

/// Whether a read uses the block cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Caching {
    Cached,
    /// For background work, which must not evict the blocks that requests use.
    Uncached,
}

/// About 1 MB of consecutive blocks.
struct Section {
    last: Vec<u8>,
    /// The location of the block index. For each block, the index has a key that separates it from the next block, and
    /// its location.
    index: BlockLocation,
}

/// An open table file.
pub struct Table {
    id: TableId,
    sections: Vec<Section>,
    /// The prefixes of their last keys, which are cheaper to search than the sections themselves.
    last_prefixes: Vec<KeyPrefix>,
    filter: Arc<FilterSlot>,
    filter_location: BlockLocation,
    is_encrypted: bool,
    /// The key prefixes of the rows in order, each with the number of its data key. Empty if there is only one data key.
    prefixes: Vec<(Vec<u8>, u32)>,
    files: Arc<Files>,
}

impl Table {
    /// Opens a file that the manifest names.
    ///
    /// # Errors
    ///
    /// [`StorageError::Corrupt`] if the file is damaged.
    pub fn open(files: &Arc<Files>, id: TableId) -> Result<Arc<Table>, StorageError> {
        let name = table_name(id.number);
        let file = files.table(id.number)?;
        let len = file.len().map_err(|e| files.error(&name, 0, e))?;
        let corrupt = |offset, why| files.corrupt(id.number, offset, why);
        let Some(end) = len.checked_sub(FOOTER_BYTES as u64).filter(|_| len == id.len) else {
            return Err(corrupt(len, "the file has the wrong length"));
        };
        let mut header = [0; HEADER_BYTES];
        let mut footer = [0; FOOTER_BYTES];
        let read = file.read_at(0, &mut header).and_then(|()| file.read_at(end, &mut footer));
        read.map_err(|e| files.error(&name, end, e))?;
        let header = FileHeader::decode(id.number, &header);
        let is_encrypted = header.ok_or_else(|| corrupt(0, "the header is invalid"))?.is_encrypted;
        let (filter_location, sections) = decode_footer(id.number, &footer)
            .ok_or_else(|| corrupt(end, "the footer is invalid"))?;
        let list = files.read_block(id.number, sections)?;
        let section = |at| {
            let (last, location) = list.row(at);
            Ok(Section { last: last.to_vec(), index: read_location(location.unwrap_or_default())? })
        };
        let sections: Result<Vec<Section>, DecodeError> = (0..list.count()).map(section).collect();
        let sections =
            sections.map_err(|_| corrupt(end, "the list of sections cannot be decoded"))?;
        let last_prefixes =
            sections.iter().map(|section| super::span::key_prefix(&section.last)).collect();
        let files = Arc::clone(files);
        let prefixes = Vec::new();
        let filter = FilterSlot::new(u64::from(filter_location.len));
        let mut table = Table {
            id,
            sections,
            last_prefixes,
            filter,
            filter_location,
            is_encrypted,
            prefixes,
            files,
        };
        table.files.filters().add_metadata(table.metadata_bytes());
        table.load_filter()?;
        if is_encrypted && table.files.cipher().and_then(Cipher::choice).is_some() {
            let mut prefixes = Vec::new();
            for section in &table.sections {
                none_if_damaged(table.add_prefixes(section, &mut prefixes))?;
            }
            table.prefixes = prefixes;
        }
        Ok(Arc::new(table))
    }

    fn metadata_bytes(&self) -> u64 {
        let section =
            |one: &Section| size_of::<Section>() + size_of::<KeyPrefix>() + one.last.len();
        (size_of::<Table>() + self.sections.iter().map(section).sum::<usize>()) as u64
    }

    fn read_filter(&self) -> Result<BloomFilter, StorageError> {
        let number = self.id.number;
        let location = self.filter_location;
        let filter = BloomFilter::decode(&self.files.read(number, location)?);
        filter.ok_or_else(|| {
            self.files.corrupt(number, location.offset, "the filter cannot be decoded")
        })
    }

    fn load_filter(&self) -> Result<(), StorageError> {
        self.files.filters().insert(self.id.number, &self.filter, self.read_filter()?);
        self.files.rebalance();
        Ok(())
    }

    /// Adds the key prefixes that begin in a section. Only the blocks in which a prefix begins are read.
    fn add_prefixes(
        &self,
        section: &Section,
        prefixes: &mut Vec<(Vec<u8>, u32)>,
    ) -> Result<(), StorageError> {
        let is_new = |prefixes: &[(Vec<u8>, u32)], key: &[u8]| {
            prefixes.last().is_none_or(|(last, _)| last != prefix_of(key))
        };
        if !is_new(prefixes, &section.last) {
            return Ok(());
        }
        let number = self.files.data_key(self.id.number, section.index)?;
        let index = self.files.read_block(self.id.number, section.index)?;
        for row in (0..index.count()).map(|at| index.row(at)) {
            if !is_new(prefixes, row.0) {
                continue;
            }
            let Some(block) = none_if_damaged(self.block(self.location(row)?, Caching::Uncached))?
            else {
                continue;
            };
            for (key, _) in (0..block.count()).map(|at| block.row(at)) {
                if is_new(prefixes, key) {
                    prefixes.push((prefix_of(key).to_vec(), number));
                }
            }
        }
        Ok(())
    }

    pub fn prefixes(&self) -> &[(Vec<u8>, u32)] {
        &self.prefixes
    }

    /// The numbers of the data keys of its sections.
    pub fn data_keys(&self) -> Result<BTreeSet<u32>, StorageError> {
        let sections = self.sections.iter().filter(|_| self.is_encrypted);
        let numbers = sections.map(|section| self.files.data_key(self.id.number, section.index));
        numbers.filter_map(|number| none_if_damaged(number).transpose()).collect()
    }

    /// Whether the file must be rewritten because it is unencrypted or not encrypted with the
    /// chosen keys.
    pub fn needs_encryption(&self) -> bool {
        let Some(cipher) = self.files.cipher() else { return false };
        let choice = cipher.choice().filter(|choice| choice.is_decided);
        !self.is_encrypted
            || choice.is_some_and(|choice| {
                let chosen =
                    |prefix| choice.by_prefix.get(prefix).copied().unwrap_or(cipher.number());
                self.prefixes.iter().any(|(prefix, number)| chosen(prefix) != *number)
            })
    }

    pub fn id(&self) -> TableId {
        self.id
    }

    /// The number of sections.
    pub fn sections(&self) -> usize {
        self.sections.len()
    }

    /// The first section that may hold a key or one above it.
    pub fn section_of(&self, key: &[u8]) -> usize {
        let wanted = super::span::key_prefix(key);
        let mut at = self.last_prefixes.partition_point(|last| *last < wanted);
        while self.sections.get(at).is_some_and(|section| section.last.as_slice() < key) {
            at += 1;
        }
        at
    }

    /// The index of a section's blocks.
    pub fn index(&self, section: usize) -> Result<Arc<Block>, StorageError> {
        match self.sections.get(section) {
            Some(section) => self.files.block(self.id.number, section.index),
            None => Ok(Arc::default()),
        }
    }

    /// Decodes the block location in a row of a block index.
    pub fn location(&self, row: Row<'_>) -> Result<BlockLocation, StorageError> {
        let (_last_key, location) = row;
        let location = read_location(location.unwrap_or_default());
        location.map_err(|_| {
            self.files.corrupt(self.id.number, 0, "a block location in an index cannot be decoded")
        })
    }

    pub fn block(
        &self,
        location: BlockLocation,
        caching: Caching,
    ) -> Result<Arc<Block>, StorageError> {
        if caching == Caching::Cached {
            self.files.block(self.id.number, location)
        } else {
            self.files.read_block(self.id.number, location).map(Arc::new)
        }
    }

    /// Returns false if the file certainly has no key with this hash.
    pub fn may_contain(&self, hash: u64) -> Result<bool, StorageError> {
        if let Some(may_contain) = self.filter.may_contain(hash) {
            return Ok(may_contain);
        }
        if self.filter.count_miss() && self.files.filters().can_hold(&self.filter) {
            self.load_filter()?;
        }
        Ok(true)
    }

    /// Looks up a key. Returns `None` if the file has no row for it, and `Some(None)` for a tombstone.
    pub fn get(&self, key: &[u8]) -> Result<Option<Option<Vec<u8>>>, StorageError> {
        let index = self.index(self.section_of(key))?;
        let at = index.seek(key);
        if at == index.count() {
            return Ok(None);
        }
        let block = self.block(self.location(index.row(at))?, Caching::Cached)?;
        Ok(block.find(key).map(|value| value.map(<[u8]>::to_vec)))
    }

    /// The approximate size of the file's rows within a span.
    pub fn bytes_in(&self, span: &Span) -> u64 {
        let offsets = self.offsets_of(span);
        offsets.end.saturating_sub(offsets.start)
    }

    /// The key of the row at the `nth` of `count` evenly spaced offsets of a span, and whether it is a deletion.
    pub fn sample(
        &self,
        span: &Span,
        nth: u64,
        count: u64,
    ) -> Result<Option<(Vec<u8>, bool)>, StorageError> {
        let offset =
            self.offsets_of(span).start + self.bytes_in(span) * (2 * nth + 1) / (2 * count);
        let section = self.sections.partition_point(|section| section.index.offset <= offset);
        let index = self.index(section.min(self.sections.len().saturating_sub(1)))?;
        let mut found = None;
        for row in 0..index.count() {
            let location = self.location(index.row(row))?;
            if found.is_some() && location.offset > offset {
                break;
            }
            found = Some(location);
        }
        let Some(location) = found else { return Ok(None) };
        let block = self.block(location, Caching::Uncached)?;
        let rows = (0..block.count()).map(|row| block.row(row)).filter(|row| span.contains(row.0));
        let largest = rows.max_by_key(|(_, value)| value.map(<[u8]>::len));
        Ok(largest.map(|(key, value)| (key.to_vec(), value.is_none())))
    }

    /// The offsets of a span of keys, rounded down to sections.
    fn offsets_of(&self, span: &Span) -> std::ops::Range<u64> {
        // A section ends with its index.
        let ends = |key: &[u8]| match self.section_of(key).checked_sub(1) {
            Some(before) => self.sections.get(before).map_or(0, |section| section.index.offset),
            None => 0,
        };
        let end = span.end.as_ref().map_or(self.id.len, |end| {
            if self.section_of(end) == self.sections.len() { self.id.len } else { ends(end) }
        });
        ends(&span.start)..end
    }

    /// Reads a section from the disk, with its index and all blocks. The first section includes the Bloom filter.
    pub fn verify(&self, section: usize) -> Result<u64, StorageError> {
        let Some(location) = self.sections.get(section).map(|section| section.index) else {
            return Ok(0);
        };
        if section == 0 {
            self.read_filter()?;
        }
        let index = self.files.read_block(self.id.number, location)?;
        let mut bytes = u64::from(location.len);
        for at in 0..index.count() {
            let location = self.location(index.row(at))?;
            self.files.read_block(self.id.number, location)?;
            bytes += u64::from(location.len);
        }
        Ok(bytes)
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        self.files.filters().remove(self.id.number, self.metadata_bytes());
        self.files.rebalance();
    }
}
