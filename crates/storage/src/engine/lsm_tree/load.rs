//! Bulk loading: atomically replaces some key ranges of a tree with table files built from sorted
//! rows.
//!
//! # Invariants
//!
//! - Nothing changes until all new files are durable. A single manifest record then installs them.

use super::run_set::{Cut, Edit, Piece};
use super::span::{Span, are_of_one_kind};
use super::table::Table;
use super::writer::TableWriter;
use super::{Tree, lock};
use crate::{Range, StorageError};
use std::sync::Arc;

/// What is put in place of ranges. Nobody else may write to them until it is done.
pub struct Load {
    tree: Arc<Tree>,
    ranges: Vec<Span>,
    writer: Option<TableWriter>,
    made: Vec<Piece<Arc<Table>>>,
    /// True once rows were lost: there was no room for them.
    is_broken: bool,
}

impl Tree {
    /// Begins to replace ranges.
    pub fn load(self: &Arc<Self>, ranges: &[Range]) -> Load {
        let ranges = ranges.iter().map(Span::of).filter(|span| !span.is_empty()).collect();
        Load { tree: Arc::clone(self), ranges, writer: None, made: Vec::new(), is_broken: false }
    }

    /// A writer of the next table file.
    pub(super) fn new_table(&self, is_packed: bool) -> Result<TableWriter, StorageError> {
        let (number, change) = {
            let mut list = lock(&self.list);
            (list.next_table(), list.change())
        };
        TableWriter::create(&self.files, number, change, &self.sizes, is_packed)
    }
}

impl Load {
    /// Adds a row behind all others.
    ///
    /// # Errors
    ///
    /// Those of the disk. Rows that are not in order, or outside of the ranges, are a defect of the caller.
    pub fn push(&mut self, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        // A file that spans two kinds overlaps the other loads, so compaction would rewrite them instead of moving them.
        let is_full = |writer: &TableWriter| {
            writer.len() >= self.tree.sizes.table
                || writer.len() >= self.tree.sizes.part() && !are_of_one_kind(writer.last(), key)
        };
        if self.writer.as_ref().is_some_and(is_full) {
            self.end_table()?;
        }
        let writer = match &mut self.writer {
            Some(writer) => writer,
            none => none.insert(self.tree.new_table(false)?.syncing_each_write()),
        };
        self.is_broken = true;
        debug_assert!(writer.rows() == 0 || writer.last() < key, "rows come in order");
        debug_assert!(self.ranges.iter().any(|range| range.contains(key)), "only of the ranges");
        writer.push(key, Some(value))?;
        self.is_broken = false;
        Ok(())
    }

    fn end_table(&mut self) -> Result<(), StorageError> {
        if let Some(writer) = self.writer.take() {
            self.is_broken = true;
            let (made, span) = writer.finish()?;
            self.made.push(Piece { table: Table::open(&self.tree.files, made)?, span });
            self.is_broken = false;
        }
        Ok(())
    }

    /// Puts the rows in place, durably, with what the owner keeps from now on.
    ///
    /// # Errors
    ///
    /// [`StorageError::Full`]: it may be tried again. When rows were lost for want of room, that fails too.
    pub fn finish(&mut self, mark: Option<Vec<u8>>) -> Result<(), StorageError> {
        if self.is_broken {
            return Err(self.tree.files.lost("rows were lost because the disk was full"));
        }
        self.end_table()?;
        self.tree.files.sync_names()?;
        // What stands in memory of these ranges has to be in files to be cut out.
        let run = self.tree.persist()?;
        let whole = |span: &Span| Cut { oldest: 0, newest: run, span: span.clone() };
        let cuts = self.ranges.iter().map(whole).collect();
        let adds = self.made.iter().map(|piece| (run, piece.clone())).collect();
        // A compaction compares its inputs with the visible state, which it must not do while that
        // state is about to change.
        let compacting = lock(&self.tree.compacting);
        self.tree.change(Edit { cuts, adds }, mark, None)?;
        drop(compacting);
        self.made.clear();
        Ok(())
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        lock(&self.tree.unlisted).extend(self.made.iter().map(|piece| piece.table.id()));
    }
}
