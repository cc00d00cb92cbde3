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

use crate::cipher::{Cipher, Undecrypted, number_of};
use meridian_base::codec::{Reader, put_var};
use meridian_base::packed;

/// Content as it is.
const PLAIN: u8 = 0;
/// Content made shorter by `packed`.
const PACKED: u8 = 1;
/// One of these, with its kind, encrypted.
const ENCRYPTED: u8 = 2;

/// Longest content, bytes: far above the longest item.
const CONTENT_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Rows from which on a block is made shorter: values that are longer are often packed already.
const PACKED_ROWS_MIN: usize = 8;

/// Where a block stands in its file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place {
    /// Its first byte.
    pub offset: u64,
    /// Its bytes.
    pub len: u32,
}

/// A checksum that holds for these bytes at that place of that file alone.
pub fn checksum(file: u64, offset: u64, stored: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&file.to_be_bytes());
    hasher.update(&offset.to_be_bytes());
    hasher.update(stored);
    hasher.finalize()
}

/// Why what stands at a place of a file cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unread {
    Damaged(&'static str),
    /// It is encrypted, and the key is not there.
    NoKey,
}

impl From<&'static str> for Unread {
    fn from(why: &'static str) -> Unread {
        Unread::Damaged(why)
    }
}

impl From<Undecrypted> for Unread {
    fn from(why: Undecrypted) -> Unread {
        match why {
            Undecrypted::UnknownKey => Unread::NoKey,
            Undecrypted::Changed => Unread::Damaged("the encrypted data was modified or moved"),
        }
    }
}

/// The associated data that binds a ciphertext to its file. `kind` distinguishes table files from
/// manifests.
pub fn bound(kind: &[u8; 4], file: u64, offset: u64) -> Vec<u8> {
    [&kind[..], &file.to_be_bytes(), &offset.to_be_bytes()].concat()
}

/// What blocks are bound to.
const TABLE: &[u8; 4] = b"tabl";

/// Appends content as it stands at a place of a file.
pub fn seal(
    out: &mut Vec<u8>,
    (file, offset): (u64, u64),
    content: &[u8],
    is_packed: bool,
    cipher: Option<&Cipher>,
) {
    let at = out.len();
    match Some(content).filter(|_| is_packed).and_then(packed::pack_if_shorter) {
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
        cipher.encrypt(out, at, &bound(TABLE, file, offset));
        out.push(ENCRYPTED);
    }
    let sum = checksum(file, offset, &out[at..]);
    out.extend_from_slice(&sum.to_be_bytes());
}

/// The number of the data key of what stands at a place of a file; none where it is damaged or not encrypted.
pub fn data_key((file, offset): (u64, u64), stored: &[u8]) -> Option<u32> {
    let (body, sum) = stored.split_last_chunk::<4>()?;
    let is_whole = checksum(file, offset, body) == u32::from_be_bytes(*sum);
    number_of(body.strip_suffix(&[ENCRYPTED]).filter(|_| is_whole)?)
}

/// The content of what stands at a place of a file.
pub fn unseal(
    (file, offset): (u64, u64),
    mut stored: Vec<u8>,
    cipher: Option<&Cipher>,
) -> Result<Vec<u8>, Unread> {
    let (body, sum) = stored.split_last_chunk::<4>().ok_or("a block is truncated")?;
    if checksum(file, offset, body) != u32::from_be_bytes(*sum) {
        return Err("a block's checksum does not match".into());
    }
    stored.truncate(body.len());
    let mut kind = stored.pop();
    if kind == Some(ENCRYPTED) {
        let cipher = cipher.ok_or(Unread::NoKey)?;
        cipher.decrypt(&mut stored, &bound(TABLE, file, offset))?;
        kind = stored.pop();
    }
    match kind {
        Some(PLAIN) => Ok(stored),
        Some(PACKED) => Ok(packed::unpack(&stored, CONTENT_BYTES_MAX)?),
        Some(_) | None => Err("a block has a format that this release does not support".into()),
    }
}

/// Rows that are put together to a block: each `key length (2) | value | key | value's bytes`, where value is a
/// `var`, 0 for a removed key and else the length and 1; then where each row begins (4), and their number (4).
#[derive(Debug, Default)]
pub struct Rows {
    bytes: Vec<u8>,
    starts: Vec<u32>,
}

impl Rows {
    /// Adds a row behind all others.
    pub fn push(&mut self, key: &[u8], value: Option<&[u8]>) {
        let start = u32::try_from(self.bytes.len()).expect("a block is closed long before 4 GiB");
        self.starts.push(start);
        let len = u16::try_from(key.len()).expect("longer keys are refused");
        self.bytes.extend_from_slice(&len.to_be_bytes());
        put_var(&mut self.bytes, value.map_or(0, |value| value.len() as u64 + 1));
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value.unwrap_or_default());
    }

    /// Its bytes so far.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// True when it has no row.
    pub fn is_empty(&self) -> bool {
        self.starts.is_empty()
    }

    /// Whether it may be worth packing.
    pub fn has_short_rows(&self) -> bool {
        self.starts.len() >= PACKED_ROWS_MIN
    }

    /// Ends the block; what is pushed next begins another.
    pub fn take(&mut self) -> Vec<u8> {
        let mut content = std::mem::take(&mut self.bytes);
        for start in &self.starts {
            content.extend_from_slice(&start.to_be_bytes());
        }
        let count = u32::try_from(self.starts.len()).expect("a row has two bytes and more");
        content.extend_from_slice(&count.to_be_bytes());
        self.starts.clear();
        content
    }
}

/// A row: its key, and its value unless it was removed.
pub type Row<'a> = (&'a [u8], Option<&'a [u8]>);

/// Where a row stands in a block: its key, its value behind that, and its end.
#[derive(Debug, Clone, Copy, Default)]
pub struct RowAt {
    key: usize,
    value: usize,
    end: usize,
    is_removed: bool,
}

/// A block that was read.
#[derive(Debug, Default)]
pub struct Block {
    content: Vec<u8>,
    /// Bytes of rows; behind them stand their starts.
    rows: usize,
    count: usize,
}

impl Block {
    /// Reads a content, and checks that every row is there.
    pub fn decode(content: Vec<u8>) -> Option<Block> {
        let (rest, count) = content.split_last_chunk::<4>()?;
        let count = usize::try_from(u32::from_be_bytes(*count)).ok()?;
        let rows = rest.len().checked_sub(count.checked_mul(4)?)?;
        let block = Block { rows, count, content };
        (0..count).all(|at| block.locate(at).is_some()).then_some(block)
    }

    /// How many rows it has.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Its size in memory, bytes.
    pub fn bytes(&self) -> usize {
        self.content.len()
    }

    /// Where a row stands; none behind the last.
    pub fn locate(&self, at: usize) -> Option<RowAt> {
        if at >= self.count {
            return None;
        }
        let start = self.content.get(self.rows + 4 * at..)?.first_chunk::<4>()?;
        let start = usize::try_from(u32::from_be_bytes(*start)).ok()?;
        let (key_len, rest) = self.content.get(start..self.rows)?.split_first_chunk::<2>()?;
        let mut reader = Reader::new(rest);
        let value_len = reader.var().ok()?;
        let key = self.rows - reader.rest().len();
        let value = key + usize::from(u16::from_be_bytes(*key_len));
        let len = usize::try_from(value_len.saturating_sub(1)).ok()?;
        let end = value.checked_add(len).filter(|end| *end <= self.rows)?;
        Some(RowAt { key, value, end, is_removed: value_len == 0 })
    }

    /// The key of a row that was located here.
    pub fn key_at(&self, at: RowAt) -> &[u8] {
        self.content.get(at.key..at.value).unwrap_or_default()
    }

    /// Its value, unless the key was removed.
    pub fn value_at(&self, at: RowAt) -> Option<&[u8]> {
        self.content.get(at.value..at.end).filter(|_| !at.is_removed)
    }

    /// One of its rows; an empty one behind the last.
    pub fn row(&self, at: usize) -> Row<'_> {
        let at = self.locate(at);
        at.map(|at| (self.key_at(at), self.value_at(at))).unwrap_or_default()
    }

    /// The first row whose key is not below another.
    pub fn seek(&self, key: &[u8]) -> usize {
        let (mut low, mut high) = (0, self.count);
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

    /// What it says of a key: nothing, that it was removed, or its value.
    pub fn find(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let at = self.seek(key);
        let (found, value) = self.row(at);
        (at < self.count && found == key).then_some(value)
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
        for (is_packed, is_encrypted) in
            [(false, false), (true, false), (false, true), (true, true)]
        {
            let cipher = Some(cipher(1)).filter(|_| is_encrypted);
            let unseal = |place, stored| unseal(place, stored, cipher.as_ref());
            let mut stored = Vec::new();
            seal(&mut stored, (3, 4096), &block(), is_packed, cipher.as_ref());
            assert_eq!(stored.len() < block().len(), is_packed);
            assert_eq!(unseal((3, 4096), stored.clone()).unwrap(), block());
            assert!(unseal((4, 4096), stored.clone()).is_err(), "another file");
            assert!(unseal((3, 8192), stored.clone()).is_err(), "another place");
            for at in 0..stored.len() {
                let mut damaged = stored.clone();
                damaged[at] ^= 1 << (at % 8);
                let why = unseal((3, 4096), damaged);
                assert!(matches!(why, Err(Unread::Damaged(_))), "{at}");
            }
            stored.truncate(3);
            assert!(unseal((3, 4096), stored).is_err());
        }
    }

    #[test]
    fn without_its_key_a_block_is_not_damaged_and_elsewhere_it_is_not_decrypted() {
        let mut stored = Vec::new();
        seal(&mut stored, (3, 4096), &block(), false, Some(&cipher(1)));
        for other in [None, Some(cipher(2))] {
            let read = unseal((3, 4096), stored.clone(), other.as_ref());
            assert_eq!(read, Err(Unread::NoKey));
        }
        // Moved, with a checksum that fits.
        let body = stored.len() - 4;
        let sum = checksum(3, 0, &stored[..body]);
        stored[body..].copy_from_slice(&sum.to_be_bytes());
        assert!(matches!(unseal((3, 0), stored, Some(&cipher(1))), Err(Unread::Damaged(_))));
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
