//! Base backups: all items of a partition at one position of its change log, stored in chunks.
//!
//! # Invariants
//!
//! - Keys are strictly ascending within a decoded chunk and from one chunk to the next.
//! - A base backup without its end object is incomplete and is ignored.
//! - Every change up to the base's position was committed at or before its `commit_ms`. The base
//!   can therefore be used to restore that time or any later one.
//!
//! Tested by `base_backup/tests.rs` and the samples.

#[cfg(test)]
mod tests;

use crate::error::ArchiveError;
use crate::format::body::{Body, Kind};
use bytes::Bytes;
use meridian_base::codec::{Reader, put_bytes, put_varint, put_version};
use meridian_base::{PartitionId, Position, Version};

/// One item of a base backup or of a restored state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchivedItem {
    pub key: Vec<u8>,
    pub image: Bytes,
    /// The version of its last write.
    pub version: Version,
}

impl ArchivedItem {
    /// The size of the key and the image, as [`BaseBackupEnd::bytes`] counts it.
    pub fn bytes(&self) -> u64 {
        (self.key.len() + self.image.len()) as u64
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, &self.key);
        put_bytes(out, &self.image);
        put_version(out, self.version);
    }

    fn decode(body: &mut Body<'_>) -> Result<Self, ArchiveError> {
        Ok(ArchivedItem {
            key: body.bytes()?,
            image: body.read(Reader::shared_bytes)?,
            version: body.read(Reader::version)?,
        })
    }
}

/// One object of a base backup, which holds a range of its items.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BaseBackupChunk {
    pub partition: PartitionId,
    /// The position of the snapshot that was read. The base backup includes every change up to it.
    pub position: Position,
    /// The chunk's number in the base backup, from 0.
    pub number: u32,
    /// The items, by ascending key.
    pub items: Vec<ArchivedItem>,
}

impl BaseBackupChunk {
    /// Encodes the object's plaintext.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Kind::Chunk.start();
        put_varint(&mut out, self.partition.0);
        put_varint(&mut out, self.position.0);
        put_varint(&mut out, u64::from(self.number));
        put_varint(&mut out, self.items.len() as u64);
        self.items.iter().for_each(|item| item.encode(&mut out));
        out
    }

    /// Decodes the plaintext of `object`. Fails with `Damaged`, also if an item's key is not greater than the preceding
    /// key.
    pub fn decode(object: &str, bytes: impl Into<Bytes>) -> Result<Self, ArchiveError> {
        let bytes = bytes.into();
        let mut body = Body::new(object, Reader::sharing(&bytes), Kind::Chunk)?;
        let mut chunk = BaseBackupChunk {
            partition: PartitionId(body.var()?),
            position: Position(body.var()?),
            number: body.var32()?,
            items: Vec::new(),
        };
        for index in 0..body.read(Reader::length_prefix)? {
            let offset = body.offset();
            let item = ArchivedItem::decode(&mut body)?;
            if chunk.items.last().is_some_and(|before| before.key >= item.key) {
                let what = format!("the key of item {index} is not greater than the preceding key");
                return Err(body.damaged_error(offset, what));
            }
            chunk.items.push(item);
        }
        body.end()?;
        Ok(chunk)
    }
}

/// The object that completes a base backup. It is written after all chunks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BaseBackupEnd {
    pub partition: PartitionId,
    /// The position of the snapshot. The base backup includes every change up to it, and none after it.
    pub position: Position,
    /// Every change up to `position` was committed at or before this time, in ms since the epoch.
    pub commit_ms: u64,
    /// Every change after `position` was committed after this time, in ms since the epoch.
    pub closed_ms: u64,
    /// The number of chunks.
    pub chunks: u32,
    /// The number of items in all chunks.
    pub items: u64,
    /// The total size of the items' keys and images.
    pub bytes: u64,
}

impl BaseBackupEnd {
    /// Represents the items that a partition inherited from its parent, at the position and time of the split. This
    /// value is never stored.
    pub fn inherited(partition: PartitionId, position: Position, commit_ms: u64) -> Self {
        let closed_ms = commit_ms;
        BaseBackupEnd { partition, position, commit_ms, closed_ms, chunks: 0, items: 0, bytes: 0 }
    }

    /// Encodes the object's plaintext.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Kind::End.start();
        let partition = self.partition.0;
        let position = self.position.0;
        let chunks = u64::from(self.chunks);
        let times = [self.commit_ms, self.closed_ms];
        let counts = [chunks, self.items, self.bytes];
        for value in [partition, position].into_iter().chain(times).chain(counts) {
            put_varint(&mut out, value);
        }
        out
    }

    /// Decodes the plaintext of `object`, or fails with `Damaged`.
    pub fn decode(object: &str, bytes: &[u8]) -> Result<Self, ArchiveError> {
        let mut body = Body::new(object, Reader::new(bytes), Kind::End)?;
        let end = BaseBackupEnd {
            partition: PartitionId(body.var()?),
            position: Position(body.var()?),
            commit_ms: body.var()?,
            closed_ms: body.var()?,
            chunks: body.var32()?,
            items: body.var()?,
            bytes: body.var()?,
        };
        body.end()?;
        Ok(end)
    }
}
