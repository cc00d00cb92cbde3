//! A block of rows in key order, and its encoding in a file.
//!
//! `content | kind (1) | CRC-32 (4)`. The checksum covers the file number and the offset, so a
//! misdirected write is detected as damage.
//!
//! # Invariants
//!
//! - A decoded block is complete: it contains every row that it counts.
//! - Bytes that were modified, or that come from another file or offset, are never accepted as a
//!   block.
//! - The checksum needs no key, so a block whose key is missing is not mistaken for a damaged one.
//!
//! Tested below and by `damage.rs`.

use crate::cipher::{Cipher, DecryptError, data_key_number};
use meridian_base::codec::{Reader, put_varint};
use meridian_base::packed;

/// Uncompressed content.
const PLAIN: u8 = 0;
/// Content compressed by `packed`.
const PACKED: u8 = 1;
/// A plain or compressed block, encrypted together with its kind byte.
const ENCRYPTED: u8 = 2;

/// The maximum size of a block's content, which is far above that of the largest item.
const CONTENT_BYTES_MAX: usize = 64 * 1024 * 1024;
/// A block is compressed only if it has this many rows, because long values are often compressed already.
const PACKED_ROWS_MIN: usize = 8;

/// The location of a block in its file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockLocation {
    pub offset: u64,
    pub len: u32,
}

/// A checksum over the bytes, the file number and the offset.
pub fn checksum(file: u64, offset: u64, stored: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&file.to_be_bytes());
    hasher.update(&offset.to_be_bytes());
    hasher.update(stored);
    hasher.finalize()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlockError {
    Damaged(&'static str),
    /// The block is encrypted with a key that is not available.
    NoKey,
}

impl From<&'static str> for BlockError {
    fn from(why: &'static str) -> BlockError {
        BlockError::Damaged(why)
    }
}

impl From<DecryptError> for BlockError {
    fn from(why: DecryptError) -> BlockError {
        match why {
            DecryptError::UnknownKey => BlockError::NoKey,
            DecryptError::Modified => {
                BlockError::Damaged("the encrypted data was modified or moved")
            }
        }
    }
}

/// The associated data that binds a ciphertext to its file. `kind` distinguishes table files from
/// manifests.
pub fn associated_data(kind: &[u8; 4], file: u64, offset: u64) -> Vec<u8> {
    [&kind[..], &file.to_be_bytes(), &offset.to_be_bytes()].concat()
}

/// The kind of table files in the associated data.
const TABLE: &[u8; 4] = b"tabl";

/// Appends the stored form of a block that begins at `offset` in `file`.
pub fn seal(
    out: &mut Vec<u8>,
    file: u64,
    offset: u64,
    content: &[u8],
    compresses: bool,
    cipher: Option<&Cipher>,
) {
    let start = out.len();
    match Some(content).filter(|_| compresses).and_then(packed::pack_if_shorter) {
        Some(shorter) => {
            out.extend_from_slice(&shorter);
            out.push(PACKED);
        }
        None => {
            out.extend_from_slice(content);
            out.push(PLAIN);
        }
    }
    if let Some(cipher) = cipher {
        cipher.encrypt(out, start, &associated_data(TABLE, file, offset));
        out.push(ENCRYPTED);
    }
    let crc = checksum(file, offset, &out[start..]);
    out.extend_from_slice(&crc.to_be_bytes());
}

/// The number of a stored block's data key, or `None` if the block is damaged or not encrypted.
pub fn data_key(file: u64, offset: u64, stored: &[u8]) -> Option<u32> {
    let (body, crc) = stored.split_last_chunk::<4>()?;
    let checksum_matches = checksum(file, offset, body) == u32::from_be_bytes(*crc);
    data_key_number(body.strip_suffix(&[ENCRYPTED]).filter(|_| checksum_matches)?)
}

/// Verifies, decrypts and decompresses a stored block.
pub fn unseal(
    file: u64,
    offset: u64,
    mut stored: Vec<u8>,
    cipher: Option<&Cipher>,
) -> Result<Vec<u8>, BlockError> {
    let (body, crc) = stored.split_last_chunk::<4>().ok_or("a block is truncated")?;
    if checksum(file, offset, body) != u32::from_be_bytes(*crc) {
        return Err("a block's checksum does not match".into());
    }
    stored.truncate(body.len());
    let mut kind = stored.pop();
    if kind == Some(ENCRYPTED) {
        let cipher = cipher.ok_or(BlockError::NoKey)?;
        cipher.decrypt(&mut stored, &associated_data(TABLE, file, offset))?;
        kind = stored.pop();
    }
    match kind {
        Some(PLAIN) => Ok(stored),
        Some(PACKED) => Ok(packed::unpack(&stored, CONTENT_BYTES_MAX)?),
        Some(_) | None => Err("a block has a format that this release does not support".into()),
    }
}

/// Builds the content of a block. Each row is `key length (2) | value tag | key | value`, where the tag is a `varint`:
/// 0 for a tombstone, and otherwise the value's length plus 1. The offsets of the rows (4 each) and their count (4)
/// follow.
#[derive(Debug, Default)]
pub struct Rows {
    bytes: Vec<u8>,
    starts: Vec<u32>,
}

impl Rows {
    /// Appends a row, whose key must follow all earlier keys.
    pub fn push(&mut self, key: &[u8], value: Option<&[u8]>) {
        let start = u32::try_from(self.bytes.len()).expect("a block is closed long before 4 GiB");
        self.starts.push(start);
        let len = u16::try_from(key.len()).expect("longer keys are refused");
        self.bytes.extend_from_slice(&len.to_be_bytes());
        put_varint(&mut self.bytes, value.map_or(0, |value| value.len() as u64 + 1));
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value.unwrap_or_default());
    }

    /// The size of the rows so far, in bytes.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    pub fn is_empty(&self) -> bool {
        self.starts.is_empty()
    }

    /// Whether the block may be worth compressing.
    pub fn is_worth_compressing(&self) -> bool {
        self.starts.len() >= PACKED_ROWS_MIN
    }

    /// Returns the finished content, and resets the builder for the next block.
    pub fn take(&mut self) -> Vec<u8> {
        let mut content = std::mem::take(&mut self.bytes);
        for start in &self.starts {
            content.extend_from_slice(&start.to_be_bytes());
        }
        let count = u32::try_from(self.starts.len()).expect("a block has fewer rows than bytes");
        content.extend_from_slice(&count.to_be_bytes());
        self.starts.clear();
        content
    }
}

/// A key and its value, which is `None` for a tombstone.
pub type Row<'a> = (&'a [u8], Option<&'a [u8]>);

/// The offsets of a row's key, value and end within a block.
#[derive(Debug, Clone, Copy, Default)]
pub struct RowOffsets {
    key: usize,
    value: usize,
    end: usize,
    is_tombstone: bool,
}

/// A block that was read.
#[derive(Debug, Default)]
pub struct Block {
    content: Vec<u8>,
    /// The size of the rows in bytes. Their offsets follow them.
    rows: usize,
    count: usize,
}

impl Block {
    /// Decodes a block's content, and checks that every row is complete.
    pub fn decode(content: Vec<u8>) -> Option<Block> {
        let (rest, count) = content.split_last_chunk::<4>()?;
        let count = usize::try_from(u32::from_be_bytes(*count)).ok()?;
        let rows = rest.len().checked_sub(count.checked_mul(4)?)?;
        let block = Block { rows, count, content };
        (0..count).all(|index| block.locate(index).is_some()).then_some(block)
    }

    /// The number of rows.
    pub fn count(&self) -> usize {
        self.count
    }

    /// The size in memory.
    pub fn bytes(&self) -> usize {
        self.content.len()
    }

    /// The offsets of a row, or `None` if the index is out of range.
    pub fn locate(&self, index: usize) -> Option<RowOffsets> {
        if index >= self.count {
            return None;
        }
        let start = self.content.get(self.rows + 4 * index..)?.first_chunk::<4>()?;
        let start = usize::try_from(u32::from_be_bytes(*start)).ok()?;
        let (key_len, rest) = self.content.get(start..self.rows)?.split_first_chunk::<2>()?;
        let mut reader = Reader::new(rest);
        let value_len = reader.varint().ok()?;
        let key = self.rows - reader.rest().len();
        let value = key + usize::from(u16::from_be_bytes(*key_len));
        let len = usize::try_from(value_len.saturating_sub(1)).ok()?;
        let end = value.checked_add(len).filter(|end| *end <= self.rows)?;
        Some(RowOffsets { key, value, end, is_tombstone: value_len == 0 })
    }

    /// The key of a row that [`Block::locate`] returned.
    pub fn key_at(&self, offsets: RowOffsets) -> &[u8] {
        self.content.get(offsets.key..offsets.value).unwrap_or_default()
    }

    /// The value of a row that [`Block::locate`] returned, or `None` for a tombstone.
    pub fn value_at(&self, offsets: RowOffsets) -> Option<&[u8]> {
        self.content.get(offsets.value..offsets.end).filter(|_| !offsets.is_tombstone)
    }

    /// The row at an index, or an empty row if the index is out of range.
    pub fn row(&self, index: usize) -> Row<'_> {
        let offsets = self.locate(index);
        offsets.map(|offsets| (self.key_at(offsets), self.value_at(offsets))).unwrap_or_default()
    }

    /// The index of the first row whose key is at least `key`.
    pub fn seek(&self, key: &[u8]) -> usize {
        let mut low = 0;
        let mut high = self.count;
        while low < high {
            let middle = low.midpoint(high);
            if self.row(middle).0 < key {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    /// Looks up a key. Returns `None` if the block has no row for it, and `Some(None)` for a tombstone.
    pub fn find(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let index = self.seek(key);
        let (found, value) = self.row(index);
        (index < self.count && found == key).then_some(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cipher::tests::cipher;

    fn block() -> Vec<u8> {
        let mut rows = Rows::default();
        for n in 0..40u8 {
            let value = [n; 100];
            rows.push(&[n * 2, 7], Some(&value[..]).filter(|_| n % 5 > 0));
        }
        rows.take()
    }

    #[test]
    fn rows_are_found_where_they_stand() {
        let block = Block::decode(block()).unwrap();
        assert_eq!(block.count(), 40);
        assert_eq!(block.find(&[2, 7]), Some(Some(&[1; 100][..])));
        assert_eq!(block.find(&[10, 7]), Some(None), "it was removed");
        assert_eq!((block.find(&[3, 7]), block.find(&[]), block.find(&[255])), (None, None, None));
        assert_eq!((block.seek(&[3]), block.seek(&[2, 7]), block.seek(&[200])), (2, 1, 40));
    }

    #[test]
    fn only_what_was_written_there_is_read() {
        for (compresses, is_encrypted) in
            [(false, false), (true, false), (false, true), (true, true)]
        {
            let cipher = Some(cipher(1)).filter(|_| is_encrypted);
            let unseal = |file, offset, stored| unseal(file, offset, stored, cipher.as_ref());
            let mut stored = Vec::new();
            seal(&mut stored, 3, 4096, &block(), compresses, cipher.as_ref());
            assert_eq!(stored.len() < block().len(), compresses);
            assert_eq!(unseal(3, 4096, stored.clone()).unwrap(), block());
            assert!(unseal(4, 4096, stored.clone()).is_err(), "another file");
            assert!(unseal(3, 8192, stored.clone()).is_err(), "another place");
            for at in 0..stored.len() {
                let mut damaged = stored.clone();
                damaged[at] ^= 1 << (at % 8);
                let why = unseal(3, 4096, damaged);
                assert!(matches!(why, Err(BlockError::Damaged(_))), "{at}");
            }
            stored.truncate(3);
            assert!(unseal(3, 4096, stored).is_err());
        }
    }

    #[test]
    fn without_its_key_a_block_is_not_damaged_and_elsewhere_it_is_not_decrypted() {
        let mut stored = Vec::new();
        seal(&mut stored, 3, 4096, &block(), false, Some(&cipher(1)));
        for other in [None, Some(cipher(2))] {
            let read = unseal(3, 4096, stored.clone(), other.as_ref());
            assert_eq!(read, Err(BlockError::NoKey));
        }
        // Moved, with a checksum that fits.
        let body = stored.len() - 4;
        let crc = checksum(3, 0, &stored[..body]);
        stored[body..].copy_from_slice(&crc.to_be_bytes());
        assert!(matches!(unseal(3, 0, stored, Some(&cipher(1))), Err(BlockError::Damaged(_))));
    }

    #[test]
    fn rows_that_are_not_there_are_no_block() {
        let content = block();
        for at in 0..content.len() {
            let mut other = content.clone();
            other[at] ^= 0x80;
            if let Some(block) = Block::decode(other) {
                assert!((0..=block.count()).all(|row| block.row(row).0.len() < content.len()));
            }
            assert!(Block::decode(content[..at].to_vec()).is_none_or(|block| block.count() < 40));
        }
    }
}
