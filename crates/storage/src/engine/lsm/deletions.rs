//! Finds the key ranges that deletions have made worth compacting, regardless of the sizes of the runs.
//!
//! A deletion is a small row that hides a value of any size, so the size of a run shows neither the wasted space
//! nor the time that scans lose.
//! Scans report the deleted keys that they skip, and a survey samples the files for hidden values. Both schedule
//! a *purge*: a compaction of one key range.
//!
//! # Invariants
//!
//! - A purge for scans is scheduled only after they have spent about its cost on that range.
//! - A purge for space frees at least half as many bytes as it writes, as far as the sample shows.
//! - Without further deletions, a survey is not repeated.
//!
//! Tested by `deletion_tests.rs`, and against a map by `tests.rs`.

use super::memtable::MemoryCursor;
use super::run_set::Piece;
use super::span::{Span, after};
use super::table::Table;
use super::{ReadState, Tree, bloom_filter, lock};
use crate::StorageError;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The ranges of deleted keys that are remembered.
const SKIPPED_RANGES_MAX: usize = 1024;
/// The ranges that one call of [`Tree::purge_skipped`] schedules.
const PURGES_MAX: usize = 32;
/// The rows of a piece that a survey reads.
const SAMPLES: u64 = 16;

/// The ranges without a live key that scans have crossed, by the key at which the scans entered them.
#[derive(Default)]
pub struct SkippedRanges(BTreeMap<Vec<u8>, Skipped>);

struct Skipped {
    lowest: Vec<u8>,
    highest: Vec<u8>,
    /// The number of rows that all scans together have skipped.
    rows: usize,
}

/// Counts the consecutive deleted keys that one scan skips.
pub struct SkipCounter<'t> {
    tree: &'t Tree,
    first: Vec<u8>,
    last: Vec<u8>,
    rows: usize,
}

impl<'t> SkipCounter<'t> {
    pub fn new(tree: &'t Tree) -> Self {
        SkipCounter { tree, first: Vec::new(), last: Vec::new(), rows: 0 }
    }

    pub fn skip(&mut self, key: &[u8]) {
        let end = if self.rows == 0 { &mut self.first } else { &mut self.last };
        end.clear();
        end.extend_from_slice(key);
        self.rows += 1;
    }

    /// Must be called when the scan reaches a live key or its end.
    #[inline]
    pub fn end_range(&mut self) {
        let rows = std::mem::take(&mut self.rows);
        if rows > 1 && rows >= self.tree.sizes.skipped_range_rows_min() {
            self.report(rows);
        }
    }

    fn report(&self, rows: usize) {
        // A scan may run backwards.
        let lowest = (&self.first).min(&self.last);
        let highest = (&self.first).max(&self.last);
        let SkippedRanges(ranges) = &mut *lock(&self.tree.skipped);
        if ranges.len() < SKIPPED_RANGES_MAX || ranges.contains_key(&self.first) {
            let new = || Skipped { lowest: lowest.clone(), highest: highest.clone(), rows: 0 };
            let range = ranges.entry(self.first.clone()).or_insert_with(new);
            range.rows = range.rows.saturating_add(rows);
            if range.lowest > *lowest {
                range.lowest.clone_from(lowest);
            }
            if range.highest < *highest {
                range.highest.clone_from(highest);
            }
        }
    }
}

/// The position of a survey, which proceeds from the newest run to the oldest, and in key order within each.
pub struct Survey {
    run: u64,
    next: Vec<u8>,
}

/// The location of the newer row that hides a row.
#[derive(PartialEq, Eq)]
enum HiddenBy {
    Memtable,
    File,
}

impl ReadState {
    /// The source, if any, that has a newer row of a key than the given run.
    fn hides(&self, key: &[u8], run: u64) -> Result<Option<HiddenBy>, StorageError> {
        let hash = bloom_filter::hash(key);
        for newer in self.run_set.runs.iter().take_while(|newer| newer.number > run) {
            if newer.get(key, hash)?.is_some() {
                return Ok(Some(HiddenBy::File));
            }
        }
        let is_in_memory = self.tables.iter().any(|table| table.get(key, u64::MAX).is_some());
        Ok(is_in_memory.then_some(HiddenBy::Memtable))
    }
}

impl Tree {
    /// Schedules the compaction of the ranges in which scans have skipped many deleted keys. If it returns true, there
    /// is work for [`Tree::flush`] and [`Tree::compact`]. Each such call may flush a memtable that is not full.
    pub fn purge_skipped(&self) -> bool {
        let read_state = self.read_state();
        let rows_min = self.sizes.skipped_rows_min();
        if self.is_purging() {
            return false;
        }
        let mut due = Vec::new();
        {
            let SkippedRanges(ranges) = &mut *lock(&self.skipped);
            let is_full = ranges.len() >= SKIPPED_RANGES_MAX;
            ranges.retain(|_, range| {
                let is_due = range.rows >= rows_min;
                if is_due && due.len() < PURGES_MAX {
                    due.push(Span {
                        start: range.lowest.clone(),
                        end: Some(after(&range.highest)),
                    });
                    return false;
                }
                // Halving the counts evicts rarely scanned ranges, and keeps the ranges that are crossed most often.
                range.rows >>= u32::from(is_full && !is_due);
                range.rows >= self.sizes.skipped_range_rows_min()
            });
        }
        let oldest = read_state.run_set.runs.last().map(|run| run.number);
        let oldest = oldest.or(read_state.tables.last().map(|table| table.number())).unwrap_or(0);
        let has_keys = |span: &Span| {
            let active = read_state.tables.first();
            active.is_some_and(|it| MemoryCursor::new(it, u64::MAX, span, false).key().is_some())
        };
        if due.iter().any(has_keys) {
            self.begin_persist();
        }
        let is_due = !due.is_empty();
        due.into_iter().for_each(|span| self.schedule_purge(oldest, span));
        is_due
    }

    /// Samples the next file, and schedules its compaction if newer rows hide much of it. A survey of all files begins
    /// if a key was deleted since the previous one began. Returns false if no survey is in progress.
    ///
    /// # Errors
    ///
    /// Returns the error of a failed read. The next call continues with the next file.
    pub fn survey(&self) -> Result<bool, StorageError> {
        let mut survey = lock(&self.surveying);
        if survey.is_none() && self.has_deletions.swap(false, Relaxed) {
            *survey = Some(Survey { run: u64::MAX, next: Vec::new() });
        }
        let Some(position) = survey.take() else { return Ok(false) };
        let read_state = self.read_state();
        let mut runs = read_state.run_set.runs.iter().filter(|run| run.number <= position.run);
        let found = runs.find_map(|run| {
            let first = if run.number == position.run { run.piece_of(&position.next) } else { 0 };
            Some((run.number, run.pieces.get(first)?))
        });
        let Some((run, piece)) = found else { return Ok(false) };
        *survey = match &piece.span.end {
            Some(end) => Some(Survey { run, next: end.clone() }),
            None => run.checked_sub(1).map(|run| Survey { run, next: Vec::new() }),
        };
        self.record_damage(self.examine(&read_state, run, piece)).map(|()| true)
    }

    fn examine(
        &self,
        read_state: &ReadState,
        run: u64,
        Piece { table, span }: &Piece<Arc<Table>>,
    ) -> Result<(), StorageError> {
        let bytes = table.bytes_in(span);
        let runs = || read_state.run_set.runs.iter();
        if bytes < self.sizes.file_bytes_min() / 4 {
            return Ok(());
        }
        let is_last = runs().all(|older| older.number >= run || older.pieces_in(span).is_empty());
        let mut obsolete = 0;
        let mut needs_flush = false;
        for sample in 0..SAMPLES {
            let Some((key, is_deleted)) = table.sample(span, sample, SAMPLES)? else { continue };
            let hidden = read_state.hides(&key, run)?;
            needs_flush |= hidden == Some(HiddenBy::Memtable);
            obsolete += u64::from(hidden.is_some() || is_deleted && is_last);
        }
        let newer = runs().filter(|newer| newer.number > run).flat_map(|it| it.pieces_in(span));
        let newer_bytes: u64 = newer.map(|it| it.table.bytes_in(&it.span.intersection(span))).sum();
        if 2 * obsolete >= SAMPLES && 3 * (bytes * obsolete / SAMPLES) >= bytes + newer_bytes {
            if needs_flush {
                self.begin_persist();
            }
            self.schedule_purge(run, span.clone());
        }
        Ok(())
    }
}
