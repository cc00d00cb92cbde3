//! What a rewind does to one key.
//!
//! # Invariants
//!
//! - A write of another region counts at the timestamp of its version, however late it was committed here.
//! - A write of this region counts at its commit time. That is the same moment, except that all writes of a
//!   transaction share it, and that a new leader's versions run ahead of the clock.
//!
//! Tested by `undo/tests.rs`.

#[cfg(test)]
mod tests;

use crate::restore::key_history::{FurtherWrites, KeyHistory, Write, Writes};
use bytes::Bytes;
use meridian_base::{Cause, Version};
use std::ops::Range;

/// Adds the next write of a key.
pub(crate) fn record(writes: &mut Writes, write: Write, cause: Cause, period_ms: &Range<u64>) {
    let is_received = cause == Cause::Replicated;
    let written_ms = if is_received { write.version.hlc.ms() } else { write.commit_ms };
    if written_ms < period_ms.start {
        writes.before = Some(write);
        return;
    }
    let received_ms = is_received.then_some(write.commit_ms);
    let mut further = FurtherWrites { received_ms, ..FurtherWrites::default() };
    if written_ms < period_ms.end {
        further.last_put.clone_from(&write.image);
        writes.within = Some(write);
    } else {
        (further.first_after, further.last_after) = (Some(write.clone()), Some(write));
    }
    writes.further.get_or_insert_default().extend(further);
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
    further: FurtherWrites,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Restore,
    Recreate,
    Delete,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Write(Step),
    /// The period had no effect on the item, or that has been undone.
    Unneeded,
    ChangedLater,
}

impl KeyHistory {
    /// `None` unless a rewinding fold has found a write within the period.
    pub fn into_undo(self) -> Option<Undo> {
        let Writes { before, within, further } = self.writes;
        let old_version = before.as_ref().map(|write| write.version);
        let old = before.and_then(|write| write.image);
        Some(Undo { key: self.key, old, old_version, end: within?, further: *further? })
    }
}

impl Undo {
    /// The item to which a filter applies: as it was at the end of the period, or before its deletion.
    pub fn subject(&self) -> Option<&Bytes> {
        self.further.last_put.as_ref().or(self.old.as_ref())
    }

    /// The item after the last write that was read.
    pub fn current(&self) -> Option<&Bytes> {
        self.further.last_after.as_ref().unwrap_or(&self.end).image.as_ref()
    }

    /// The version of the period's last write.
    pub fn version(&self) -> Version {
        self.end.version
    }

    /// When the first write since the start of the period arrived from another region.
    pub fn received_ms(&self) -> Option<u64> {
        self.further.received_ms
    }

    pub fn verdict(&self, overwrites: bool) -> Verdict {
        match (&self.old, self.current()) {
            (old, current) if *old == self.end.image || old.as_ref() == current => {
                Verdict::Unneeded
            }
            _ if self.further.last_after.is_some() && !overwrites => Verdict::ChangedLater,
            (Some(_), Some(_)) => Verdict::Write(Step::Restore),
            (Some(_), None) => Verdict::Write(Step::Recreate),
            (None, _) => Verdict::Write(Step::Delete),
        }
    }

    /// Whether a rewind that started at this time has written the old state, whatever followed.
    pub fn was_rewound_after(&self, started_ms: u64) -> bool {
        let first = self.further.first_after.as_ref();
        first.is_some_and(|write| write.commit_ms > started_ms && write.image == self.old)
    }
}
