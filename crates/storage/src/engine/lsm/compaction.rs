//! Compaction: combines several sorted runs into one, a file at a time.
//!
//! A compaction proceeds in ascending key order. Each output file replaces its key span in all
//! input runs and is placed in the oldest of them, in one atomic edit. An interrupted compaction
//! therefore loses nothing, and needs only one file's worth of extra space. A file among whose keys no
//! other input has any is not rewritten. A *purge* compacts one key range, and may share its runs with
//! other compactions, because only one file is written at a time.
//!
//! # Invariants
//!
//! - A file replaces exactly the inputs that it was made from. If those have changed in the
//!   meantime, the file is rebuilt.
//! - A tombstone is dropped only if no older run overlaps the range of its file.
//! - Once encryption is enabled, every file that is unencrypted or does not use the chosen keys is
//!   rewritten.

use super::cursor::{Merged, RunCursor, Source};
use super::plan::{self, RunStats};
use super::run_set::{Cut, Edit, Piece, Run, RunSet};
use super::span::{Span, have_same_prefix};
use super::table::{Caching, Table};
use super::writer::TableWriter;
use super::{FAILURES_MAX, Planted, Sizes, Tree, lock};
use crate::StorageError;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The most rows that one call reads. A byte limit would not suffice, because dropped tombstones write nothing.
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
    /// The output file in progress.
    job: Option<Box<Job>>,
    /// The number of consecutive failures to write a file.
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
    /// Set once damage was found in the inputs. The runs then stay unchanged.
    is_stuck: bool,
}

impl Compactions {
    /// Adds a compaction of whole runs, or a purge of a span.
    fn add(&mut self, oldest: u64, newest: u64, purged: Option<Span>) {
        self.last_id += 1;
        let id = self.last_id;
        let is_purge = purged.is_some();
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
            let (bytes, obsolete_bytes) = run_sizes(run, CUT_BLOCKS * sizes.block as u64);
            let needs_encryption = run.pieces.iter().any(|piece| piece.table.needs_encryption());
            RunStats { number: run.number, bytes, obsolete_bytes, is_busy: false, needs_encryption }
        };
        let mut runs: Vec<RunStats> = run_set.runs.iter().map(run).collect();
        loop {
            for run in &mut runs {
                let includes_run =
                    |it: &Compaction| !it.is_purge && (it.oldest..=it.newest).contains(&run.number);
                run.is_busy = self.compactions.iter().any(includes_run);
            }
            let Some((oldest, newest)) = plan::next(&runs, sizes.memtable as u64 / 4) else {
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
                (run.number, piece.table.id().number, piece.span.intersection(span))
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
    /// The first key that the job must not write: the start of a file that is left unchanged, or the end of a purge.
    stop: Option<Vec<u8>>,
    /// The runs as they were when the job began.
    inputs: Arc<Tables>,
    merged: Merged<'static>,
    writer: Option<TableWriter>,
    /// Whether the output belongs to the oldest run of the tree.
    is_last: bool,
    drops_tombstones: bool,
}

/// The outcome of one compaction step.
enum Step {
    /// The output file is not finished yet.
    More(Box<Job>),
    Done,
}

/// The live and the obsolete bytes in the files of a run. Each further piece of a file adds `cut_bytes` to the latter.
fn run_sizes(run: &Run<Arc<Table>>, cut_bytes: u64) -> (u64, u64) {
    let mut tables = BTreeMap::new();
    for piece in &run.pieces {
        let (_, live) = tables.entry(piece.table.id().number).or_insert((piece.table.id().len, 0));
        *live += piece.table.bytes_in(&piece.span);
    }
    let bytes = tables.values().map(|(_, live)| live).sum();
    let obsolete_bytes: u64 = tables.values().map(|(len, live)| len.saturating_sub(*live)).sum();
    (bytes, obsolete_bytes + (run.pieces.len() - tables.len()) as u64 * cut_bytes)
}

/// Whether any of the runs has a value or a tombstone in a span. The spans of their pieces do not show that: one small
/// file with the latest writes to several tables spans every table in between, however large.
fn has_any_key<'a>(
    runs: impl Iterator<Item = &'a Arc<Run<Arc<Table>>>>,
    span: &Span,
) -> Result<bool, StorageError> {
    for run in runs {
        if RunCursor::new(Arc::clone(run), span.clone(), false, Caching::Uncached)?.key().is_some()
        {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Tree {
    /// Continues compacting. Returns false if there is nothing to compact.
    ///
    /// # Errors
    ///
    /// As [`Tree::flush`].
    pub fn compact(&self) -> Result<bool, StorageError> {
        self.check_not_poisoned()?;
        let mut compacting = lock(&self.compacting);
        if compacting.job.is_none() {
            compacting.plan(&self.read_state().run_set, &self.sizes);
        }
        let Compactions { compactions, job, failures, .. } = &mut *compacting;
        let current_id = job.as_ref().map(|job| job.compaction);
        let done = match job.take() {
            Some(current) => self.continue_compaction(compactions, current),
            None => self.begin_file(compactions),
        };
        match &done {
            Ok(Some(Step::Done)) => *failures = 0,
            Ok(_) | Err(StorageError::Full { .. }) => {}
            Err(StorageError::Corrupt { .. }) => {
                // The damaged runs stay in place, so that their intact parts remain readable.
                let stuck = compactions
                    .iter_mut()
                    .filter(|compaction| current_id.is_none_or(|id| compaction.id == id));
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
        match self.record_damage(done)? {
            Some(Step::More(current)) => *job = Some(current),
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
        let read_state = self.read_state();
        let run_set = Arc::clone(&read_state.run_set);
        // The smallest compaction goes first, because it has the newest data, which is read most.
        let bytes = |index: &usize| {
            let compaction = &compactions[*index];
            let span = if compaction.is_purge { compaction.rest() } else { Span::default() };
            let pieces = compaction.runs(&run_set).flat_map(|run| run.pieces_in(&span));
            pieces.map(|piece| piece.table.bytes_in(&piece.span.intersection(&span))).sum::<u64>()
        };
        let is_ready = |it: &Compaction| {
            let has_older_tables =
                read_state.tables.iter().any(|table| table.number() <= it.newest);
            !(it.is_stuck || (it.is_purge && has_older_tables))
        };
        let ready = (0..compactions.len()).filter(|index| is_ready(&compactions[*index]));
        let Some(index) = ready.min_by_key(bytes) else { return Ok(None) };
        let compaction = &compactions[index];
        let rest = compaction.rest();
        if rest.is_empty() || compaction.pieces(&run_set, &rest).is_empty() {
            compactions.swap_remove(index);
            return Ok(Some(Step::Done));
        }
        let mut runs: Vec<_> = compaction.runs(&run_set).collect();
        let unchanged = if compaction.is_purge {
            None
        } else {
            self.first_isolated_piece(compaction, &run_set, &rest)?
        };
        let stop = match unchanged {
            Some((run, piece)) if piece.span.start <= rest.start => {
                let end = piece.span.end.clone();
                // The other pieces have no keys in the span, so cutting them loses nothing.
                if run > compaction.oldest || compaction.pieces(&run_set, &piece.span).len() > 1 {
                    let span = piece.span.clone();
                    let cuts =
                        vec![Cut { oldest: compaction.oldest, newest: compaction.newest, span }];
                    let adds = vec![(compaction.oldest, piece)];
                    self.apply_edit(Edit { cuts, adds }, None, None)?;
                }
                advance(compactions, index, end);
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
            let cursor = RunCursor::new(Arc::clone(run), span.clone(), false, Caching::Uncached)?;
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
            inputs: run_set,
        }))))
    }

    /// The first piece of a compaction that is worth leaving unchanged, because no other run
    /// has a key in its span.
    fn first_isolated_piece(
        &self,
        compaction: &Compaction,
        run_set: &Tables,
        rest: &Span,
    ) -> Result<Option<PieceOfRun>, StorageError> {
        let mut first: Option<PieceOfRun> = None;
        let all: u64 = compaction.runs(run_set).map(|run| run_sizes(run, 0).0).sum();
        let bytes_min =
            self.sizes.file_bytes_min().max(all / SMALL_PIECES_MAX).min(self.sizes.table / 4);
        let is_last = run_set.runs.last().is_none_or(|run| run.number >= compaction.oldest);
        for run in compaction.runs(run_set) {
            for piece in run.pieces_in(rest).iter().take(CANDIDATE_PIECES_MAX) {
                let span = piece.span.intersection(rest);
                if first.as_ref().is_some_and(|(_, first)| first.span.start <= span.start) {
                    break;
                }
                let bytes = piece.table.bytes_in(&span);
                let obsolete_bytes = piece.table.id().len.saturating_sub(bytes);
                let is_reusable = bytes >= bytes_min
                    && obsolete_bytes <= bytes / 2
                    && !piece.table.needs_encryption();
                let others = compaction.runs(run_set).filter(|other| other.number != run.number);
                // A piece that begins with a tombstone probably has more, which a rewrite drops if no run is older.
                let is_worth_keeping =
                    || Ok(!is_last || piece.table.get(&span.start)? != Some(None));
                if is_reusable && !has_any_key(others, &span)? && is_worth_keeping()? {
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
        let index = compactions.iter().position(|compaction| compaction.id == job.compaction);
        if let Some(index) = index
            && self.replace(&compactions[index], job, end.clone())?
        {
            advance(compactions, index, end);
        }
        Ok(Some(Step::Done))
    }

    /// Writes one step's rows. Returns the end key of the file once the file is complete.
    #[expect(clippy::option_option, reason = "it may end with the highest key of all")]
    fn write_rows(&self, job: &mut Job) -> Result<Option<Option<Vec<u8>>>, StorageError> {
        let step_end = job.writer.as_ref().map_or(0, TableWriter::len) + self.sizes.step_bytes();
        for _ in 0..STEP_ROWS {
            let Some((key, value)) = job.merged.row() else { return Ok(Some(job.stop.clone())) };
            if let Some(writer) = &job.writer {
                let has_other_prefix = || !have_same_prefix(writer.last(), key);
                // A file that ends at a key prefix boundary can be removed whole when its table or partition is deleted.
                if writer.len() >= self.sizes.table
                    || writer.len() >= self.sizes.table / 4 && has_other_prefix()
                {
                    return Ok(Some(Some(key.to_vec())));
                }
                if writer.len() >= step_end {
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

    /// Replaces a job's inputs with its output file. Returns false if the inputs have changed meanwhile.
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
        } else if compaction.pieces(&job.inputs, &span).is_empty() {
            return Ok(true);
        }
        let created: Vec<_> = adds.iter().map(|(_, piece)| piece.table.id()).collect();
        let is_unchanged = compaction.pieces(&job.inputs, &span)
            == compaction.pieces(&self.read_state().run_set, &span);
        let cut = Cut { oldest: compaction.oldest, newest: compaction.newest, span };
        let done = if is_unchanged {
            self.apply_edit(Edit { cuts: vec![cut], adds }, None, None)
        } else {
            Ok(())
        };
        if done.is_err() || !is_unchanged {
            lock(&self.unlisted).extend(created);
        }
        done.map(|()| is_unchanged)
    }
}

/// Records that a compaction has finished all keys below the given one.
fn advance(compactions: &mut Vec<Compaction>, index: usize, end: Option<Vec<u8>>) {
    match end {
        Some(end) => {
            debug_assert!(compactions[index].next < end, "a compaction must advance in key order");
            compactions[index].next = end;
        }
        None => drop(compactions.swap_remove(index)),
    }
}
