//! Bundles: the newest changes and the watermarks of all partitions of one node, in one object.
//!
//! # Invariants
//!
//! - Each segment is sealed separately, with the data key of its table and under the name that it would have as an
//!   object. The region's key opens only the index, which holds no item.
//!
//! Tested below and by the samples.

use crate::error::ArchiveError;
use crate::format::body::{Body, Kind, damaged_error};
use crate::format::meta::{SleepingWatermarks, Watermark};
use crate::format::names::ObjectName;
use meridian_base::codec::{Reader, put_bytes, put_varint};
use meridian_base::{Position, TableId};
use std::ops::Range;

/// The magic and the format. The length of the sealed index follows.
const PREAMBLE: [u8; 5] = *b"MRDB\x01";
const HEADER_BYTES: u64 = 9;

/// A segment within a bundle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BundledSegment {
    pub table: TableId,
    pub first: Position,
    /// The watermark that applies once this segment and all earlier ones are stored. Its position is the segment's
    /// last.
    pub watermark: Watermark,
    /// The length of the sealed segment.
    pub bytes: u64,
}

impl BundledSegment {
    pub fn name(&self) -> ObjectName {
        let Watermark { partition, position: last, .. } = self.watermark;
        ObjectName::Log { partition, first: self.first, last }
    }
}

/// The table of contents of a bundle.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BundleIndex {
    /// All watermarks of the node, so that a reader needs only the node's newest bundle.
    pub watermarks: SleepingWatermarks,
    /// The segments, in the order in which they are stored after the index.
    pub segments: Vec<BundledSegment>,
}

impl BundleIndex {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Kind::BundleIndex.start();
        put_bytes(&mut out, &self.watermarks.encode());
        put_varint(&mut out, self.segments.len() as u64);
        for segment in &self.segments {
            put_varint(&mut out, segment.table.0);
            put_varint(&mut out, segment.first.0);
            segment.watermark.put(&mut out);
            put_varint(&mut out, segment.bytes);
        }
        out
    }

    /// Decodes the plaintext of the index of `object`, or fails with `Damaged`.
    pub fn decode(object: &str, bytes: &[u8]) -> Result<Self, ArchiveError> {
        let mut body = Body::new(object, Reader::new(bytes), Kind::BundleIndex)?;
        let watermarks = SleepingWatermarks::decode(object, &body.bytes()?)?;
        let mut segments = Vec::new();
        for _ in 0..body.read(Reader::length_prefix)? {
            segments.push(BundledSegment {
                table: TableId(body.var()?),
                first: Position(body.var()?),
                watermark: Watermark::read(&mut body)?,
                bytes: body.var()?,
            });
        }
        body.end()?;
        Ok(BundleIndex { watermarks, segments })
    }
}

/// The beginning of a bundle. The sealed segments are appended to it.
pub fn bundle_head(sealed_index: &[u8]) -> Vec<u8> {
    let length = u32::try_from(sealed_index.len()).expect("a sealed object is below 4 GiB");
    [&PREAMBLE[..], &length.to_be_bytes(), sealed_index].concat()
}

/// Returns the byte range of the sealed index, given the first bytes of a bundle, or fails with `Damaged`.
pub fn bundle_index_range(object: &str, start: &[u8]) -> Result<Range<u64>, ArchiveError> {
    let length = start.strip_prefix(&PREAMBLE).and_then(<[u8]>::first_chunk::<4>);
    let length = length
        .ok_or_else(|| damaged_error(object, 0, "it does not have the header of a bundle"))?;
    Ok(HEADER_BYTES..HEADER_BYTES + u64::from(u32::from_be_bytes(*length)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_header_locates_the_index_and_other_bytes_are_rejected() {
        let head = bundle_head(b"index");
        assert_eq!(head, b"MRDB\x01\0\0\0\x05index");
        assert_eq!(bundle_index_range("b", &head), Ok(9..14));
        for wrong in [&head[..8], b"MRDB\x02\0\0\0\x05", b"MRDA\x01\0\0\0\x05", b""] {
            assert!(matches!(bundle_index_range("b", wrong), Err(ArchiveError::Damaged { .. })));
        }
    }
}
