//! Archive metadata: how far a partition is archived, and the description of its table.
//!
//! Tested by `meta/tests.rs` and the samples.

#[cfg(test)]
mod tests;

use crate::error::ArchiveError;
use crate::format::body::{Body, Kind};
use meridian_base::change::{put_image, read_image};
use meridian_base::codec::{Reader, put_bytes, put_var};
use meridian_base::{PartitionId, Position, TableId};
use meridian_model::KeyRange;
use std::collections::BTreeMap;

/// The format of the meta object of a table that has split. Releases that know no splits refuse it.
const SPLIT_FORMAT: u8 = 2;

/// How far a partition is archived. Everything committed at or before `commit_ms` stands at or
/// before `position`, and every change up to `position` is in a base or in a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Watermark {
    pub partition: PartitionId,
    /// The last position that is archived for sure.
    pub position: Position,
    /// The latest time that can be restored, ms since the epoch.
    pub commit_ms: u64,
}

impl Watermark {
    /// The plain content of the object.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Kind::Watermark.start();
        self.put(&mut out);
        out
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        put_var(out, self.partition.0);
        put_var(out, self.position.0);
        put_var(out, self.commit_ms);
    }

    /// Reads the plain content of `object`. Error: `Damaged`.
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

/// The watermarks that one node moves for partitions that sleep, each with its table.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SleepingWatermarks(pub BTreeMap<PartitionId, (TableId, Watermark)>);

impl SleepingWatermarks {
    /// The plain content of the object.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Kind::Sleeping.start();
        put_var(&mut out, self.0.len() as u64);
        for (table, watermark) in self.0.values() {
            put_var(&mut out, table.0);
            watermark.put(&mut out);
        }
        out
    }

    /// Reads the plain content of `object`. Error: `Damaged`.
    pub fn decode(object: &str, bytes: &[u8]) -> Result<Self, ArchiveError> {
        let mut body = Body::new(object, Reader::new(bytes), Kind::Sleeping)?;
        let mut all = BTreeMap::new();
        for _ in 0..body.read(Reader::len)? {
            let (table, watermark) = (TableId(body.var()?), Watermark::read(&mut body)?);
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
    /// First encoded key of its range.
    pub start: Vec<u8>,
    /// First encoded key after it; `None` is the end of the table.
    pub end: Option<Vec<u8>>,
}

impl ArchivedPartition {
    pub fn range(&self) -> KeyRange {
        KeyRange { start: self.start.clone(), end: self.end.clone() }
    }
}

/// What a table was from some time on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableMeta {
    /// From when on it holds, ms since the epoch.
    pub at_ms: u64,
    pub name: String,
    /// The table's definition, opaque here.
    pub definition: Vec<u8>,
    pub partitions: Vec<ArchivedPartition>,
    /// The settings that the region's copy alone has, opaque here; empty where they were not kept.
    pub own: Vec<u8>,
    /// When the table was created, if any of its partitions comes from a split. A replica that is deleted and
    /// added again has the same prefix, and this tells the two lineages apart.
    pub lineage_ms: Option<u64>,
}

impl TableMeta {
    /// The plain content of the object.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Kind::Meta.start();
        if let Some(lineage_ms) = self.lineage_ms {
            out = Kind::Meta.start_in(SPLIT_FORMAT);
            put_var(&mut out, lineage_ms);
        }
        put_var(&mut out, self.at_ms);
        put_bytes(&mut out, self.name.as_bytes());
        put_bytes(&mut out, &self.definition);
        put_var(&mut out, self.partitions.len() as u64);
        for partition in &self.partitions {
            put_var(&mut out, partition.partition.0);
            put_bytes(&mut out, &partition.start);
            put_image(&mut out, partition.end.as_deref());
        }
        if !self.own.is_empty() {
            put_bytes(&mut out, &self.own);
        }
        out
    }

    /// Reads the plain content of `object`. Error: `Damaged`.
    pub fn decode(object: &str, bytes: &[u8]) -> Result<Self, ArchiveError> {
        let (mut body, format) = Body::up_to(object, Reader::new(bytes), Kind::Meta, SPLIT_FORMAT)?;
        let mut meta = TableMeta {
            lineage_ms: (format == SPLIT_FORMAT).then(|| body.var()).transpose()?,
            at_ms: body.var()?,
            name: body.read(|reader| Ok(reader.str()?.to_owned()))?,
            definition: body.bytes()?,
            partitions: Vec::new(),
            own: Vec::new(),
        };
        for _ in 0..body.read(Reader::len)? {
            meta.partitions.push(ArchivedPartition {
                partition: PartitionId(body.var()?),
                start: body.bytes()?,
                end: body.read(read_image)?.map(Vec::from),
            });
        }
        if body.end().is_err() {
            meta.own = body.bytes()?;
        }
        body.end()?;
        Ok(meta)
    }
}
