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
use crate::format::body::damaged_error;
use crate::format::segment::{ArchivedChange, LogSegment};
use meridian_base::{PartitionId, Position};

/// The number and size of the items of a base backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Totals {
    items: u64,
    /// The total size of the keys and images.
    bytes: u64,
}

impl Totals {
    fn add(&mut self, item: &ArchivedItem) {
        self.items = self.items.saturating_add(1);
        self.bytes = self.bytes.saturating_add(item.bytes());
    }
}

/// The progress of reading a partition's segments and chunks.
#[derive(Debug, Clone)]
pub(crate) struct ReadProgress {
    base: BaseBackupEnd,
    /// The partition whose segments are being read: that of the base, or a descendant.
    log_partition: PartitionId,
    covered: Position,
    next_chunk: u32,
    last_key: Option<Vec<u8>>,
    read: Totals,
}

impl ReadProgress {
    pub(crate) fn new(base: BaseBackupEnd) -> Self {
        let covered = base.position;
        let read = Totals::default();
        ReadProgress {
            base,
            log_partition: base.partition,
            covered,
            next_chunk: 0,
            last_key: None,
            read,
        }
    }

    /// Continues with the segments of a child. Fails with `Missing` unless the parent was read to its end.
    pub(crate) fn enter_child(&mut self, birth: &BaseBackupEnd) -> Result<(), ArchiveError> {
        let position = self.covered.next();
        if position != birth.position {
            return Err(ArchiveError::Missing { partition: self.log_partition, position });
        }
        self.log_partition = birth.partition;
        self.covered = position;
        Ok(())
    }

    /// Passes each change of the next segment that was not read before to `visit`.
    ///
    /// Fails with `Missing` if positions were skipped, or with `Damaged` if the segment belongs to another partition.
    pub(crate) fn read_segment(
        &mut self,
        object: &str,
        segment: LogSegment,
        mut visit: impl FnMut(ArchivedChange),
    ) -> Result<(), ArchiveError> {
        let partition = self.log_partition;
        if segment.partition != partition {
            let reason = format!("it belongs to partition {}, not {partition}", segment.partition);
            return Err(damaged_error(object, 0, reason));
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
            visit(change);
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

    /// Returns the items of the base backup's next chunk.
    ///
    /// Fails with `Damaged` if this is not the next chunk of the base backup, or if its keys are not greater than those
    /// of the preceding chunk.
    pub(crate) fn read_chunk(
        &mut self,
        object: &str,
        chunk: BaseBackupChunk,
    ) -> Result<Vec<ArchivedItem>, ArchiveError> {
        let expected = (self.base.partition, self.base.position, self.next_chunk);
        if (chunk.partition, chunk.position, chunk.number) != expected {
            let (partition, position, number) = expected;
            let reason = format!(
                "it is chunk {} of the base {} of partition {}, not \
                 {number} of {position} of {partition}",
                chunk.number, chunk.position, chunk.partition
            );
            return Err(damaged_error(object, 0, reason));
        }
        let first = chunk.items.first().map(|item| &item.key);
        if let (Some(last), Some(first)) = (&self.last_key, first)
            && first <= last
        {
            return Err(damaged_error(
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

    /// Fails with `Damaged` if the chunks that were read do not match the totals in the end object, which `object`
    /// names.
    pub(crate) fn check_end(&self, object: &str) -> Result<(), ArchiveError> {
        let counted = Totals { items: self.base.items, bytes: self.base.bytes };
        if self.next_chunk == self.base.chunks && self.read == counted {
            return Ok(());
        }
        let chunks = self.next_chunk;
        let Totals { items, bytes } = self.read;
        let reason = format!(
            "it counts {} chunks, {} items and {} bytes, and there are {chunks}, {items} and {bytes}",
            self.base.chunks, counted.items, counted.bytes
        );
        Err(damaged_error(object, 0, reason))
    }
}
