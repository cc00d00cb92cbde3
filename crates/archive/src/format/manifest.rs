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
use meridian_base::codec::{Reader, put_bytes, put_var};
use meridian_base::{BackupId, PartitionId, Position, TableId};

/// The objects of one partition that a backup needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pin {
    /// The position of the base backup, or of the partition's birth if it continues its parent.
    pub start: Position,
    /// None if it continues its parent.
    pub base: Option<BaseBackupEnd>,
    /// In order, each with its size in the store.
    pub segments: Vec<(ObjectName, u64)>,
    /// The end of these objects.
    pub watermark: Watermark,
}

impl Pin {
    pub fn name(&self, backup: BackupId) -> ObjectName {
        let Watermark { partition, position: last, .. } = self.watermark;
        ObjectName::Pin { partition, backup, base: self.start, last }
    }

    /// The plain content of the object.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Kind::Pin.start();
        self.watermark.put(&mut out);
        put_var(&mut out, self.start.0);
        put_bytes(&mut out, &self.base.map(|base| base.encode()).unwrap_or_default());
        put_var(&mut out, self.segments.len() as u64);
        for (name, bytes) in &self.segments {
            let (first, last) = name.range().unwrap_or_default();
            [first.0, last.0, *bytes].into_iter().for_each(|value| put_var(&mut out, value));
        }
        out
    }

    /// Reads the plain content of `object`. Error: `Damaged`.
    pub fn decode(object: &str, bytes: &[u8]) -> Result<Self, ArchiveError> {
        let mut body = Body::new(object, Reader::new(bytes), Kind::Pin)?;
        let (watermark, start) = (Watermark::read(&mut body)?, Position(body.var()?));
        let base = Some(body.bytes()?).filter(|bytes| !bytes.is_empty());
        let base = base.map(|bytes| BaseBackupEnd::decode(object, &bytes)).transpose()?;
        let (partition, mut segments) = (watermark.partition, Vec::new());
        for _ in 0..body.read(Reader::len)? {
            let (first, last) = (Position(body.var()?), Position(body.var()?));
            segments.push((ObjectName::Log { partition, first, last }, body.var()?));
        }
        body.end()?;
        Ok(Pin { start, base, segments, watermark })
    }
}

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
    pub fn pin(&self, backup: BackupId, of: PartitionId) -> Option<ObjectName> {
        let at = self.pins.binary_search_by_key(&of, |(partition, ..)| *partition).ok()?;
        let (partition, base, last) = *self.pins.get(at)?;
        Some(ObjectName::Pin { partition, backup, base, last })
    }

    /// The plain content of the object.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Kind::Manifest.start();
        put_var(&mut out, self.table.0);
        put_bytes(&mut out, &self.meta.encode());
        put_var(&mut out, self.splits.len() as u64);
        self.splits.iter().for_each(|split| put_bytes(&mut out, &split.encode()));
        put_var(&mut out, self.pins.len() as u64);
        for (partition, base, last) in &self.pins {
            [partition.0, base.0, last.0].into_iter().for_each(|value| put_var(&mut out, value));
        }
        out
    }

    /// Reads the plain content of `object`. Error: `Damaged`.
    pub fn decode(object: &str, bytes: &[u8]) -> Result<Self, ArchiveError> {
        let mut body = Body::new(object, Reader::new(bytes), Kind::Manifest)?;
        let (table, meta) = (TableId(body.var()?), TableMeta::decode(object, &body.bytes()?)?);
        let mut manifest = Manifest { table, meta, splits: Vec::new(), pins: Vec::new() };
        for _ in 0..body.read(Reader::len)? {
            manifest.splits.push(Split::decode(object, &body.bytes()?)?);
        }
        for _ in 0..body.read(Reader::len)? {
            let partition = PartitionId(body.var()?);
            manifest.pins.push((partition, Position(body.var()?), Position(body.var()?)));
        }
        body.end()?;
        Ok(manifest)
    }
}
