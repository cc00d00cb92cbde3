//! The record of a split: how the history of a sealed partition continues in its two children.
//!
//! Tested by the samples and `lineage/tests.rs`.

use crate::error::ArchiveError;
use crate::format::base_backup::BaseBackupEnd;
use crate::format::body::{Body, Kind};
use crate::format::meta::Watermark;
use crate::format::names::ObjectName;
use meridian_base::change::{put_optional_bytes, read_optional_bytes};
use meridian_base::codec::{Reader, put_bytes, put_varint};
use meridian_base::{PartitionId, Position};
use meridian_model::KeyRange;

/// A split. Every writer stores the same content, and it never changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Split {
    pub parent: PartitionId,
    /// The parent's range.
    pub range: KeyRange,
    /// The first key of the second child.
    pub key: Vec<u8>,
    pub children: [PartitionId; 2],
    /// The end of the parent's change log. The next position marks the children's creation, and has no change.
    pub position: Position,
    /// The parent committed nothing after this time, and the children nothing up to it.
    pub commit_ms: u64,
}

impl Split {
    pub fn name(&self) -> ObjectName {
        ObjectName::Split { parent: self.parent, children: self.children }
    }

    /// The children with their ranges, in key order.
    pub fn child_ranges(&self) -> [(PartitionId, KeyRange); 2] {
        let [left, right] = self.children;
        let KeyRange { start, end } = self.range.clone();
        [
            (left, KeyRange { start, end: Some(self.key.clone()) }),
            (right, KeyRange { start: self.key.clone(), end }),
        ]
    }

    /// The parent's watermark once all its changes are archived.
    pub fn last_watermark(&self) -> Watermark {
        Watermark { partition: self.parent, position: self.position, commit_ms: self.commit_ms }
    }

    /// The virtual base backup that stands for the items that `child` received in this split.
    pub fn inherited_base(&self, child: PartitionId) -> BaseBackupEnd {
        BaseBackupEnd::inherited(child, self.position.next(), self.commit_ms)
    }

    /// Encodes the object's plaintext.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Kind::Split.start();
        let [left, right] = self.children;
        for value in [self.parent.0, left.0, right.0, self.position.0, self.commit_ms] {
            put_varint(&mut out, value);
        }
        put_bytes(&mut out, &self.range.start);
        put_optional_bytes(&mut out, self.range.end.as_deref());
        put_bytes(&mut out, &self.key);
        out
    }

    /// Decodes the plaintext of `object`, or fails with `Damaged`.
    pub fn decode(object: &str, bytes: &[u8]) -> Result<Self, ArchiveError> {
        let mut body = Body::new(object, Reader::new(bytes), Kind::Split)?;
        let split = Split {
            parent: PartitionId(body.var()?),
            children: [PartitionId(body.var()?), PartitionId(body.var()?)],
            position: Position(body.var()?),
            commit_ms: body.var()?,
            range: KeyRange {
                start: body.bytes()?,
                end: body.read(read_optional_bytes)?.map(Vec::from),
            },
            key: body.bytes()?,
        };
        body.end()?;
        Ok(split)
    }
}
