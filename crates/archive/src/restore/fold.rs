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
use crate::restore::read_order::ReadProgress;
use crate::restore::undo;
use meridian_model::KeyRange;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

/// Accumulates the changes of one partition while its segments are read.
#[derive(Debug, Clone)]
pub struct Fold {
    progress: ReadProgress,
    period_ms: Range<u64>,
    range: KeyRange,
    changed: BTreeMap<Vec<u8>, Writes>,
    memory_bytes: u64,
    /// For a rewind, the last commit time that counts.
    rewind_ms: Option<u64>,
}

impl Fold {
    /// Creates a fold that yields the state at `at_ms`, which must not precede the time of the base backup.
    pub fn at(base: BaseBackupEnd, at_ms: u64) -> Self {
        let next_ms = at_ms.saturating_add(1);
        Fold::between(base, next_ms..next_ms)
    }

    /// Creates a fold that yields the writes of a period. The base backup must not contain any of them.
    pub fn between(base: BaseBackupEnd, period_ms: Range<u64>) -> Self {
        let progress = ReadProgress::new(base);
        let range = KeyRange::full();
        Fold {
            progress,
            period_ms,
            range,
            changed: BTreeMap::new(),
            memory_bytes: 0,
            rewind_ms: None,
        }
    }

    /// Prepares the fold for [`KeyHistory::into_undo`]: every change committed up to `read_ms` counts, at the time when
    /// it was written.
    pub fn for_rewind(self, read_ms: u64) -> Self {
        Fold { rewind_ms: Some(read_ms), ..self }
    }

    /// Omits the keys outside `range`.
    pub fn within(self, range: KeyRange) -> Self {
        Fold { range, ..self }
    }

    /// Continues with the segments of the next generation, whose plan starts at `birth`.
    ///
    /// Fails with `Missing` if the parent's change log was not read to its end.
    pub fn enter_child(&mut self, birth: &BaseBackupEnd) -> Result<(), ArchiveError> {
        self.progress.enter_child(birth)
    }

    /// Adds the changes of the next segment; those that were added before are skipped.
    ///
    /// Fails with `Missing` if positions were skipped, or with `Damaged` if the segment belongs to another partition.
    pub fn add(&mut self, object: &str, segment: LogSegment) -> Result<(), ArchiveError> {
        let Fold { progress, period_ms, range, changed, memory_bytes, rewind_ms } = self;
        let end_ms = rewind_ms.map_or(period_ms.end, |ms| ms.saturating_add(1));
        progress.read_segment(object, segment, |mut change| {
            let commit_ms = change.commit_ms;
            let key_bytes = change.key.len();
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
                undo::record_write(writes, write, change.cause, period_ms);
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

    /// Skips the chunks before `number`. [`Fold::check_end`] must not be used afterwards.
    pub fn skip_to_chunk(&mut self, number: u32) {
        self.progress.skip_to_chunk(number);
    }

    /// Whether the remaining chunks hold only keys after the range.
    pub fn is_past_range(&self) -> bool {
        self.progress
            .last_key()
            .zip(self.range.end.as_deref())
            .is_some_and(|(last, end)| last >= end)
    }

    /// The items of the next chunk of the base backup.
    ///
    /// Fails with `Damaged` if this is not the next chunk of the base backup, or if its keys are not greater than those
    /// of the preceding chunk.
    pub fn read_chunk(
        &mut self,
        object: &str,
        chunk: BaseBackupChunk,
    ) -> Result<Vec<KeyHistory>, ArchiveError> {
        let items = self.progress.read_chunk(object, chunk)?.into_iter();
        Ok(items.filter(|item| self.range.contains(&item.key)).map(KeyHistory::from).collect())
    }

    /// Fails with `Damaged` if the chunks that were read do not match the totals in the base backup's end object, which
    /// `object` names.
    pub fn check_end(&self, object: &str) -> Result<(), ArchiveError> {
        self.progress.check_end(object)
    }
}
