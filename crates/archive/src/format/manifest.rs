//! A backup that shares the objects of its table's archive: one manifest, and a pin for each partition.
//!
//! Together they hold everything of the backup except its chunks and segments, so a reader needs no object that the
//! archive overwrites or expires.
//!
//! Tested by the samples.

use crate::error::ArchiveError;
use crate::format::base_backup::BaseBackupEnd;
use crate::format::body::{Body, Kind};
use crate::format::meta::{TableMeta, Watermark};
use crate::format::names::ObjectName;
use crate::format::split::Split;
use meridian_base::codec::{Reader, put_bytes, put_varint};
use meridian_base::{BackupId, PartitionId, Position, TableId};

/// The objects of one partition that a backup needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pin {
    /// The position of the base backup or, if the partition continues its parent's history, of the split.
    pub start: Position,
    /// The base backup; `None` if the partition continues its parent's history.
    pub base: Option<BaseBackupEnd>,
    /// The segments in order, each with its size in the store.
    pub segments: Vec<(ObjectName, u64)>,
    /// The position and time up to which these objects cover the partition.
    pub watermark: Watermark,
}

impl Pin {
    pub fn name(&self, backup: BackupId) -> ObjectName {
        let Watermark { partition, position: last, .. } = self.watermark;
        ObjectName::Pin { partition, backup, base: self.start, last }
    }

    /// Encodes the object's plaintext.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Kind::Pin.start();
        self.watermark.put(&mut out);
        put_varint(&mut out, self.start.0);
        put_bytes(&mut out, &self.base.map(|base| base.encode()).unwrap_or_default());
        put_varint(&mut out, self.segments.len() as u64);
        for (name, bytes) in &self.segments {
            let (first, last) = name.range().unwrap_or_default();
            [first.0, last.0, *bytes].into_iter().for_each(|value| put_varint(&mut out, value));
        }
        out
    }

    /// Decodes the plaintext of `object`, or fails with `Damaged`.
    pub fn decode(object: &str, bytes: &[u8]) -> Result<Self, ArchiveError> {
        let mut body = Body::new(object, Reader::new(bytes), Kind::Pin)?;
        let watermark = Watermark::read(&mut body)?;
        let start = Position(body.var()?);
        let base = Some(body.bytes()?).filter(|bytes| !bytes.is_empty());
        let base = base.map(|bytes| BaseBackupEnd::decode(object, &bytes)).transpose()?;
        let partition = watermark.partition;
        let mut segments = Vec::new();
        for _ in 0..body.read(Reader::length_prefix)? {
            let first = Position(body.var()?);
            let last = Position(body.var()?);
            segments.push((ObjectName::Log { partition, first, last }, body.var()?));
        }
        body.end()?;
        Ok(Pin { start, base, segments, watermark })
    }
}

/// Describes a backup that consists of objects of its table's archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    pub table: TableId,
    /// The table at the backup's point in time.
    pub meta: TableMeta,
    /// The splits whose children continue their parents in this backup.
    pub splits: Vec<Split>,
    /// The partition, [`Pin::start`] and last position of each pin, in ascending order.
    pub pins: Vec<(PartitionId, Position, Position)>,
}

impl Manifest {
    /// The name of a partition's pin among the objects of the table.
    pub fn pin(&self, backup: BackupId, partition_id: PartitionId) -> Option<ObjectName> {
        let index =
            self.pins.binary_search_by_key(&partition_id, |(partition, ..)| *partition).ok()?;
        let (partition, base, last) = *self.pins.get(index)?;
        Some(ObjectName::Pin { partition, backup, base, last })
    }

    /// Encodes the object's plaintext.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Kind::Manifest.start();
        put_varint(&mut out, self.table.0);
        put_bytes(&mut out, &self.meta.encode());
        put_varint(&mut out, self.splits.len() as u64);
        self.splits.iter().for_each(|split| put_bytes(&mut out, &split.encode()));
        put_varint(&mut out, self.pins.len() as u64);
        for (partition, base, last) in &self.pins {
            [partition.0, base.0, last.0].into_iter().for_each(|value| put_varint(&mut out, value));
        }
        out
    }

    /// Decodes the plaintext of `object`, or fails with `Damaged`.
    pub fn decode(object: &str, bytes: &[u8]) -> Result<Self, ArchiveError> {
        let mut body = Body::new(object, Reader::new(bytes), Kind::Manifest)?;
        let table = TableId(body.var()?);
        let meta = TableMeta::decode(object, &body.bytes()?)?;
        let mut manifest = Manifest { table, meta, splits: Vec::new(), pins: Vec::new() };
        for _ in 0..body.read(Reader::length_prefix)? {
            manifest.splits.push(Split::decode(object, &body.bytes()?)?);
        }
        for _ in 0..body.read(Reader::length_prefix)? {
            let partition = PartitionId(body.var()?);
            manifest.pins.push((partition, Position(body.var()?), Position(body.var()?)));
        }
        body.end()?;
        Ok(manifest)
    }
}
