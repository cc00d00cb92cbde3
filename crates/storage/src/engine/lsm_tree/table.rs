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

use super::block::{Block, Place, Row};
use super::bloom_filter::BloomFilter;
use super::files::{Files, table_name};
use super::filter_cache::FilterSlot;
use super::span::{Head, Span};
use crate::key_choice::kind_of;
use crate::{Cipher, StorageError};
use meridian_base::codec::{DecodeError, Reader, put_var};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Bytes in front of the first block.
pub const HEAD_BYTES: usize = 32;
/// The footer: location of the Bloom filter (12), location of the section list (12), row count (8),
/// the lower 4 bytes of the file number, CRC-32 (4).
pub const FOOT_BYTES: usize = 40;
const MAGIC: &[u8; 8] = b"MERITABL";
/// Format of a file that is not encrypted.
const PLAIN: u32 = 1;
/// Format of one that is.
const ENCRYPTED: u32 = 2;

/// What names a table file: numbers are never used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TableId {
    pub number: u64,
    /// Its length, bytes.
    pub len: u64,
}

/// The header of a table file or a manifest: `MERITABL`, format (4), file number (8), number of the
/// last edit (8), CRC-32 (4).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileHead {
    pub number: u64,
    /// The last durable manifest edit when this file was started.
    pub after: u64,
    pub is_encrypted: bool,
}

impl FileHead {
    pub fn encode(self) -> Vec<u8> {
        let format = if self.is_encrypted { ENCRYPTED } else { PLAIN };
        let mut head = MAGIC.to_vec();
        head.extend_from_slice(&format.to_be_bytes());
        head.extend_from_slice(&self.number.to_be_bytes());
        head.extend_from_slice(&self.after.to_be_bytes());
        let sum = crc32fast::hash(&head);
        head.extend_from_slice(&sum.to_be_bytes());
        head
    }

    /// None when these are not the first bytes of that file.
    pub fn decode(number: u64, head: &[u8; HEAD_BYTES]) -> Option<FileHead> {
        let mut reader = Reader::new(&head[MAGIC.len()..]);
        let is_encrypted = reader.u32().ok()? == ENCRYPTED;
        reader.u64().ok()?;
        let found = FileHead { number, after: reader.u64().ok()?, is_encrypted };
        (found.encode() == head).then_some(found)
    }
}

/// The last bytes of a file.
pub fn encode_foot(number: u64, filter: Place, sections: Place, rows: u64) -> Vec<u8> {
    let mut foot = Vec::with_capacity(FOOT_BYTES);
    for place in [filter, sections] {
        foot.extend_from_slice(&place.offset.to_be_bytes());
        foot.extend_from_slice(&place.len.to_be_bytes());
    }
    foot.extend_from_slice(&rows.to_be_bytes());
    foot.extend_from_slice(&number.to_be_bytes()[4..]);
    let sum = crc32fast::hash(&foot);
    foot.extend_from_slice(&sum.to_be_bytes());
    foot
}

fn decode_foot(number: u64, foot: &[u8; FOOT_BYTES]) -> Option<(Place, Place)> {
    let mut reader = Reader::new(foot);
    let mut place = || Some(Place { offset: reader.u64().ok()?, len: reader.u32().ok()? });
    let (filter, sections) = (place()?, place()?);
    let rows = reader.u64().ok()?;
    (encode_foot(number, filter, sections, rows) == foot).then_some((filter, sections))
}

/// Appends a place as `var`s.
pub fn put_place(out: &mut Vec<u8>, place: Place) {
    put_var(out, place.offset);
    put_var(out, u64::from(place.len));
}

fn read_place(bytes: &[u8]) -> Result<Place, DecodeError> {
    let mut reader = Reader::new(bytes);
    let offset = reader.var()?;
    let len = u32::try_from(reader.var()?).map_err(|_| DecodeError::Unknown("length"))?;
    reader.end()?;
    Ok(Place { offset, len })
}

/// None for damage, which is left to those who read the rows.
pub fn unless_damaged<T>(read: Result<T, StorageError>) -> Result<Option<T>, StorageError> {
    match read {
        Err(StorageError::Corrupt { .. }) => Ok(None),
        read => read.map(Some),
    }
}

/// Some 1 MB of blocks.
struct Section {
    last: Vec<u8>,
    /// The index of its blocks: for each, a key that separates it from the next one, and its place.
    index: Place,
}

/// An open table file.
pub struct Table {
    id: TableId,
    sections: Vec<Section>,
    /// The heads of their last keys, which are cheaper to search than the sections themselves.
    lasts: Vec<Head>,
    filter: Arc<FilterSlot>,
    filter_place: Place,
    is_encrypted: bool,
    /// The kinds of its rows in order, each with the number of its data key; empty where there is only one key.
    kinds: Vec<(Vec<u8>, u32)>,
    files: Arc<Files>,
}

impl Table {
    /// Opens a file that the manifest names.
    ///
    /// # Errors
    ///
    /// [`StorageError::Corrupt`] when it is not as it was written.
    pub fn open(files: &Arc<Files>, id: TableId) -> Result<Arc<Table>, StorageError> {
        let name = table_name(id.number);
        let file = files.table(id.number)?;
        let len = file.len().map_err(|e| files.error(&name, 0, e))?;
        let corrupt = |offset, why| files.corrupt(id.number, offset, why);
        let Some(end) = len.checked_sub(FOOT_BYTES as u64).filter(|_| len == id.len) else {
            return Err(corrupt(len, "the file has the wrong length"));
        };
        let (mut head, mut foot) = ([0; HEAD_BYTES], [0; FOOT_BYTES]);
        let read = file.read_at(0, &mut head).and_then(|()| file.read_at(end, &mut foot));
        read.map_err(|e| files.error(&name, end, e))?;
        let head = FileHead::decode(id.number, &head);
        let is_encrypted = head.ok_or_else(|| corrupt(0, "the header is invalid"))?.is_encrypted;
        let (filter_place, sections) =
            decode_foot(id.number, &foot).ok_or_else(|| corrupt(end, "the footer is invalid"))?;
        let list = files.read_block(id.number, sections)?;
        let section = |at| {
            let (last, place) = list.row(at);
            Ok(Section { last: last.to_vec(), index: read_place(place.unwrap_or_default())? })
        };
        let sections: Result<Vec<Section>, DecodeError> = (0..list.count()).map(section).collect();
        let sections =
            sections.map_err(|_| corrupt(end, "the list of sections cannot be decoded"))?;
        let lasts = sections.iter().map(|section| super::span::head(&section.last)).collect();
        let files = Arc::clone(files);
        let kinds = Vec::new();
        let filter = FilterSlot::new(u64::from(filter_place.len));
        let mut table =
            Table { id, sections, lasts, filter, filter_place, is_encrypted, kinds, files };
        table.files.filters().add_metadata(table.metadata_bytes());
        table.load_filter()?;
        if is_encrypted && table.files.cipher().and_then(Cipher::choice).is_some() {
            let mut kinds = Vec::new();
            for section in &table.sections {
                unless_damaged(table.add_kinds(section, &mut kinds))?;
            }
            table.kinds = kinds;
        }
        Ok(Arc::new(table))
    }

    fn metadata_bytes(&self) -> u64 {
        let section = |one: &Section| size_of::<Section>() + size_of::<Head>() + one.last.len();
        (size_of::<Table>() + self.sections.iter().map(section).sum::<usize>()) as u64
    }

    fn read_filter(&self) -> Result<BloomFilter, StorageError> {
        let (number, place) = (self.id.number, self.filter_place);
        let filter = BloomFilter::decode(&self.files.read(number, place)?);
        filter
            .ok_or_else(|| self.files.corrupt(number, place.offset, "the filter cannot be decoded"))
    }

    fn load_filter(&self) -> Result<(), StorageError> {
        self.files.filters().insert(self.id.number, &self.filter, self.read_filter()?);
        self.files.rebalance();
        Ok(())
    }

    /// Adds the kinds that begin in a section. Only the blocks in which one begins are read.
    fn add_kinds(
        &self,
        section: &Section,
        kinds: &mut Vec<(Vec<u8>, u32)>,
    ) -> Result<(), StorageError> {
        let is_new = |kinds: &[(Vec<u8>, u32)], key: &[u8]| {
            kinds.last().is_none_or(|(last, _)| last != kind_of(key))
        };
        if !is_new(kinds, &section.last) {
            return Ok(());
        }
        let number = self.files.data_key(self.id.number, section.index)?;
        let index = self.files.read_block(self.id.number, section.index)?;
        for row in (0..index.count()).map(|at| index.row(at)) {
            if !is_new(kinds, row.0) {
                continue;
            }
            let Some(block) = unless_damaged(self.block(self.place(row)?, false))? else {
                continue;
            };
            for (key, _) in (0..block.count()).map(|at| block.row(at)) {
                if is_new(kinds, key) {
                    kinds.push((kind_of(key).to_vec(), number));
                }
            }
        }
        Ok(())
    }

    pub fn kinds(&self) -> &[(Vec<u8>, u32)] {
        &self.kinds
    }

    /// The numbers of the data keys of its sections.
    pub fn data_keys(&self) -> Result<BTreeSet<u32>, StorageError> {
        let sections = self.sections.iter().filter(|_| self.is_encrypted);
        let numbers = sections.map(|section| self.files.data_key(self.id.number, section.index));
        numbers.filter_map(|number| unless_damaged(number).transpose()).collect()
    }

    /// Whether the file must be rewritten because it is unencrypted or not encrypted with the
    /// chosen keys.
    pub fn is_plain(&self) -> bool {
        let Some(cipher) = self.files.cipher() else { return false };
        let choice = cipher.choice().filter(|choice| choice.is_decided);
        !self.is_encrypted
            || choice.is_some_and(|choice| {
                let chosen = |kind| choice.kinds.get(kind).copied().unwrap_or(cipher.number());
                self.kinds.iter().any(|(kind, number)| chosen(kind) != *number)
            })
    }

    pub fn id(&self) -> TableId {
        self.id
    }

    /// How many sections it has.
    pub fn sections(&self) -> usize {
        self.sections.len()
    }

    /// The first section that may hold a key or one above it.
    pub fn section_of(&self, key: &[u8]) -> usize {
        let wanted = super::span::head(key);
        let mut at = self.lasts.partition_point(|last| *last < wanted);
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

    /// Where the block stands that a row of an index names.
    pub fn place(&self, (_, place): Row<'_>) -> Result<Place, StorageError> {
        let place = read_place(place.unwrap_or_default());
        place.map_err(|_| {
            self.files.corrupt(self.id.number, 0, "a block location in an index cannot be decoded")
        })
    }

    /// One of its blocks.
    pub fn block(&self, place: Place, is_kept: bool) -> Result<Arc<Block>, StorageError> {
        if is_kept {
            self.files.block(self.id.number, place)
        } else {
            self.files.read_block(self.id.number, place).map(Arc::new)
        }
    }

    /// False when it surely does not hold a key with this hash.
    pub fn may_contain(&self, hash: u64) -> Result<bool, StorageError> {
        if let Some(may_contain) = self.filter.may_contain(hash) {
            return Ok(may_contain);
        }
        if self.filter.count_miss() && self.files.filters().can_hold(&self.filter) {
            self.load_filter()?;
        }
        Ok(true)
    }

    /// What it says of a key: nothing, that it was removed, or its value.
    pub fn get(&self, key: &[u8]) -> Result<Option<Option<Vec<u8>>>, StorageError> {
        let index = self.index(self.section_of(key))?;
        let at = index.seek(key);
        if at == index.count() {
            return Ok(None);
        }
        let block = self.block(self.place(index.row(at))?, true)?;
        Ok(block.find(key).map(|value| value.map(<[u8]>::to_vec)))
    }

    /// About how many bytes of it lie in a span of keys.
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
            let place = self.place(index.row(row))?;
            if found.is_some() && place.offset > offset {
                break;
            }
            found = Some(place);
        }
        let Some(place) = found else { return Ok(None) };
        let block = self.block(place, false)?;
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
        let Some(place) = self.sections.get(section).map(|section| section.index) else {
            return Ok(0);
        };
        if section == 0 {
            self.read_filter()?;
        }
        let index = self.files.read_block(self.id.number, place)?;
        let mut bytes = u64::from(place.len);
        for at in 0..index.count() {
            let place = self.place(index.row(at))?;
            self.files.read_block(self.id.number, place)?;
            bytes += u64::from(place.len);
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
