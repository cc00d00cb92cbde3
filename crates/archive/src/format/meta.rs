//! Archive metadata: how far a partition is archived, and the description of its table.
//!
//! Tested by `meta/tests.rs` and the samples.

#[cfg(test)]
mod tests;

use crate::error::ArchiveError;
use crate::format::body::{Body, Kind};
use meridian_base::change::{put_optional_bytes, read_optional_bytes};
use meridian_base::codec::{Reader, put_bytes, put_varint};
use meridian_base::{PartitionId, Position, TableId};
use meridian_model::KeyRange;
use std::collections::BTreeMap;

/// The format of the meta object of a table with a split partition. Other tables use format 1.
const SPLIT_FORMAT: u8 = 2;

/// How far a partition is archived. Every change committed at or before `commit_ms` is at or before `position`, and
/// every change up to `position` is in a base backup or in a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Watermark {
    pub partition: PartitionId,
    /// The last position that is known to be archived.
    pub position: Position,
    /// The latest time that can be restored, in ms since the epoch.
    pub commit_ms: u64,
}

impl Watermark {
    /// Encodes the object's plaintext.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Kind::Watermark.start();
        self.put(&mut out);
        out
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.partition.0);
        put_varint(out, self.position.0);
        put_varint(out, self.commit_ms);
    }

    /// Decodes the plaintext of `object`, or fails with `Damaged`.
    pub fn decode(object: &str, bytes: &[u8]) -> Result<Self, ArchiveError> {
        let mut body = Body::new(object, Reader::new(bytes), Kind::Watermark)?;
        let watermark = Watermark::read(&mut body)?;
        body.end()?;
        Ok(watermark)
    }

    pub(super) fn read(body: &mut Body<'_>) -> Result<Self, ArchiveError> {
        Ok(Watermark {
            partition: PartitionId(body.var()?),
            position: Position(body.var()?),
            commit_ms: body.var()?,
        })
    }
}

/// The watermarks that one node advances for sleeping partitions, each with its table.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SleepingWatermarks(pub BTreeMap<PartitionId, (TableId, Watermark)>);

impl SleepingWatermarks {
    /// Encodes the object's plaintext.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Kind::Sleeping.start();
        put_varint(&mut out, self.0.len() as u64);
        for (table, watermark) in self.0.values() {
            put_varint(&mut out, table.0);
            watermark.put(&mut out);
        }
        out
    }

    /// Decodes the plaintext of `object`, or fails with `Damaged`.
    pub fn decode(object: &str, bytes: &[u8]) -> Result<Self, ArchiveError> {
        let mut body = Body::new(object, Reader::new(bytes), Kind::Sleeping)?;
        let mut all = BTreeMap::new();
        for _ in 0..body.read(Reader::length_prefix)? {
            let table = TableId(body.var()?);
            let watermark = Watermark::read(&mut body)?;
            all.insert(watermark.partition, (table, watermark));
        }
        body.end()?;
        Ok(SleepingWatermarks(all))
    }
}

/// A partition of a table and its range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchivedPartition {
    pub partition: PartitionId,
    /// The first encoded key of the range.
    pub start: Vec<u8>,
    /// The exclusive end of the range; `None` is the end of the table.
    pub end: Option<Vec<u8>>,
}

impl ArchivedPartition {
    pub fn range(&self) -> KeyRange {
        KeyRange { start: self.start.clone(), end: self.end.clone() }
    }
}

/// The description of a table from a point in time onward.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableMeta {
    /// The time from which the description applies, in ms since the epoch.
    pub at_ms: u64,
    pub name: String,
    /// The encoded definition of the table, which this crate does not interpret.
    pub definition: Vec<u8>,
    pub partitions: Vec<ArchivedPartition>,
    /// The encoded settings that are specific to this region's replica of the table; empty if they were not archived.
    pub local_settings: Vec<u8>,
    /// When the table was created, if any of its partitions comes from a split. A replica that is deleted and added
    /// again has the same prefix, and this time distinguishes the two lineages.
    pub lineage_ms: Option<u64>,
}

impl TableMeta {
    /// Encodes the object's plaintext.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Kind::Meta.start();
        if let Some(lineage_ms) = self.lineage_ms {
            out = Kind::Meta.start_with_format(SPLIT_FORMAT);
            put_varint(&mut out, lineage_ms);
        }
        put_varint(&mut out, self.at_ms);
        put_bytes(&mut out, self.name.as_bytes());
        put_bytes(&mut out, &self.definition);
        put_varint(&mut out, self.partitions.len() as u64);
        for partition in &self.partitions {
            put_varint(&mut out, partition.partition.0);
            put_bytes(&mut out, &partition.start);
            put_optional_bytes(&mut out, partition.end.as_deref());
        }
        if !self.local_settings.is_empty() {
            put_bytes(&mut out, &self.local_settings);
        }
        out
    }

    /// Decodes the plaintext of `object`, or fails with `Damaged`.
    pub fn decode(object: &str, bytes: &[u8]) -> Result<Self, ArchiveError> {
        let (mut body, format) =
            Body::new_up_to_format(object, Reader::new(bytes), Kind::Meta, SPLIT_FORMAT)?;
        let mut meta = TableMeta {
            lineage_ms: (format == SPLIT_FORMAT).then(|| body.var()).transpose()?,
            at_ms: body.var()?,
            name: body.read(|reader| Ok(reader.str()?.to_owned()))?,
            definition: body.bytes()?,
            partitions: Vec::new(),
            local_settings: Vec::new(),
        };
        for _ in 0..body.read(Reader::length_prefix)? {
            meta.partitions.push(ArchivedPartition {
                partition: PartitionId(body.var()?),
                start: body.bytes()?,
                end: body.read(read_optional_bytes)?.map(Vec::from),
            });
        }
        if body.end().is_err() {
            meta.local_settings = body.bytes()?;
        }
        body.end()?;
        Ok(meta)
    }
}
