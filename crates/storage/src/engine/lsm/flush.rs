//! Flushes memtables to table files.
//!
//! # Invariants
//!
//! - Memtables are flushed in the order in which they were written, so a crash leaves a prefix of
//!   the batches.

use super::memtable::{MemoryCursor, Memtable};
use super::run_set::{Edit, Piece};
use super::span::{Span, after, are_far_apart};
use super::table::Table;
use super::writer::TableWriter;
use super::{FAILURES_MAX, Tree, lock};
use crate::StorageError;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// A memtable that is being flushed.
pub struct Flush {
    table: Arc<Memtable>,
    /// The finished files, which are not in the manifest yet.
    created: Vec<Piece<Arc<Table>>>,
    writer: Option<Box<TableWriter>>,
    /// The first key that is not written yet, or `None` once all keys are written.
    next: Option<Vec<u8>>,
}

impl Tree {
    /// Continues flushing the oldest immutable memtable. Returns false if there is none.
    ///
    /// # Errors
    ///
    /// The caller can retry after [`StorageError::Full`], and after any other error until the tree is poisoned.
    pub fn flush(&self) -> Result<bool, StorageError> {
        self.check_not_poisoned()?;
        let mut flushing = lock(&self.flushing);
        let done = self.flush_some(&mut flushing);
        match &done {
            Ok(_) if flushing.is_none() => self.failures.store(0, Relaxed),
            Ok(_) | Err(StorageError::Full { .. }) => {}
            Err(error) => {
                if self.failures.fetch_add(1, Relaxed) + 1 >= FAILURES_MAX {
                    self.poison(error);
                }
            }
        }
        self.record_damage(done)
    }

    fn flush_some(&self, flushing: &mut Option<Flush>) -> Result<bool, StorageError> {
        if flushing.is_none() {
            *flushing = self.next_flush();
        }
        let is_due = flushing.is_some();
        self.continue_flush(flushing)?;
        Ok(is_due)
    }

    fn next_flush(&self) -> Option<Flush> {
        let read_state = self.read_state();
        let [_, .., oldest] = read_state.tables.as_slice() else { return None };
        let table = Arc::clone(oldest);
        let next = Some(Vec::new());
        Some(Flush { table, created: Vec::new(), writer: None, next })
    }

    /// Performs one step, and leaves the flush in `flushing` if it must be continued.
    fn continue_flush(&self, flushing: &mut Option<Flush>) -> Result<(), StorageError> {
        let Some(mut flush) = flushing.take() else { return Ok(()) };
        if let Err(error) = self.write_some(&mut flush) {
            // The next attempt starts over, so the finished files are discarded.
            lock(&self.unlisted).extend(flush.created.iter().map(|piece| piece.table.id()));
            return Err(error);
        }
        if flush.next.is_some() {
            *flushing = Some(flush);
            return Ok(());
        }
        let number = flush.table.number();
        let adds = flush.created.iter().map(|piece| (number, piece.clone())).collect();
        let done = self.apply_edit(Edit { cuts: Vec::new(), adds }, None, Some(number));
        if done.is_err() {
            *flushing = Some(flush);
        }
        done
    }

    /// Writes some rows. A file ends where other keys are likely to be inserted later, because
    /// compaction does not rewrite files that overlap no others, such as those of change logs and
    /// restores.
    fn write_some(&self, flush: &mut Flush) -> Result<(), StorageError> {
        let Some(start) = flush.next.take() else { return Ok(()) };
        let mut writer = match flush.writer.take() {
            Some(writer) => writer,
            None => Box::new(self.new_table(false)?),
        };
        let step_end = writer.len() + self.sizes.step_bytes();
        let span = Span { start, end: None };
        let mut cursor = MemoryCursor::new(&flush.table, u64::MAX, &span, false);
        while let Some(key) = cursor.key() {
            if writer.len() >= step_end {
                flush.next = Some(after(writer.last()));
                flush.writer = Some(writer);
                return Ok(());
            }
            if writer.len() >= self.sizes.file_bytes_min() && are_far_apart(writer.last(), key) {
                flush.next = Some(key.to_vec());
                break;
            }
            writer.push(key, cursor.value())?;
            cursor.step();
        }
        let (table, span) = self.finish(*writer)?;
        flush.created.push(Piece { table, span });
        Ok(())
    }
}
