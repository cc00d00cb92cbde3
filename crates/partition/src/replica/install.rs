//! Replaces a replica's contents with a snapshot, and removes a replica.
//!
//! # Invariants
//!
//! - An install or a removal is either atomic, or leaves a marker that shows it is incomplete.
//!
//! Tested by `replica/tests.rs`, which interrupts an install after every chunk.

use super::PartitionReplica;
use crate::PartitionError;
use crate::header::Header;
use crate::replica::snapshot::Chunk;
use crate::{layout, leftovers, load_marker, ownership};
use meridian_storage::{Batch, Range, Replacement};
use std::sync::Arc;

/// A snapshot installation in progress.
pub(super) struct Installing {
    next: u64,
    complete: bool,
    replacement: Replacement,
    /// The last key received.
    last: Vec<u8>,
}

impl PartitionReplica {
    /// Starts an installation, which discards the replica's contents.
    pub fn install_begin(&mut self) -> Result<(), PartitionError> {
        let replacement = self.begin_replacement()?;
        let installing = Installing { next: 0, complete: false, replacement, last: Vec::new() };
        self.installing = Some(installing);
        Ok(())
    }

    /// Adds the next chunk of a [`crate::SnapshotReader`]. Returns true if it was the last.
    pub fn install_chunk(&mut self, bytes: &[u8]) -> Result<bool, PartitionError> {
        let installing = self.installing.as_mut().ok_or(PartitionError::Chunk("not begun"))?;
        let chunk = Chunk::decode(bytes).map_err(|_| PartitionError::Chunk("it is damaged"))?;
        if chunk.number != installing.next || installing.complete {
            return Err(PartitionError::Chunk("it is out of order"));
        }
        for (key, value) in chunk.pairs {
            if !layout::owns(&self.spec, &key) {
                return Err(PartitionError::Chunk("it holds keys of another partition"));
            }
            if key <= installing.last {
                return Err(PartitionError::Chunk("its keys are out of order"));
            }
            if self.owns_items || layout::is_keyed_by_partition(&key) {
                installing.replacement.push(&key, &value)?;
            }
            installing.last = key;
        }
        installing.next = installing.next.saturating_add(1);
        installing.complete = chunk.last;
        Ok(chunk.last)
    }

    /// Completes an installation, and makes the snapshot durable.
    pub fn install_end(&mut self) -> Result<(), PartitionError> {
        let installing = self.installing.take().ok_or(PartitionError::Chunk("not begun"))?;
        if !installing.complete {
            return Err(PartitionError::Chunk("the last one is missing"));
        }
        installing.replacement.finish()?;
        self.reload()
    }

    /// Installs a whole snapshot.
    pub fn install<C: AsRef<[u8]>>(
        &mut self,
        chunks: impl IntoIterator<Item = C>,
    ) -> Result<(), PartitionError> {
        self.install_begin()?;
        for chunk in chunks {
            self.install_chunk(chunk.as_ref())?;
        }
        self.install_end()
    }

    /// Removes everything that the engine holds of the partition.
    ///
    /// The items of its range are removed only if they are part of its state: those of an empty or disowned
    /// replica belong to an ancestor or a descendant.
    pub fn destroy(mut self) -> Result<(), PartitionError> {
        // This empty write fails if the engine could not persist an earlier removal, whose data is then still on disk.
        self.engine.write(Batch::new())?;
        if ownership::holds_items(self.engine.as_ref(), self.spec.partition)? {
            self.remove_all()?;
            return load_marker::remove(self.engine.as_ref(), self.spec.partition);
        }
        leftovers::remove_partition(&self.engine, self.spec.partition)
    }

    pub(super) fn remove_all(&mut self) -> Result<(), PartitionError> {
        Ok(self.begin_replacement()?.finish()?)
    }

    fn begin_replacement(&mut self) -> Result<Replacement, PartitionError> {
        self.installing = None;
        self.header = Header::default();
        self.marks = Arc::default();
        self.membership = None;
        self.load_ownership()?;
        let marker = layout::installing_key(self.spec.partition);
        Ok(Replacement::begin(&self.engine, &self.ranges(), &marker)?)
    }

    /// The ranges that the replica may change.
    fn ranges(&self) -> Vec<Range> {
        if self.owns_items {
            layout::ranges(&self.spec)
        } else {
            layout::partition_ranges(self.spec.partition).into()
        }
    }

    /// True when the engine holds a key of the partition.
    pub(super) fn holds_anything(&self) -> Result<bool, PartitionError> {
        leftovers::holds_any(self.engine.as_ref(), &self.ranges())
    }
}
