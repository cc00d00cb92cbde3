//! Compaction: combines several sorted runs into one, a file at a time.
//!
//! A compaction proceeds in ascending key order. Each output file replaces its key span in all
//! input runs and is placed in the oldest of them, in one atomic edit. An interrupted compaction
//! therefore loses nothing, and needs only one file's worth of extra space. A file that overlaps no
//! other input is not rewritten. A *purge* compacts one key range, and may share its runs with other
//! compactions, because only one file is written at a time.
//!
//! # Invariants
//!
//! - A file replaces exactly the inputs that it was made from. If those have changed in the
//!   meantime, the file is rebuilt.
//! - A tombstone is dropped only if no older run overlaps the range of its file.
//! - Once encryption is enabled, every file that is unencrypted or does not use the chosen keys is
//!   rewritten.

use super::cursor::{Merged, RunCursor, Source};
use super::plan::{self, Known};
use super::run_set::{Cut, Edit, Piece, Run, RunSet};
use super::span::{Span, are_of_one_kind};
use super::table::Table;
use super::writer::TableWriter;
use super::{FAILURES_MAX, Planted, Sizes, Tree, lock};
use crate::StorageError;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Rows that one call goes through at most: of removed keys nothing is written.
const STEP_ROWS: usize = 16 * 1024;
/// How many pieces of a run are examined to find one that need not be rewritten.
const CANDIDATE_PIECES_MAX: usize = 16;
/// The maximum number of files that a compaction leaves unchanged, not counting large ones.
const SMALL_PIECES_MAX: u64 = 512;
/// Each cut in a file counts as this many blocks of obsolete data, which bounds the number of pieces.
const CUT_BLOCKS: u64 = 16;

type Tables = RunSet<Arc<Table>>;
/// A piece, with the number of its run.
type PieceOfRun = (u64, Piece<Arc<Table>>);

/// The compactions in progress.
#[derive(Default)]
pub struct Compactions {
    /// Only purges have runs in common with others.
    compactions: Vec<Compaction>,
    last_id: u64,
    /// The file that is written.
    job: Option<Box<Job>>,
    /// How many files in a row could not be made.
    failures: u32,
}

/// A compaction of adjacent runs.
struct Compaction {
    id: u64,
    oldest: u64,
    newest: u64,
    /// The first key that is not compacted yet.
    next: Vec<u8>,
    /// The end of a purge's range.
    end: Option<Vec<u8>>,
    is_purge: bool,
    /// True once damage was found in it: its runs stay as they are.
    is_stuck: bool,
}

impl Compactions {
    /// Adds a compaction of whole runs, or a purge of a span.
    fn add(&mut self, oldest: u64, newest: u64, purged: Option<Span>) {
        self.last_id += 1;
        let (id, is_purge) = (self.last_id, purged.is_some());
        let Span { start: next, end } = purged.unwrap_or_default();
        self.compactions.push(Compaction {
            id,
            oldest,
            newest,
            next,
            end,
            is_purge,
            is_stuck: false,
        });
    }

    /// Adds the compactions that are due.
    fn plan(&mut self, run_set: &Tables, sizes: &Sizes) {
        let run = |run: &Arc<Run<Arc<Table>>>| {
            let (bytes, waste) = known(run, CUT_BLOCKS * sizes.block as u64);
            let is_plain = run.pieces.iter().any(|piece| piece.table.is_plain());
            Known { number: run.number, bytes, waste, is_busy: false, is_plain }
        };
        let mut runs: Vec<Known> = run_set.runs.iter().map(run).collect();
        loop {
            for run in &mut runs {
                let is_in =
                    |it: &Compaction| !it.is_purge && (it.oldest..=it.newest).contains(&run.number);
                run.is_busy = self.compactions.iter().any(is_in);
            }
            let Some((oldest, newest)) = plan::next(&runs, sizes.memory_table as u64 / 4) else {
                return;
            };
            self.add(oldest, newest, None);
        }
    }
}

impl Compaction {
    fn rest(&self) -> Span {
        Span { start: self.next.clone(), end: self.end.clone() }
    }

    fn runs<'a>(&self, run_set: &'a Tables) -> impl Iterator<Item = &'a Arc<Run<Arc<Table>>>> {
        let numbers = self.oldest..=self.newest;
        run_set.runs.iter().filter(move |run| numbers.contains(&run.number))
    }

    /// The input pieces within a span, by run.
    fn pieces(&self, run_set: &Tables, span: &Span) -> Vec<(u64, u64, Span)> {
        let pieces = |run: &Arc<Run<Arc<Table>>>| -> Vec<(u64, u64, Span)> {
            let of = |piece: &Piece<Arc<Table>>| {
                (run.number, piece.table.id().number, piece.span.common(span))
            };
            run.pieces_in(span).iter().map(of).collect()
        };
        self.runs(run_set).flat_map(pieces).collect()
    }
}

/// One output file of a compaction.
struct Job {
    compaction: u64,
    start: Vec<u8>,
    /// Where a file begins that stays as it is.
    stop: Option<Vec<u8>>,
    /// What it is made of.
    from: Arc<Tables>,
    merged: Merged<'static>,
    writer: Option<TableWriter>,
    /// No run is older.
    is_last: bool,
    drops_tombstones: bool,
}

/// What one call came to.
enum Step {
    /// There is more to do for this file.
    More(Box<Job>),
    Done,
}

/// The live and the obsolete bytes in the files of a run. Each further piece of a file adds `cut_bytes` to the latter.
fn known(run: &Run<Arc<Table>>, cut_bytes: u64) -> (u64, u64) {
    let mut tables = BTreeMap::new();
    for piece in &run.pieces {
        let (_, counts) =
            tables.entry(piece.table.id().number).or_insert((piece.table.id().len, 0));
        *counts += piece.table.bytes_in(&piece.span);
    }
    let bytes = tables.values().map(|(_, counts)| counts).sum();
    let waste: u64 = tables.values().map(|(len, counts)| len.saturating_sub(*counts)).sum();
    (bytes, waste + (run.pieces.len() - tables.len()) as u64 * cut_bytes)
}

impl Tree {
    /// Continues compacting. Returns false if there is nothing to compact.
    ///
    /// # Errors
    ///
    /// As [`Tree::flush`].
    pub fn compact(&self) -> Result<bool, StorageError> {
        self.usable()?;
        let mut compacting = lock(&self.compacting);
        if compacting.job.is_none() {
            compacting.plan(&self.shown().run_set, &self.sizes);
        }
        let Compactions { compactions, job, failures, .. } = &mut *compacting;
        let at = job.as_ref().map(|job| job.compaction);
        let done = match job.take() {
            Some(begun) => self.continue_compaction(compactions, begun),
            None => self.begin_file(compactions),
        };
        match &done {
            Ok(Some(Step::Done)) => *failures = 0,
            Ok(_) | Err(StorageError::Full { .. }) => {}
            Err(StorageError::Corrupt { .. }) => {
                // What is damaged goes on being read as far as it can be.
                let stuck = compactions
                    .iter_mut()
                    .filter(|compaction| at.is_none_or(|at| compaction.id == at));
                stuck.for_each(|compaction| compaction.is_stuck = true);
                compactions.retain(|compaction| !(compaction.is_stuck && compaction.is_purge));
            }
            Err(error) => {
                *failures += 1;
                if *failures >= FAILURES_MAX {
                    self.poison(error);
                }
            }
        }
        match self.noted(done)? {
            Some(Step::More(begun)) => *job = Some(begun),
            Some(Step::Done) => {}
            None => return Ok(false),
        }
        Ok(true)
    }

    /// Schedules the compaction of a span in a run and all newer ones, including those of full memtables.
    pub(super) fn schedule_purge(&self, oldest: u64, span: Span) {
        let newest = self.active_memtable() - 1;
        lock(&self.compacting).add(oldest, newest, Some(span));
    }

    /// Whether a purge is in progress, or waits for a flush.
    pub fn is_purging(&self) -> bool {
        lock(&self.compacting).compactions.iter().any(|compaction| compaction.is_purge)
    }

    /// Starts the next file of the smallest compaction; `None` if there is no compaction.
    fn begin_file(&self, compactions: &mut Vec<Compaction>) -> Result<Option<Step>, StorageError> {
        let shown = self.shown();
        let run_set = Arc::clone(&shown.run_set);
        // What is read most is what was written last.
        let bytes = |at: &usize| {
            let compaction = &compactions[*at];
            let span = if compaction.is_purge { compaction.rest() } else { Span::default() };
            let pieces = compaction.runs(&run_set).flat_map(|run| run.pieces_in(&span));
            pieces.map(|piece| piece.table.bytes_in(&piece.span.common(&span))).sum::<u64>()
        };
        let is_ready = |it: &Compaction| {
            let has_older_tables = shown.tables.iter().any(|table| table.number() <= it.newest);
            !(it.is_stuck || (it.is_purge && has_older_tables))
        };
        let able = (0..compactions.len()).filter(|at| is_ready(&compactions[*at]));
        let Some(at) = able.min_by_key(bytes) else { return Ok(None) };
        let compaction = &compactions[at];
        let rest = compaction.rest();
        if rest.is_empty() || compaction.pieces(&run_set, &rest).is_empty() {
            compactions.swap_remove(at);
            return Ok(Some(Step::Done));
        }
        let mut runs: Vec<_> = compaction.runs(&run_set).collect();
        let unchanged =
            if compaction.is_purge { None } else { self.alone(compaction, &run_set, &rest)? };
        let stop = match unchanged {
            Some((run, piece)) if piece.span.start <= rest.start => {
                let end = piece.span.end.clone();
                if run > compaction.oldest {
                    let span = piece.span.clone();
                    let cuts = vec![Cut { oldest: run, newest: run, span }];
                    let adds = vec![(compaction.oldest, piece)];
                    self.change(Edit { cuts, adds }, None, None)?;
                }
                pass(compactions, at, end);
                return Ok(Some(Step::Done));
            }
            found => found.map(|(_, piece)| piece.span.start).or(rest.end),
        };
        if self.planted == Some(Planted::OldestWins) {
            runs.reverse();
        }
        let span = Span { start: rest.start, end: stop.clone() };
        let mut sources = Vec::new();
        for run in runs {
            let cursor = RunCursor::new(Arc::clone(run), span.clone(), false, false)?;
            sources.push(Source::Run(cursor));
        }
        let older = || run_set.runs.iter().filter(|run| run.number < compaction.oldest);
        Ok(Some(Step::More(Box::new(Job {
            compaction: compaction.id,
            is_last: older().next().is_none(),
            drops_tombstones: older().all(|run| run.pieces_in(&span).is_empty()),
            start: span.start,
            stop,
            merged: Merged::new(sources, false),
            writer: None,
            from: run_set,
        }))))
    }

    /// The first piece of a compaction that is worth leaving unchanged, because no other run
    /// overlaps its span.
    fn alone(
        &self,
        compaction: &Compaction,
        run_set: &Tables,
        rest: &Span,
    ) -> Result<Option<PieceOfRun>, StorageError> {
        let mut first: Option<PieceOfRun> = None;
        let all: u64 = compaction.runs(run_set).map(|run| known(run, 0).0).sum();
        let enough = self.sizes.part().max(all / SMALL_PIECES_MAX).min(self.sizes.table / 4);
        let is_last = run_set.runs.last().is_none_or(|run| run.number >= compaction.oldest);
        for run in compaction.runs(run_set) {
            for piece in run.pieces_in(rest).iter().take(CANDIDATE_PIECES_MAX) {
                let span = piece.span.common(rest);
                if first.as_ref().is_some_and(|(_, first)| first.span.start <= span.start) {
                    break;
                }
                let bytes = piece.table.bytes_in(&span);
                let waste = piece.table.id().len.saturating_sub(bytes);
                let is_whole = bytes >= enough && waste <= bytes / 2 && !piece.table.is_plain();
                let others = compaction.runs(run_set).filter(|other| other.number != run.number);
                // Of removals, which stand together, nothing is left where no run is older.
                let is_of_use = || Ok(!is_last || piece.table.get(&span.start)? != Some(None));
                if is_whole
                    && others.into_iter().all(|other| other.pieces_in(&span).is_empty())
                    && is_of_use()?
                {
                    first = Some((run.number, Piece { table: Arc::clone(&piece.table), span }));
                    break;
                }
            }
        }
        Ok(first)
    }

    fn continue_compaction(
        &self,
        compactions: &mut Vec<Compaction>,
        mut job: Box<Job>,
    ) -> Result<Option<Step>, StorageError> {
        let Some(end) = self.write_rows(&mut job)? else { return Ok(Some(Step::More(job))) };
        let at = compactions.iter().position(|compaction| compaction.id == job.compaction);
        if let Some(at) = at
            && self.replace(&compactions[at], job, end.clone())?
        {
            pass(compactions, at, end);
        }
        Ok(Some(Step::Done))
    }

    /// Writes some rows; gives where the file ends, once it does.
    #[expect(clippy::option_option, reason = "it may end with the highest key of all")]
    fn write_rows(&self, job: &mut Job) -> Result<Option<Option<Vec<u8>>>, StorageError> {
        let enough = job.writer.as_ref().map_or(0, TableWriter::len) + self.sizes.step();
        for _ in 0..STEP_ROWS {
            let Some((key, value)) = job.merged.row() else { return Ok(Some(job.stop.clone())) };
            if let Some(writer) = &job.writer {
                let is_other_kind = || !are_of_one_kind(writer.last(), key);
                // What ends with its kind can be removed as a whole.
                if writer.len() >= self.sizes.table
                    || writer.len() >= self.sizes.table / 4 && is_other_kind()
                {
                    return Ok(Some(Some(key.to_vec())));
                }
                if writer.len() >= enough {
                    return Ok(None);
                }
            }
            if value.is_some() || !job.drops_tombstones {
                let writer = match &mut job.writer {
                    Some(writer) => writer,
                    none => none.insert(self.new_table(job.is_last)?),
                };
                writer.push(key, value)?;
            }
            job.merged.step()?;
        }
        Ok(None)
    }

    /// Puts the file of a job in place of what it was made of; false where that has changed.
    fn replace(
        &self,
        compaction: &Compaction,
        job: Box<Job>,
        end: Option<Vec<u8>>,
    ) -> Result<bool, StorageError> {
        let span = Span { start: job.start, end };
        let mut adds = Vec::new();
        if let Some(writer) = job.writer {
            let (table, span) = self.finish(writer)?;
            adds.push((compaction.oldest, Piece { table, span }));
        } else if compaction.pieces(&job.from, &span).is_empty() {
            return Ok(true);
        }
        let made: Vec<_> = adds.iter().map(|(_, piece)| piece.table.id()).collect();
        let is_as_it_was =
            compaction.pieces(&job.from, &span) == compaction.pieces(&self.shown().run_set, &span);
        let cut = Cut { oldest: compaction.oldest, newest: compaction.newest, span };
        let done = if is_as_it_was {
            self.change(Edit { cuts: vec![cut], adds }, None, None)
        } else {
            Ok(())
        };
        if done.is_err() || !is_as_it_was {
            lock(&self.unlisted).extend(made);
        }
        done.map(|()| is_as_it_was)
    }
}

/// Records that a compaction has finished all keys below the given one.
fn pass(compactions: &mut Vec<Compaction>, at: usize, end: Option<Vec<u8>>) {
    match end {
        Some(end) => compactions[at].next = end,
        None => drop(compactions.swap_remove(at)),
    }
}
