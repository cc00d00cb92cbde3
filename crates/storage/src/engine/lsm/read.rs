//! Reads from a tree, at its latest state or at a snapshot.
//!
//! # Invariants
//!
//! - A view retains the files and memtables that existed when it was taken. Of later writes, it
//!   retains only those that go into the memtable that was active then.

use super::cursor::{Merged, RunCursor, Source};
use super::deletions::SkipCounter;
use super::memtable::MemoryCursor;
use super::run_set::Run;
use super::span::Span;
use super::table::{Caching, Table};
use super::{ReadState, Tree, bloom_filter};
use crate::StorageError;
use crate::engine::{Control, Range, View, Visit};
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Run<Arc<Table>> {
    /// The row of a key with this hash, if the run has one: a value, or a deletion.
    #[inline]
    pub(super) fn get(
        &self,
        key: &[u8],
        hash: u64,
    ) -> Result<Option<Option<Vec<u8>>>, StorageError> {
        match self.pieces.get(self.piece_of(key)) {
            Some(piece)
                if piece.span.start.as_slice() <= key && piece.table.may_contain(hash)? =>
            {
                piece.table.get(key)
            }
            Some(_) | None => Ok(None),
        }
    }
}

impl ReadState {
    fn get(&self, key: &[u8], upto: u64) -> Result<Option<Vec<u8>>, StorageError> {
        for table in &self.tables {
            if let Some(value) = table.get(key, upto) {
                return Ok(value);
            }
        }
        let hash = bloom_filter::hash(key);
        for run in &self.run_set.runs {
            if let Some(value) = run.get(key, hash)? {
                return Ok(value);
            }
        }
        Ok(None)
    }

    fn scan(
        &self,
        tree: &Tree,
        range: &Range,
        upto: u64,
        visit: Visit<'_>,
    ) -> Result<(), StorageError> {
        let span = Span::of(range);
        if span.is_empty() {
            return Ok(());
        }
        let in_memory = self.tables.iter().filter(|table| !table.is_empty());
        let mut sources: Vec<Source<'_>> = in_memory
            .map(|table| Source::Memory(MemoryCursor::new(table, upto, &span, range.reverse)))
            .collect();
        for run in self.run_set.runs.iter().filter(|run| !run.pieces_in(&span).is_empty()) {
            let cursor =
                RunCursor::new(Arc::clone(run), span.clone(), range.reverse, Caching::Cached)?;
            sources.push(Source::Run(cursor));
        }
        let mut merged = Merged::new(sources, range.reverse);
        let mut deleted = SkipCounter::new(tree);
        while let Some((key, value)) = merged.row() {
            if let Some(value) = value {
                deleted.end_range();
                if visit(key, value) == Control::Break(()) {
                    break;
                }
            } else {
                deleted.skip(key);
            }
            merged.step()?;
        }
        deleted.end_range();
        Ok(())
    }
}

impl Tree {
    /// The newest value of a key.
    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        // The sequence number is read second. Otherwise a file could contain batches that are later than that number.
        let read_state = self.read_state();
        self.record_damage(read_state.get(key, self.visible.load(Ordering::Acquire)))
    }

    /// Visits the keys and values of a range as they are now.
    pub fn scan(&self, range: &Range, visit: Visit<'_>) -> Result<(), StorageError> {
        let read_state = self.read_state();
        self.record_damage(read_state.scan(
            self,
            range,
            self.visible.load(Ordering::Acquire),
            visit,
        ))
    }

    /// Opens a view of the current state.
    pub fn view(self: &Arc<Self>) -> TreeView {
        let read_state = self.read_state();
        TreeView { upto: self.visible.load(Ordering::Acquire), read_state, tree: Arc::clone(self) }
    }
}

/// An immutable snapshot of a tree.
pub struct TreeView {
    read_state: Arc<ReadState>,
    upto: u64,
    tree: Arc<Tree>,
}

impl View for TreeView {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        self.tree.record_damage(self.read_state.get(key, self.upto))
    }

    fn scan(&self, range: Range, visit: Visit<'_>) -> Result<(), StorageError> {
        self.tree.record_damage(self.read_state.scan(&self.tree, &range, self.upto, visit))
    }
}
