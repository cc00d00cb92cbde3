//! Evaluates the requests that affect no item: cursors, announcements, freezes, trims and the removal of tombstones.
//!
//! # Invariants
//!
//! - A note updates the evaluator's marks immediately, as applying it will, so later requests in the same batch see it.
//!
//! Tested by `evaluator/tests.rs` and `changes/tests.rs`.

use super::Evaluator;
use crate::PartitionError;
use crate::RegionalConsumer;
use crate::checkpoint::CheckpointEntry;
use crate::command::{Mutation, Note};
use crate::generations::{Generations, Link};
use crate::header::{Consumer, Header};
use crate::layout;
use crate::record::Tombstone;
use crate::replica::TRIM_MAX;
use meridian_base::{Announcement, Hlc, Position, RegionId, Sequence, Version};

impl Evaluator {
    /// Advances a consumer's cursor. Returns `None` if the consumer does not exist or has already reached the position.
    pub fn advance_cursor(&mut self, consumer: Consumer, position: Position) -> Option<Sequence> {
        let advances = self.marks.cursors.get(&consumer).is_some_and(|current| *current < position);
        if !advances {
            return None;
        }
        Some(self.push_note(Note::Cursor { consumer, position }))
    }

    /// Adds a consumer at the end of the change log, before any later write. Returns `None` if the consumer exists or
    /// the partition is sealed, unless the consumer resumes the delivery of earlier changes.
    pub fn start_consumer(&mut self, consumer: Consumer) -> Option<Sequence> {
        let resumed = self.resumed_position(consumer);
        if self.marks.cursors.contains_key(&consumer)
            || self.marks.seal.is_some() && resumed.is_none()
        {
            return None;
        }
        let position = resumed.unwrap_or(self.position);
        Some(self.push_note(Note::Cursor { consumer, position }))
    }

    /// In a strong partition, the stream of a rebuilt region begins at the checkpoints of the region's previous
    /// incarnation, as far as the other cursors have retained the log.
    fn resumed_position(&self, consumer: Consumer) -> Option<Position> {
        let Consumer::Foreign(region, RegionalConsumer::Stream) = consumer else { return None };
        let region_checkpoints =
            self.marks.checkpoints.iter().filter(|(key, _)| key.region == region.number);
        let lowest_checkpoint =
            region_checkpoints.map(|(_, checkpoint)| checkpoint.position).min()?;
        Some(lowest_checkpoint.max(*self.marks.cursors.values().min()?))
    }

    /// Removes a consumer. Returns `None` if it does not exist.
    pub fn drop_consumer(&mut self, consumer: Consumer) -> Option<Sequence> {
        if !self.marks.cursors.contains_key(&consumer) {
            return None;
        }
        Some(self.push_note(Note::DropCursor { consumer }))
    }

    /// Records an origin partition's announcement. Every target partition must have committed the changes that precede
    /// it. Returns `None` if the announcement is outdated or already known.
    pub fn record_announcement(&mut self, received: Announcement) -> Option<Sequence> {
        let current = self.marks.received.get(&(received.region, received.partition));
        let is_new = current.is_none_or(|current| {
            let regresses = received.closed < current.closed || received.stable < current.stable;
            !regresses && *current != received
        });
        let is_obsolete = self.marks.seal.is_some() || self.marks.has_superseded(&received);
        if !is_new || is_obsolete {
            return None;
        }
        Some(self.push_note(Note::Announcement(received)))
    }

    /// Advances or deletes a checkpoint. Returns `None` if that changes nothing.
    pub fn record_checkpoint(&mut self, entry: CheckpointEntry) -> Option<Sequence> {
        let stored = self.marks.checkpoints.get(&entry.0).copied();
        let changes = entry.1.map_or(stored.is_some(), |next| Some(next) > stored);
        if !changes {
            return None;
        }
        Some(self.push_note(Note::Checkpoint(entry)))
    }

    /// Refuses the lower tokens of a region's jobs from now on. Returns `None` if they are refused already.
    pub fn fence_jobs(&mut self, fence: meridian_base::JobToken) -> Option<Sequence> {
        let stored = self.marks.job_fences.get(&fence.region);
        if stored >= Some(&fence.number) {
            return None;
        }
        Some(self.push_note(Note::JobFence(fence)))
    }

    /// Sets [`crate::Marks::keeps_tombstones`]. Returns `None` if that changes nothing.
    pub fn keep_tombstones(&mut self, keeps: bool) -> Option<Sequence> {
        if self.marks.keeps_tombstones == keeps {
            return None;
        }
        Some(self.push_note(Note::KeepTombstones(keeps)))
    }

    /// Raises one of [`crate::Marks::acknowledged`]. Returns `None` unless the timestamp is newer.
    pub fn acknowledge(&mut self, region: u16, closed: Hlc) -> Option<Sequence> {
        if self.marks.acknowledged.get(&region) >= Some(&closed) {
            return None;
        }
        Some(self.push_note(Note::Acknowledged { region, closed }))
    }

    /// Records the generations of the table's replicas. Returns `None` unless they are newer.
    pub fn advance_generations(&mut self, next: Generations) -> Option<Sequence> {
        if self.marks.generations.revision >= next.revision {
            return None;
        }
        Some(self.push_note(Note::Generations(next)))
    }

    /// Whether the link's sender and receiver have the generations that this partition has recorded.
    pub fn admits(&self, link: Link) -> bool {
        self.marks.generations.admits(link)
    }

    /// Removes the announcements of a region's partitions.
    pub fn forget_region(&mut self, region: u16) -> Option<Sequence> {
        let has_announcements = self.marks.received.keys().any(|(from, _)| from.number == region);
        if !has_announcements {
            return None;
        }
        Some(self.push_note(Note::ForgetRegion { region }))
    }

    /// Freezes the partition, so that every later write is [`super::Evaluated::Frozen`]. Returns `None` if the
    /// partition is sealed, is already frozen in this epoch or a later one, or has intents (see
    /// [`Evaluator::refuse_transactions`]).
    pub fn freeze_writes(&mut self, epoch: u64, target: RegionId) -> Option<Sequence> {
        let is_newer_epoch = self.marks.freeze.is_none_or(|freeze| freeze.epoch < epoch);
        let can_freeze =
            is_newer_epoch && self.transactions.has_no_intents() && self.marks.seal.is_none();
        if !can_freeze {
            return None;
        }
        Some(self.push_note(Note::Freeze { epoch, target }))
    }

    /// Refuses new transactions until `until_ms`, so that the running ones can finish.
    pub fn refuse_transactions(&mut self, until_ms: u64) {
        self.transactions.refused_until_ms = until_ms;
    }

    /// Accepts writes again. Returns `None` unless the partition was frozen in an earlier epoch.
    pub fn thaw(&mut self, epoch: u64) -> Option<Sequence> {
        let is_from_earlier_epoch = self.marks.freeze.is_some_and(|freeze| freeze.epoch < epoch);
        if !is_from_earlier_epoch {
            return None;
        }
        Some(self.push_note(Note::Thaw { epoch }))
    }

    /// Removes the change records up to `upto` that every consumer has processed, at most a few thousand per call.
    /// Returns `None` if there are none.
    pub fn trim(&mut self, upto: Position) -> Result<Option<Sequence>, PartitionError> {
        let header = Header::load(self.engine.as_ref(), &self.spec)?;
        let slowest = self.marks.slowest_cursor().unwrap_or(header.position);
        let upto_max = Position(header.trimmed.0.saturating_add(TRIM_MAX));
        let upto = upto.min(slowest).min(header.position).min(upto_max);
        if upto <= header.trimmed {
            return Ok(None);
        }
        Ok(Some(self.push_note(Note::TrimChanges { upto })))
    }

    /// Causes the open batch to be proposed even if it changes nothing, so that the next leader inherits its commit
    /// time.
    pub fn log_commit_time(&mut self) -> Sequence {
        self.push_note(Note::TrimChanges { upto: Position(0) })
    }

    /// Removes the tombstones that still have the given versions, so a key that was written since keeps its newer
    /// state. Returns `None` if there are none. Also raises [`crate::Marks::resend_limits`].
    pub fn drop_tombstones(
        &mut self,
        tombstones: &[(Vec<u8>, Version)],
    ) -> Result<Option<Sequence>, PartitionError> {
        let mut dropped = Vec::new();
        for (key, version) in tombstones {
            if self.overlay.get(key).is_some() || self.refusal_for_key::<()>(key).is_some() {
                continue;
            }
            let Some(bytes) = self.engine.get(&layout::tombstone_key(self.spec.table, key))? else {
                continue;
            };
            let tombstone =
                Tombstone::decode(&bytes).map_err(PartitionError::corrupt("tombstone"))?;
            if tombstone.version == *version {
                dropped.push((key, version.hlc));
            }
        }
        let limit_of = |origin: &Announcement| {
            let in_range = dropped.iter().filter(|(key, _)| origin.contains_key(key));
            let stable = in_range.map(|(_, hlc)| *hlc).max()?;
            Some(Announcement { stable, ..origin.clone() })
        };
        let limits: Vec<Announcement> = self.marks.received.values().filter_map(limit_of).collect();
        for limit in limits {
            self.push_note(Note::ResendLimit(limit));
        }
        let keys: Vec<Vec<u8>> = dropped.into_iter().map(|(key, _)| key.clone()).collect();
        if keys.is_empty() {
            return Ok(None);
        }
        Ok(Some(self.push_note(Note::DropTombstones { keys })))
    }

    pub(crate) fn push_note(&mut self, note: Note) -> Sequence {
        self.marks.apply_note(note.clone(), self.position, self.last);
        self.push(Mutation::Note(note), 64)
    }
}
