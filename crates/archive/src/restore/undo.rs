//! Decides how a rewind undoes the writes to one key.
//!
//! # Invariants
//!
//! - A write of another region counts at the timestamp of its version, however late it was committed here.
//! - A write of this region counts at its commit time. The commit time normally equals the version's timestamp. They
//!   differ because all writes of a transaction share one commit time, and because a new leader's versions run ahead of
//!   the clock.
//!
//! Tested by `undo/tests.rs`.

#[cfg(test)]
mod tests;

use crate::restore::key_history::{KeyHistory, RewindWrites, Write, Writes};
use bytes::Bytes;
use meridian_base::{Cause, Version};
use std::ops::Range;

/// Adds the next write of a key.
pub(crate) fn record_write(
    writes: &mut Writes,
    write: Write,
    cause: Cause,
    period_ms: &Range<u64>,
) {
    let is_received = cause == Cause::Replicated;
    let written_ms = if is_received { write.version.hlc.ms() } else { write.commit_ms };
    if written_ms < period_ms.start {
        writes.before = Some(write);
        return;
    }
    let received_ms = is_received.then_some(write.commit_ms);
    let mut rewind = RewindWrites { received_ms, ..RewindWrites::default() };
    if written_ms < period_ms.end {
        rewind.last_put.clone_from(&write.image);
        writes.within = Some(write);
    } else {
        rewind.first_after = Some(write.clone());
        rewind.last_after = Some(write);
    }
    writes.rewind.get_or_insert_default().extend(rewind);
}

/// A key that was written in the period. An absent image means that there was no item.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Undo {
    pub key: Vec<u8>,
    /// The item at the start of the period.
    pub old: Option<Bytes>,
    /// The version of that state, unless the key has none in the history that was read.
    pub old_version: Option<Version>,
    /// The last write of the period.
    end: Write,
    rewind: RewindWrites,
}

/// The write that returns an item to its state at the start of the period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UndoAction {
    Restore,
    Recreate,
    Delete,
}

/// What a rewind does with one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UndoDecision {
    Write(UndoAction),
    /// The period had no effect on the item, or its effect has already been undone.
    Unneeded,
    /// The item was written again after the period, and is left unchanged.
    ChangedLater,
}

impl KeyHistory {
    /// `None` unless a rewinding fold has found a write within the period.
    pub fn into_undo(self) -> Option<Undo> {
        let Writes { before, within, rewind } = self.writes;
        let old_version = before.as_ref().map(|write| write.version);
        let old = before.and_then(|write| write.image);
        Some(Undo { key: self.key, old, old_version, end: within?, rewind: *rewind? })
    }
}

impl Undo {
    /// The item to which a filter applies: as it was at the end of the period, or before its deletion.
    pub fn image_for_filter(&self) -> Option<&Bytes> {
        self.rewind.last_put.as_ref().or(self.old.as_ref())
    }

    /// The item after the last write that was read.
    pub fn current(&self) -> Option<&Bytes> {
        self.rewind.last_after.as_ref().unwrap_or(&self.end).image.as_ref()
    }

    /// The version of the period's last write.
    pub fn version(&self) -> Version {
        self.end.version
    }

    /// When the first write since the start of the period arrived from another region.
    pub fn received_ms(&self) -> Option<u64> {
        self.rewind.received_ms
    }

    /// With `overwrites`, the rewind also undoes the writes that were made after the period.
    pub fn decision(&self, overwrites: bool) -> UndoDecision {
        match (&self.old, self.current()) {
            (old, current) if *old == self.end.image || old.as_ref() == current => {
                UndoDecision::Unneeded
            }
            _ if self.rewind.last_after.is_some() && !overwrites => UndoDecision::ChangedLater,
            (Some(_), Some(_)) => UndoDecision::Write(UndoAction::Restore),
            (Some(_), None) => UndoDecision::Write(UndoAction::Recreate),
            (None, _) => UndoDecision::Write(UndoAction::Delete),
        }
    }

    /// Whether a rewind that started at `started_ms` has already restored the old state, regardless of later writes.
    pub fn was_rewound_after(&self, started_ms: u64) -> bool {
        let first = self.rewind.first_after.as_ref();
        first.is_some_and(|write| write.commit_ms > started_ms && write.image == self.old)
    }
}
