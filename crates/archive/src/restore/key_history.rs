//! The history of one key: its last write before a period, and its last write within it.
//!
//! The state at a time is what was written before the next millisecond. An incremental export needs both
//! writes. An item of the base backup is the oldest write that a key can have.
//!
//! # Invariants
//!
//! - Of two histories of a key, the later one overrides exactly the writes that it has.
//! - A decoded block equals the histories that were encoded.
//!
//! Tested by `key_history/tests.rs`, against a replay of random writes.

#[cfg(test)]
mod tests;

use crate::error::ArchiveError;
use crate::format::base_backup::ArchivedItem;
use crate::format::body::{Body, Kind};
use bytes::Bytes;
use meridian_base::Version;
use meridian_base::change::{put_optional_bytes, read_optional_bytes};
use meridian_base::codec::{Reader, put_bytes, put_varint, put_version};

/// Memory that a key needs in addition to its bytes and images: a tree entry and allocator overhead.
const OVERHEAD_BYTES: u64 = 320;

/// What was written to one key within a period.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    pub key: Vec<u8>,
    /// The encoded item at the start of the period; `None` if it did not exist.
    pub old: Option<Bytes>,
    /// The encoded item at the end of the period; `None` if it does not exist.
    pub new: Option<Bytes>,
    /// When it was last written, in ms since the epoch.
    pub written_ms: u64,
}

/// A put, or a delete if it has no image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Write {
    pub(crate) image: Option<Bytes>,
    pub(crate) version: Version,
    /// 0 for an item of a base backup.
    pub(crate) commit_ms: u64,
}

/// The last write of a key before the period, and the last one within it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Writes {
    pub(crate) before: Option<Write>,
    pub(crate) within: Option<Write>,
    pub(crate) rewind: Option<Box<RewindWrites>>,
}

/// Additional information about the writes since the start of the period, which only a rewind needs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RewindWrites {
    /// The last image that was put within the period.
    pub(crate) last_put: Option<Bytes>,
    pub(crate) first_after: Option<Write>,
    pub(crate) last_after: Option<Write>,
    /// The earliest commit time among the writes that came from another region.
    pub(crate) received_ms: Option<u64>,
}

impl RewindWrites {
    pub(crate) fn extend(&mut self, later: RewindWrites) {
        self.last_put = later.last_put.or(self.last_put.take());
        self.first_after = self.first_after.take().or(later.first_after);
        self.last_after = later.last_after.or(self.last_after.take());
        self.received_ms = self.received_ms.or(later.received_ms);
    }

    fn memory_bytes(&self) -> usize {
        let writes = [&self.first_after, &self.last_after].into_iter().flatten();
        let images = writes.filter_map(|write| write.image.as_ref()).chain(&self.last_put);
        size_of::<Self>() + images.map(Bytes::len).sum::<usize>()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_optional_bytes(out, self.last_put.as_deref());
        put_write(out, self.first_after.as_ref());
        put_write(out, self.last_after.as_ref());
        put_varint(out, self.received_ms.unwrap_or(0));
    }

    fn decode(body: &mut Body<'_>) -> Result<Self, ArchiveError> {
        Ok(RewindWrites {
            last_put: body.read(read_optional_bytes)?,
            first_after: read_write(body)?,
            last_after: read_write(body)?,
            received_ms: Some(body.var()?).filter(|ms| *ms > 0),
        })
    }
}

impl Writes {
    /// Overrides these writes with those from a later part of the change log, which are moved out of `later`.
    pub(crate) fn override_with(&mut self, later: &mut Writes) {
        self.before = later.before.take().or(self.before.take());
        self.within = later.within.take().or(self.within.take());
        if let Some(rewind) = later.rewind.take() {
            self.rewind.get_or_insert_default().extend(*rewind);
        }
    }

    /// Estimated memory of these writes with a key of `key_bytes`.
    pub(crate) fn memory_bytes(&self, key_bytes: usize) -> u64 {
        let writes = [&self.before, &self.within].into_iter().flatten();
        let images: usize = writes.filter_map(|write| write.image.as_ref()).map(Bytes::len).sum();
        let rewind = self.rewind.as_deref().map_or(0, RewindWrites::memory_bytes);
        OVERHEAD_BYTES + (key_bytes + images + rewind) as u64
    }
}

/// A key and its writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyHistory {
    pub key: Vec<u8>,
    pub(crate) writes: Writes,
}

impl From<ArchivedItem> for KeyHistory {
    fn from(item: ArchivedItem) -> Self {
        let before = Some(Write { image: Some(item.image), version: item.version, commit_ms: 0 });
        KeyHistory { key: item.key, writes: Writes { before, ..Writes::default() } }
    }
}

impl KeyHistory {
    /// An estimate of the memory that it occupies.
    pub fn memory_bytes(&self) -> u64 {
        self.writes.memory_bytes(self.key.len())
    }

    /// The item at the start of the period, if there was one.
    pub fn into_item(self) -> Option<ArchivedItem> {
        let Write { image, version, .. } = self.writes.before?;
        Some(ArchivedItem { key: self.key, image: image?, version })
    }

    /// Whether the key was written within the period, even if it has no item before or after.
    pub fn is_written(&self) -> bool {
        self.writes.within.is_some()
    }

    /// None if the key was not written within the period, or has no item before and after it.
    pub fn into_difference(self) -> Option<Difference> {
        let Write { image: new, commit_ms: written_ms, .. } = self.writes.within?;
        let old = self.writes.before.and_then(|write| write.image);
        (old.is_some() || new.is_some()).then_some(Difference {
            key: self.key,
            old,
            new,
            written_ms,
        })
    }

    /// Encodes a block of a spill file. Such a file never outlives its process.
    pub fn encode_block(block: &[KeyHistory]) -> Vec<u8> {
        let mut out = Kind::SpillBlock.start();
        put_varint(&mut out, block.len() as u64);
        for KeyHistory { key, writes } in block {
            put_bytes(&mut out, key);
            put_write(&mut out, writes.before.as_ref());
            put_write(&mut out, writes.within.as_ref());
            out.push(u8::from(writes.rewind.is_some()));
            if let Some(rewind) = &writes.rewind {
                rewind.encode(&mut out);
            }
        }
        out
    }

    /// Decodes a block of a spill file, or fails with `Damaged`.
    pub fn decode_block(object: &str, bytes: &[u8]) -> Result<Vec<KeyHistory>, ArchiveError> {
        let mut body = Body::new(object, Reader::new(bytes), Kind::SpillBlock)?;
        let mut block = Vec::new();
        for _ in 0..body.read(Reader::length_prefix)? {
            let key = body.bytes()?;
            let before = read_write(&mut body)?;
            let within = read_write(&mut body)?;
            let rewind = match body.read(Reader::u8)? {
                0 => None,
                _ => Some(Box::new(RewindWrites::decode(&mut body)?)),
            };
            block.push(KeyHistory { key, writes: Writes { before, within, rewind } });
        }
        body.end()?;
        Ok(block)
    }
}

fn put_write(out: &mut Vec<u8>, write: Option<&Write>) {
    out.push(u8::from(write.is_some()));
    if let Some(write) = write {
        put_optional_bytes(out, write.image.as_deref());
        put_version(out, write.version);
        put_varint(out, write.commit_ms);
    }
}

fn read_write(body: &mut Body<'_>) -> Result<Option<Write>, ArchiveError> {
    if body.read(Reader::u8)? == 0 {
        return Ok(None);
    }
    let image = body.read(read_optional_bytes)?;
    let version = body.read(Reader::version)?;
    Ok(Some(Write { image, version, commit_ms: body.var()? }))
}
