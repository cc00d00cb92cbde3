//! A partition's keys and values as chunks, for a replica that is too far behind the log.
//!
//! A chunk is `format | CRC-32 | number | last? | pairs`, at most [`CHUNK_BYTES`] plus one pair.
//!
//! # Invariants
//!
//! - All chunks of a reader come from one view, so the header and the items belong to the same log
//!   index.
//! - Chunks are numbered from 0, and the last one is flagged. Damage is detected before any data is
//!   used.
//!
//! Tested by `replica/tests.rs`.

use crate::PartitionError;
use crate::header::{Header, Marks};
use crate::layout::{self, PartitionSpec};
use crate::record::{begin_record, finish_record, open_record, read_flag};
use meridian_base::PartitionId;
use meridian_base::codec::{DecodeError, put_bytes, put_varint};
use meridian_storage::{Control, Range, View};
use std::ops::Bound;

/// The target size of a chunk. It fits into a message, and is large enough to amortize the message's overhead.
pub const CHUNK_BYTES: usize = 256 * 1024;

const CHUNK_FORMAT: u8 = 1;

/// Reads a partition's snapshot chunk by chunk.
pub struct SnapshotReader {
    view: Box<dyn View>,
    ranges: std::vec::IntoIter<Range>,
    current: Option<Range>,
    header: Header,
    /// Set if the view lacks items that belong to its log index, and must not be sent.
    incomplete: Option<PartitionId>,
    number: u64,
    done: bool,
}

impl SnapshotReader {
    /// Opens the snapshot of a view.
    pub fn open(view: Box<dyn View>, spec: &PartitionSpec) -> Result<Self, PartitionError> {
        let header = match view.get(&layout::header_key(spec.partition))? {
            None => Header::default(),
            Some(bytes) => Header::decode(&bytes).map_err(PartitionError::corrupt("header"))?,
        };
        let mut ranges = layout::ranges(spec);
        let mut incomplete = None;
        if view.get(&layout::disowned_key(spec.partition))?.is_some() {
            ranges.drain(..layout::table_ranges(spec).len());
            let marks =
                view.get(&layout::marks_key(spec.partition))?.map(|bytes| Marks::decode(&bytes));
            let marks = marks.transpose().map_err(PartitionError::corrupt("set of marks"))?;
            incomplete = marks.is_none_or(|marks| marks.seal.is_none()).then_some(spec.partition);
        }
        let mut ranges = ranges.into_iter();
        let current = ranges.next();
        Ok(SnapshotReader { view, ranges, current, header, incomplete, number: 0, done: false })
    }

    /// The header in the view. Its `applied` is the snapshot's log id.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// The next chunk; none after the last.
    pub fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, PartitionError> {
        if self.done {
            return Ok(None);
        }
        if let Some(partition) = self.incomplete {
            return Err(PartitionError::Disowned(partition));
        }
        let mut pairs = Pairs::default();
        while pairs.bytes.len() < CHUNK_BYTES {
            let Some(range) = self.current.take() else { break };
            self.current = match self.fill(range.clone(), &mut pairs)? {
                Some(after) => Some(Range { start: Bound::Excluded(after), ..range }),
                None => self.ranges.next(),
            };
        }
        self.done = self.current.is_none();
        let chunk = pairs.chunk(self.number, self.done);
        self.number = self.number.saturating_add(1);
        Ok(Some(chunk))
    }

    /// Adds the pairs of a range. Returns the last added key if the chunk becomes full.
    fn fill(&self, range: Range, pairs: &mut Pairs) -> Result<Option<Vec<u8>>, PartitionError> {
        let mut stopped = None;
        self.view.scan(range, &mut |key, value| {
            pairs.add(key, value);
            if pairs.bytes.len() < CHUNK_BYTES {
                return Control::Continue(());
            }
            stopped = Some(key.to_vec());
            Control::Break(())
        })?;
        Ok(stopped)
    }
}

#[derive(Default)]
struct Pairs {
    count: u64,
    bytes: Vec<u8>,
}

impl Pairs {
    fn add(&mut self, key: &[u8], value: &[u8]) {
        self.count += 1;
        put_bytes(&mut self.bytes, key);
        put_bytes(&mut self.bytes, value);
    }

    fn chunk(self, number: u64, last: bool) -> Vec<u8> {
        let mut body = begin_record(self.bytes.len() + 24);
        put_varint(&mut body, number);
        body.push(u8::from(last));
        put_varint(&mut body, self.count);
        body.extend_from_slice(&self.bytes);
        finish_record(CHUNK_FORMAT, body)
    }
}

/// A decoded chunk.
pub(crate) struct Chunk {
    pub(crate) number: u64,
    pub(crate) last: bool,
    pub(crate) pairs: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Chunk {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = open_record(CHUNK_FORMAT, bytes)?;
        let number = reader.varint()?;
        let last = read_flag(&mut reader)?;
        let count = reader.length_prefix()?;
        let mut pairs = Vec::new();
        for _ in 0..count {
            pairs.push((reader.bytes()?.to_vec(), reader.bytes()?.to_vec()));
        }
        reader.end()?;
        Ok(Chunk { number, last, pairs })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes of different releases exchange chunks, so the sample never changes.
    #[test]
    fn a_chunk_matches_its_sample() {
        let sample = include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/samples/chunk.v1.bin"));
        let mut pairs = Pairs::default();
        pairs.add(b"key", b"value");
        assert_eq!(pairs.chunk(3, true), sample);
        let chunk = Chunk::decode(sample).unwrap();
        assert_eq!((chunk.number, chunk.last), (3, true));
        assert_eq!(chunk.pairs, [(b"key".to_vec(), b"value".to_vec())]);
    }
}
