//! The order in which a partition is read: every change after a base, then every chunk of the base.
//!
//! # Invariants
//!
//! - Each change after the base is returned exactly once.
//! - Chunks are returned in order with ascending keys, and their totals must match the base's end
//!   object.
//!
//! Tested by `fold/tests.rs` and `key_history/tests.rs`.

use crate::error::ArchiveError;
use crate::format::base_backup::{ArchivedItem, BaseBackupChunk, BaseBackupEnd};
use crate::format::body::damaged;
use crate::format::segment::{ArchivedChange, LogSegment};
use meridian_base::{PartitionId, Position};

/// How much of something there is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Totals {
    items: u64,
    /// Bytes of their keys and images.
    bytes: u64,
}

impl Totals {
    fn add(&mut self, item: &ArchivedItem) {
        self.items = self.items.saturating_add(1);
        self.bytes = self.bytes.saturating_add(item.bytes());
    }
}

/// How far a partition is read.
#[derive(Debug, Clone)]
pub(crate) struct Course {
    base: BaseBackupEnd,
    /// The partition whose segments are being read: that of the base, or a descendant.
    writer: PartitionId,
    covered: Position,
    next_chunk: u32,
    last_key: Option<Vec<u8>>,
    read: Totals,
}

impl Course {
    pub(crate) fn new(base: BaseBackupEnd) -> Self {
        let (covered, read) = (base.position, Totals::default());
        Course { base, writer: base.partition, covered, next_chunk: 0, last_key: None, read }
    }

    /// Continues with the segments of a child. Error: `Missing` unless the parent was read to its end.
    pub(crate) fn enter(&mut self, birth: &BaseBackupEnd) -> Result<(), ArchiveError> {
        let position = self.covered.next();
        if position != birth.position {
            return Err(ArchiveError::Missing { partition: self.writer, position });
        }
        (self.writer, self.covered) = (birth.partition, position);
        Ok(())
    }

    /// Gives each change of the next segment that was not read before.
    ///
    /// Errors: `Missing` when positions were left out, `Damaged` when the segment is of another
    /// partition.
    pub(crate) fn read_segment(
        &mut self,
        object: &str,
        segment: LogSegment,
        mut take: impl FnMut(ArchivedChange),
    ) -> Result<(), ArchiveError> {
        let partition = self.writer;
        if segment.partition != partition {
            let what = format!("it belongs to partition {}, not {partition}", segment.partition);
            return Err(damaged(object, 0, what));
        }
        for change in segment.changes {
            if change.position <= self.covered {
                continue;
            }
            if change.position != self.covered.next() {
                let position = self.covered.next();
                return Err(ArchiveError::Missing { partition, position });
            }
            self.covered = change.position;
            take(change);
        }
        Ok(())
    }

    pub(crate) fn skip_to_chunk(&mut self, number: u32) {
        self.next_chunk = number;
    }

    /// The greatest key of the chunks that were read.
    pub(crate) fn last_key(&self) -> Option<&[u8]> {
        self.last_key.as_deref()
    }

    /// Gives the items of the base's next chunk.
    ///
    /// Error: `Damaged` when it is not the next chunk of this base, or its keys are not above those
    /// of the chunk before.
    pub(crate) fn read_chunk(
        &mut self,
        object: &str,
        chunk: BaseBackupChunk,
    ) -> Result<Vec<ArchivedItem>, ArchiveError> {
        let expected = (self.base.partition, self.base.position, self.next_chunk);
        if (chunk.partition, chunk.position, chunk.number) != expected {
            let (partition, position, number) = expected;
            let what = format!(
                "it is chunk {} of the base {} of partition {}, not \
                 {number} of {position} of {partition}",
                chunk.number, chunk.position, chunk.partition
            );
            return Err(damaged(object, 0, what));
        }
        let first = chunk.items.first().map(|item| &item.key);
        if let (Some(last), Some(first)) = (&self.last_key, first)
            && first <= last
        {
            return Err(damaged(
                object,
                0,
                "its first key is not greater than the keys of the preceding chunk",
            ));
        }
        if let Some(last) = chunk.items.last() {
            self.last_key = Some(last.key.clone());
        }
        chunk.items.iter().for_each(|item| self.read.add(item));
        self.next_chunk = self.next_chunk.saturating_add(1);
        Ok(chunk.items)
    }

    /// Error: `Damaged`, for `object` the base's end, when the chunks were not all that it counts.
    pub(crate) fn check_end(&self, object: &str) -> Result<(), ArchiveError> {
        let counted = Totals { items: self.base.items, bytes: self.base.bytes };
        if self.next_chunk == self.base.chunks && self.read == counted {
            return Ok(());
        }
        let (chunks, Totals { items, bytes }) = (self.next_chunk, self.read);
        let what = format!(
            "it counts {} chunks, {} items and {} bytes, and there are {chunks}, {items} and {bytes}",
            self.base.chunks, counted.items, counted.bytes
        );
        Err(damaged(object, 0, what))
    }
}
