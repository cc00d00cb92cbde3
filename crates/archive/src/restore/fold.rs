//! Reduces the changes since a base backup to one [`KeyHistory`] for each key.
//!
//! Every segment of the plan goes through [`Fold::add`]. [`Fold::take_run`] removes what has accumulated as a
//! sorted run, as often as the caller's memory requires. The chunks of the base backup go through
//! [`Fold::read_chunk`] and form the oldest run. [`crate::RunMerge`] combines all runs.
//!
//! # Invariants
//!
//! - A change counts exactly when it is after the base backup and was committed before the end of the period.
//!   Commit times of one key never decrease, so the last change that counts is the key's state.
//! - No position between the base backup and the last added change is skipped.
//! - The data read as the base backup matches the counts in its end object.
//!
//! Tested by `fold/tests.rs`, `key_history/tests.rs` and `history.rs`.

#[cfg(test)]
pub(crate) mod tests;

use crate::error::ArchiveError;
use crate::format::base_backup::{BaseBackupChunk, BaseBackupEnd};
use crate::format::segment::LogSegment;
use crate::restore::key_history::{KeyHistory, Write, Writes};
use crate::restore::read_order::Course;
use crate::restore::undo;
use meridian_model::KeyRange;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

/// The changes of one partition, while they are read.
#[derive(Debug, Clone)]
pub struct Fold {
    course: Course,
    period_ms: Range<u64>,
    range: KeyRange,
    changed: BTreeMap<Vec<u8>, Writes>,
    memory_bytes: u64,
    /// For a rewind, the last commit time that counts.
    rewind_ms: Option<u64>,
}

impl Fold {
    /// For the state at `at_ms`, which is not before the time of the base backup.
    pub fn at(base: BaseBackupEnd, at_ms: u64) -> Self {
        let next_ms = at_ms.saturating_add(1);
        Fold::between(base, next_ms..next_ms)
    }

    /// For what was written in a period. The base backup contains nothing of the period.
    pub fn between(base: BaseBackupEnd, period_ms: Range<u64>) -> Self {
        let (course, range) = (Course::new(base), KeyRange::full());
        Fold {
            course,
            period_ms,
            range,
            changed: BTreeMap::new(),
            memory_bytes: 0,
            rewind_ms: None,
        }
    }

    /// For [`KeyHistory::into_undo`]: every change committed up to `read_ms` counts, at the time when it was written.
    pub fn rewinding(self, read_ms: u64) -> Self {
        Fold { rewind_ms: Some(read_ms), ..self }
    }

    /// Omits the keys outside `range`.
    pub fn within(self, range: KeyRange) -> Self {
        Fold { range, ..self }
    }

    /// Continues with the segments of the next generation, whose plan starts at `birth`.
    ///
    /// Error: `Missing` when the parent's change log was not read to its end.
    pub fn enter(&mut self, birth: &BaseBackupEnd) -> Result<(), ArchiveError> {
        self.course.enter(birth)
    }

    /// Adds the changes of the next segment; those that were added before are skipped.
    ///
    /// Errors: `Missing` when positions were left out, `Damaged` when the segment is of another
    /// partition.
    pub fn add(&mut self, object: &str, segment: LogSegment) -> Result<(), ArchiveError> {
        let Fold { course, period_ms, range, changed, memory_bytes, rewind_ms } = self;
        let end_ms = rewind_ms.map_or(period_ms.end, |ms| ms.saturating_add(1));
        course.read_segment(object, segment, |mut change| {
            let (commit_ms, key_bytes) = (change.commit_ms, change.key.len());
            if commit_ms >= end_ms || !range.contains(&change.key) {
                return;
            }
            let writes = match changed.entry(std::mem::take(&mut change.key)) {
                Entry::Vacant(entry) => entry.insert(Writes::default()),
                Entry::Occupied(entry) => {
                    *memory_bytes -= entry.get().memory_bytes(key_bytes);
                    entry.into_mut()
                }
            };
            let write = Write { image: change.image, version: change.version, commit_ms };
            if rewind_ms.is_some() {
                undo::record(writes, write, change.cause, period_ms);
            } else if commit_ms < period_ms.start {
                writes.before = Some(write);
            } else {
                writes.within = Some(write);
            }
            *memory_bytes += writes.memory_bytes(key_bytes);
        })
    }

    /// An estimate of the memory that the changes since the last run occupy.
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// Removes the changes since the last run, by ascending key.
    pub fn take_run(&mut self) -> impl Iterator<Item = KeyHistory> + Send + use<> {
        self.memory_bytes = 0;
        let changed = std::mem::take(&mut self.changed);
        changed.into_iter().map(|(key, writes)| KeyHistory { key, writes })
    }

    /// Omits the chunks before `number`. [`Fold::check_end`] is then of no use.
    pub fn skip_to_chunk(&mut self, number: u32) {
        self.course.skip_to_chunk(number);
    }

    /// Whether the remaining chunks hold only keys after the range.
    pub fn is_past_range(&self) -> bool {
        self.course.last_key().zip(self.range.end.as_deref()).is_some_and(|(last, end)| last >= end)
    }

    /// The items of the next chunk of the base backup.
    ///
    /// Error: `Damaged` when it is not the next chunk of this base backup, or its keys are not above those
    /// of the chunk before.
    pub fn read_chunk(
        &mut self,
        object: &str,
        chunk: BaseBackupChunk,
    ) -> Result<Vec<KeyHistory>, ArchiveError> {
        let items = self.course.read_chunk(object, chunk)?.into_iter();
        Ok(items.filter(|item| self.range.contains(&item.key)).map(KeyHistory::from).collect())
    }

    /// Error: `Damaged`, for `object` the end of the base backup, when the chunks were not all that it counts.
    pub fn check_end(&self, object: &str) -> Result<(), ArchiveError> {
        self.course.check_end(object)
    }
}
