//! Iterators over the keys of one run, and over several sources merged.
//!
//! # Invariants
//!
//! - Keys are returned in order, each once, with the entry from the newest source.
//!
//! Tested through the tree, against a map.

use super::block::{Block, RowOffsets};
use super::memtable::MemoryCursor;
use super::run_set::Run;
use super::span::{KeyPrefix, Span, key_prefix};
use super::table::{Caching, Table};
use crate::StorageError;
use std::cmp::Ordering;
use std::sync::Arc;

/// Iterates over the keys of a run within a span.
pub struct RunCursor {
    run: Arc<Run<Arc<Table>>>,
    span: Span,
    is_reverse: bool,

    caching: Caching,
    /// The index of the current piece. At the end, it equals the number of pieces.
    piece: usize,
    /// The intersection of the current piece's span with `span`.
    within: Span,
    section: usize,
    index: Arc<Block>,
    index_row: usize,
    block: Arc<Block>,
    /// The rows of the block that lie in `within`.
    rows: std::ops::Range<usize>,
    row: usize,
    /// The offsets of the current row.
    offsets: RowOffsets,
}

impl RunCursor {
    /// Begins at the first key of the span, or at the last one.
    pub fn new(
        run: Arc<Run<Arc<Table>>>,
        span: Span,
        is_reverse: bool,
        caching: Caching,
    ) -> Result<RunCursor, StorageError> {
        let pieces = run.pieces_in(&span).len();
        let first = run.piece_of(&span.start);
        let piece = if is_reverse { first + pieces } else { first };
        let mut cursor = RunCursor {
            run,
            span,
            is_reverse,
            caching,
            piece,
            within: Span::default(),
            section: 0,
            index: Arc::default(),
            index_row: 0,
            block: Arc::default(),
            rows: 0..0,
            row: 0,
            offsets: RowOffsets::default(),
        };
        if is_reverse {
            cursor.enter_previous_piece()?;
        } else {
            cursor.enter_piece()?;
        }
        cursor.offsets = cursor.block.locate(cursor.row).unwrap_or_default();
        Ok(cursor)
    }

    /// The current key, or `None` at the end.
    pub fn key(&self) -> Option<&[u8]> {
        (self.piece < self.run.pieces.len()).then(|| self.block.key_at(self.offsets))
    }

    /// The current value, or `None` for a tombstone.
    pub fn value(&self) -> Option<&[u8]> {
        self.block.value_at(self.offsets)
    }

    /// Advances to the next key.
    pub fn step(&mut self) -> Result<(), StorageError> {
        self.advance()?;
        self.offsets = self.block.locate(self.row).unwrap_or_default();
        Ok(())
    }

    fn advance(&mut self) -> Result<(), StorageError> {
        if !self.is_reverse {
            self.row += 1;
            if self.row < self.rows.end {
                return Ok(());
            }
        } else if self.row > self.rows.start {
            self.row -= 1;
            return Ok(());
        }
        let Some(piece) = self.run.pieces.get(self.piece) else { return Ok(()) };
        let table = Arc::clone(&piece.table);
        if self.is_reverse {
            if self.find_row_before(&table)? { Ok(()) } else { self.enter_previous_piece() }
        } else if self.find_row(&table)? {
            Ok(())
        } else {
            self.piece += 1;
            self.enter_piece()
        }
    }

    fn end(&mut self) {
        self.piece = self.run.pieces.len();
        self.index = Arc::default();
        self.block = Arc::default();
    }

    fn load_block(&mut self, table: &Table) -> Result<(), StorageError> {
        self.block = if self.index_row < self.index.count() {
            table.block(table.location(self.index.row(self.index_row))?, self.caching)?
        } else {
            Arc::default()
        };
        let block = &self.block;
        let count = self.block.count();
        let is_below = |end: &Vec<u8>| block.row(count.saturating_sub(1)).0 < end.as_slice();
        let first = if block.row(0).0 < self.within.start.as_slice() {
            block.seek(&self.within.start)
        } else {
            0
        };
        let end = self.within.end.as_ref().filter(|end| !is_below(end));
        self.rows = first..end.map_or(count, |end| block.seek(end));
        Ok(())
    }

    /// Moves to the first key within the span, in the current piece or a later one.
    fn enter_piece(&mut self) -> Result<(), StorageError> {
        while let Some(piece) = self.run.pieces.get(self.piece) {
            self.within = piece.span.intersection(&self.span);
            if self.within.is_empty() {
                break;
            }
            let table = Arc::clone(&piece.table);
            self.section = table.section_of(&self.within.start);
            self.index = table.index(self.section)?;
            self.index_row = self.index.seek(&self.within.start);
            self.load_block(&table)?;
            self.row = self.rows.start;
            if self.find_row(&table)? {
                return Ok(());
            }
            self.piece += 1;
        }
        self.end();
        Ok(())
    }

    /// Advances to a row within the span, in this block or a later one. Returns false if the piece ends first.
    fn find_row(&mut self, table: &Table) -> Result<bool, StorageError> {
        while self.row >= self.rows.end {
            if self.rows.end < self.block.count() {
                return Ok(false);
            }
            self.index_row += 1;
            if self.index_row >= self.index.count() {
                self.section += 1;
                if self.section >= table.sections() {
                    return Ok(false);
                }
                self.index = table.index(self.section)?;
                self.index_row = 0;
            }
            self.load_block(table)?;
            self.row = self.rows.start;
        }
        Ok(true)
    }

    /// Moves to the last key within the span in the preceding pieces.
    fn enter_previous_piece(&mut self) -> Result<(), StorageError> {
        while let Some(before) = self.piece.checked_sub(1) {
            self.piece = before;
            let Some(piece) = self.run.pieces.get(before) else { break };
            self.within = piece.span.intersection(&self.span);
            if self.within.is_empty() {
                break;
            }
            let table = Arc::clone(&piece.table);
            // Seek to the first row after the span, and then step back by one.
            let end = self.within.end.clone();
            self.section = end.as_ref().map_or(table.sections(), |end| table.section_of(end));
            self.index = table.index(self.section)?;
            self.index_row = end.as_ref().map_or(0, |end| self.index.seek(end));
            self.load_block(&table)?;
            self.row = self.rows.end;
            if self.find_row_before(&table)? {
                return Ok(());
            }
        }
        self.end();
        Ok(())
    }

    /// Steps back by one row. Returns false if the piece has no earlier row within the span.
    fn find_row_before(&mut self, table: &Table) -> Result<bool, StorageError> {
        while self.row <= self.rows.start {
            if self.rows.start > 0 {
                return Ok(false);
            }
            while self.index_row == 0 {
                let Some(section) = self.section.checked_sub(1) else { return Ok(false) };
                self.index = table.index(section)?;
                self.section = section;
                self.index_row = self.index.count();
            }
            self.index_row -= 1;
            self.load_block(table)?;
            self.row = self.rows.end;
        }
        self.row -= 1;
        Ok(true)
    }
}

/// An input of a [`Merged`] iterator.
pub enum Source<'a> {
    /// A memtable.
    Memory(MemoryCursor<'a>),
    Run(RunCursor),
}

impl Source<'_> {
    fn key(&self) -> Option<&[u8]> {
        match self {
            Source::Memory(cursor) => cursor.key(),
            Source::Run(cursor) => cursor.key(),
        }
    }

    fn value(&self) -> Option<&[u8]> {
        match self {
            Source::Memory(cursor) => cursor.value(),
            Source::Run(cursor) => cursor.value(),
        }
    }

    fn step(&mut self) -> Result<(), StorageError> {
        match self {
            Source::Memory(cursor) => {
                cursor.step();
                Ok(())
            }
            Source::Run(cursor) => cursor.step(),
        }
    }
}

/// Merges several sources, which are ordered newest first.
pub struct Merged<'a> {
    sources: Vec<Source<'a>>,
    /// A binary min-heap of the indexes of the unfinished sources. Each comes with the prefix of its current key, which
    /// decides most comparisons.
    heap: Vec<(KeyPrefix, usize)>,
    is_reverse: bool,
}

impl<'a> Merged<'a> {
    /// Starts at the first key of any source.
    pub fn new(sources: Vec<Source<'a>>, is_reverse: bool) -> Merged<'a> {
        let entry =
            |(index, source): (usize, &Source<'_>)| Some((key_prefix(source.key()?), index));
        let heap = sources.iter().enumerate().filter_map(entry).collect();
        let mut merged = Merged { sources, heap, is_reverse };
        for index in (0..merged.heap.len() / 2).rev() {
            merged.sift_down(index);
        }
        merged
    }

    /// Orders two heap entries by key, with the newer source first among equal keys. The flag is true for equal keys.
    fn compare(&self, one: usize, other: usize) -> (Ordering, bool) {
        let (one_head, one) = self.heap[one];
        let (other_head, other) = self.heap[other];
        let keys = || self.sources[one].key().cmp(&self.sources[other].key());
        let order = one_head.cmp(&other_head).then_with(keys);
        let order = if self.is_reverse { order.reverse() } else { order };
        (order.then(one.cmp(&other)), order == Ordering::Equal)
    }

    /// The smaller child of a heap entry, if it has children.
    fn smaller_child(&self, index: usize) -> Option<usize> {
        let left = 2 * index + 1;
        let right = 2 * index + 2;
        if right < self.heap.len() && self.compare(right, left).0 == Ordering::Less {
            return Some(right);
        }
        (left < self.heap.len()).then_some(left)
    }

    fn sift_down(&mut self, mut index: usize) {
        while let Some(child) = self.smaller_child(index) {
            if self.compare(index, child).0 == Ordering::Less {
                return;
            }
            self.heap.swap(index, child);
            index = child;
        }
    }

    /// The current key and its value, which is `None` for a tombstone. Returns `None` at the end.
    pub fn row(&self) -> Option<(&[u8], Option<&[u8]>)> {
        let source = &self.sources[self.heap.first()?.1];
        source.key().map(|key| (key, source.value()))
    }

    /// Advances to the next key.
    pub fn step(&mut self) -> Result<(), StorageError> {
        // Skip the rows that older sources have for the same key.
        while let Some(child) = self.smaller_child(0)
            && self.compare(0, child).1
        {
            self.step_one(child)?;
        }
        if self.heap.is_empty() { Ok(()) } else { self.step_one(0) }
    }

    fn step_one(&mut self, index: usize) -> Result<(), StorageError> {
        let source = &mut self.sources[self.heap[index].1];
        source.step()?;
        match source.key() {
            Some(key) => self.heap[index].0 = key_prefix(key),
            None => drop(self.heap.swap_remove(index)),
        }
        self.sift_down(index);
        Ok(())
    }
}
