//! Decisions that touch no item: cursors, announcements, freezes, trims, tombstones.
//!
//! # Invariants
//!
//! - A note updates the evaluator's marks immediately, as applying it will, so later requests in
//!   the drain see it.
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
use meridian_base::{Hlc, Position, Received, RegionId, Sequence, Version};

impl Evaluator {
    /// Sets how far a reader has read. None when there is no such reader, or when its cursor stands
    /// there or further.
    pub fn cursor(&mut self, reader: Consumer, position: Position) -> Option<Sequence> {
        let forward = self.marks.cursors.get(&reader).is_some_and(|held| *held < position);
        forward.then(|| self.note(Note::Cursor { reader, position }))
    }

    /// Starts a reader at the end of the change log, before any later write; none when it reads
    /// already, or the partition is sealed.
    pub fn start_consumer(&mut self, reader: Consumer) -> Option<Sequence> {
        if self.marks.cursors.contains_key(&reader) || self.marks.seal.is_some() {
            return None;
        }
        let position = self.resumed_position(reader).unwrap_or(self.position);
        Some(self.note(Note::Cursor { reader, position }))
    }

    /// The stream of a rebuilt region in a strong partition begins where the consumers of its predecessor have stopped,
    /// as far as the other readers have retained the log.
    fn resumed_position(&self, reader: Consumer) -> Option<Position> {
        let Consumer::Foreign(region, RegionalConsumer::Stream) = reader else { return None };
        let own = self.marks.checkpoints.iter().filter(|(key, _)| key.region == region.number);
        let stopped = own.map(|(_, checkpoint)| checkpoint.position).min()?;
        Some(stopped.max(*self.marks.cursors.values().min()?))
    }

    /// Removes a reader; none when there is no such reader.
    pub fn drop_consumer(&mut self, reader: Consumer) -> Option<Sequence> {
        self.marks.cursors.contains_key(&reader).then(|| self.note(Note::DropCursor { reader }))
    }

    /// Notes what an origin partition announced, once every target partition has committed what
    /// came before it. None when it says nothing new.
    pub fn received(&mut self, received: Received) -> Option<Sequence> {
        let held = self.marks.received.get(&(received.region, received.partition));
        let news = held.is_none_or(|held| {
            let back = received.closed < held.closed || received.stable < held.stable;
            !back && *held != received
        });
        let is_obsolete = self.marks.seal.is_some() || self.marks.has_superseded(&received);
        (news && !is_obsolete).then(|| self.note(Note::Received(received)))
    }

    /// Advances or deletes a checkpoint. Returns `None` if that changes nothing.
    pub fn checkpoint(&mut self, entry: CheckpointEntry) -> Option<Sequence> {
        let stored = self.marks.checkpoints.get(&entry.0).copied();
        let changes = entry.1.map_or(stored.is_some(), |next| Some(next) > stored);
        changes.then(|| self.note(Note::Checkpoint(entry)))
    }

    /// Refuses the lower tokens of a region's jobs from now on. Returns `None` if they are refused already.
    pub fn fence_jobs(&mut self, fence: meridian_base::JobToken) -> Option<Sequence> {
        let stored = self.marks.job_fences.get(&fence.region);
        (stored < Some(&fence.number)).then(|| self.note(Note::JobFence(fence)))
    }

    /// Sets [`crate::Marks::keeps_tombstones`]. Returns `None` if that changes nothing.
    pub fn keep_tombstones(&mut self, keeps: bool) -> Option<Sequence> {
        (self.marks.keeps_tombstones != keeps).then(|| self.note(Note::KeepTombstones(keeps)))
    }

    /// Raises one of [`crate::Marks::acknowledged`]. Returns `None` unless the timestamp is newer.
    pub fn acknowledge(&mut self, region: u16, closed: Hlc) -> Option<Sequence> {
        (self.marks.acknowledged.get(&region) < Some(&closed))
            .then(|| self.note(Note::Acknowledged { region, closed }))
    }

    /// Records the generations of the table's replicas. Returns `None` unless they are newer.
    pub fn advance_generations(&mut self, next: Generations) -> Option<Sequence> {
        (self.marks.generations.revision < next.revision)
            .then(|| self.note(Note::Generations(next)))
    }

    /// Whether both ends of a link have their recorded generations.
    pub fn admits(&self, link: Link) -> bool {
        self.marks.generations.admits(link)
    }

    /// Forgets what the partitions of a region announced.
    pub fn forget_region(&mut self, region: u16) -> Option<Sequence> {
        let known = self.marks.received.keys().any(|(from, _)| from.number == region);
        known.then(|| self.note(Note::ForgetRegion { region }))
    }

    /// Freezes the partition: every later write is [`super::Evaluated::Held`]. None when it is
    /// frozen by this epoch or a later one, and while transactions hold items: see
    /// [`Evaluator::refuse_transactions`].
    pub fn freeze_for(&mut self, epoch: u64, target: RegionId) -> Option<Sequence> {
        let newer = self.marks.freeze.is_none_or(|freeze| freeze.epoch < epoch);
        let now = newer && self.transactions.is_quiet() && self.marks.seal.is_none();
        now.then(|| self.note(Note::Freeze { epoch, target }))
    }

    /// Takes no new transactions until a time, ms: those under way are to end.
    pub fn refuse_transactions(&mut self, until_ms: u64) {
        self.transactions.refused_until_ms = until_ms;
    }

    /// Accepts writes again. Returns `None` unless the partition was frozen in an earlier epoch.
    pub fn thaw(&mut self, epoch: u64) -> Option<Sequence> {
        let ours = self.marks.freeze.is_some_and(|freeze| freeze.epoch < epoch);
        ours.then(|| self.note(Note::Thaw { epoch }))
    }

    /// Removes change records that every reader has read, but none after `upto`; without readers,
    /// all up to there. At most a few thousand a call; none when there are none to remove.
    pub fn trim(&mut self, upto: Position) -> Result<Option<Sequence>, PartitionError> {
        let header = Header::load(self.engine.as_ref(), &self.spec)?;
        let slowest = self.marks.slowest().unwrap_or(header.position);
        let most = Position(header.trimmed.0.saturating_add(TRIM_MAX));
        let upto = upto.min(slowest).min(header.position).min(most);
        Ok((upto > header.trimmed).then(|| self.note(Note::TrimChanges { upto })))
    }

    /// Makes the open drain a batch even if it changes nothing, so that the next leader inherits its commit time.
    pub fn log_commit_time(&mut self) -> Sequence {
        self.note(Note::TrimChanges { upto: Position(0) })
    }

    /// Removes tombstones that are still the ones given: a key that was written since keeps its
    /// newer state. None when none are left to remove. Without `stores_limits`, only this incarnation
    /// knows the new [`crate::Marks::resend_limits`].
    pub fn drop_tombstones(
        &mut self,
        stones: &[(Vec<u8>, Version)],
        stores_limits: bool,
    ) -> Result<Option<Sequence>, PartitionError> {
        let mut dropped = Vec::new();
        for (key, version) in stones {
            if self.overlay.get(key).is_some() || self.foreign::<()>(key).is_some() {
                continue;
            }
            let Some(bytes) = self.engine.get(&layout::tombstone_key(self.spec.table, key))? else {
                continue;
            };
            let stone = Tombstone::decode(&bytes).map_err(PartitionError::corrupt("tombstone"))?;
            if stone.version == *version {
                dropped.push((key, version.hlc));
            }
        }
        let limit_of = |origin: &Received| {
            let in_range = dropped.iter().filter(|(key, _)| origin.holds(key));
            let stable = in_range.map(|(_, hlc)| *hlc).max()?;
            Some(Received { stable, ..origin.clone() })
        };
        let limits: Vec<Received> = self.marks.received.values().filter_map(limit_of).collect();
        for limit in limits {
            if stores_limits {
                self.note(Note::ResendLimit(limit));
            } else {
                self.marks.raise_resend_limit(limit);
            }
        }
        let keys: Vec<Vec<u8>> = dropped.into_iter().map(|(key, _)| key.clone()).collect();
        Ok((!keys.is_empty()).then(|| self.note(Note::DropTombstones { keys })))
    }

    pub(crate) fn note(&mut self, note: Note) -> Sequence {
        self.marks.note(note.clone(), self.position, self.last);
        self.push(Mutation::Note(note), 64)
    }
}
