//! Bulk loading: atomically replaces some key ranges of a tree with table files built from sorted
//! rows.
//!
//! # Invariants
//!
//! - Nothing changes until all new files are durable. A single manifest record then installs them.
//!
//! Tested below, and against a map by `tests.rs`.

use super::run_set::{Cut, Edit, Piece};
use super::span::{Span, have_same_prefix};
use super::table::Table;
use super::writer::TableWriter;
use super::{Tree, lock};
use crate::{Range, StorageError};
use std::sync::Arc;

/// A bulk load in progress. No other writer may modify its ranges until it is finished.
pub struct Load {
    tree: Arc<Tree>,
    ranges: Vec<Span>,
    writer: Option<TableWriter>,
    created: Vec<Piece<Arc<Table>>>,
    /// Set if a failed write, such as on a full disk, has lost rows.
    is_broken: bool,
    syncs_each_write: bool,
}

impl Tree {
    /// Starts a bulk load that replaces these ranges.
    pub fn load(self: &Arc<Self>, ranges: &[Range]) -> Load {
        let ranges = ranges.iter().map(Span::of).filter(|span| !span.is_empty()).collect();
        Load {
            tree: Arc::clone(self),
            ranges,
            writer: None,
            created: Vec::new(),
            is_broken: false,
            syncs_each_write: false,
        }
    }

    /// A writer of the next table file.
    pub(super) fn new_table(&self, compresses: bool) -> Result<TableWriter, StorageError> {
        let (number, change) = {
            let mut manifest = lock(&self.manifest);
            (manifest.next_table(), manifest.last_durable_edit())
        };
        TableWriter::create(&self.files, number, change, &self.sizes, compresses)
    }
}

impl Load {
    /// Makes the load yield to the syncs of the Raft log, which wait for a file's sync in progress. This halves its
    /// highest rate.
    pub fn sync_each_write(&mut self) {
        self.syncs_each_write = true;
    }

    /// Appends a row. The caller must push rows in key order, and only within the ranges.
    ///
    /// # Errors
    ///
    /// Returns the error of a failed write.
    pub fn push(&mut self, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        // A file that spans two key prefixes overlaps other loads, so compaction would rewrite them instead of moving them.
        let is_full = |writer: &TableWriter| {
            writer.len() >= self.tree.sizes.table
                || writer.len() >= self.tree.sizes.file_bytes_min()
                    && !have_same_prefix(writer.last(), key)
        };
        if self.writer.as_ref().is_some_and(is_full) {
            self.end_table()?;
        }
        let writer = match &mut self.writer {
            Some(writer) => writer,
            none if self.syncs_each_write => {
                none.insert(self.tree.new_table(false)?.syncing_each_write())
            }
            none => none.insert(self.tree.new_table(false)?),
        };
        self.is_broken = true;
        debug_assert!(
            writer.rows() == 0 || writer.last() < key,
            "rows must be loaded in key order"
        );
        debug_assert!(
            self.ranges.iter().any(|range| range.contains(key)),
            "the key is outside of the loaded ranges"
        );
        writer.push(key, Some(value))?;
        self.is_broken = false;
        Ok(())
    }

    fn end_table(&mut self) -> Result<(), StorageError> {
        if let Some(writer) = self.writer.take() {
            self.is_broken = true;
            let (created, span) = writer.finish()?;
            self.created.push(Piece { table: Table::open(&self.tree.files, created)?, span });
            self.is_broken = false;
        }
        Ok(())
    }

    /// Durably replaces the ranges with the rows. A `user_data` value replaces the tree's in the same atomic edit.
    ///
    /// # Errors
    ///
    /// The caller can retry after [`StorageError::Full`]. If the full disk has caused a loss of rows, the retry fails.
    pub fn finish(&mut self, user_data: Option<Vec<u8>>) -> Result<(), StorageError> {
        if self.is_broken {
            return Err(self.tree.files.write_error("rows were lost because the disk was full"));
        }
        self.end_table()?;
        self.tree.files.sync_names()?;
        // The memtables are flushed first, because only rows in table files can be cut out of the ranges.
        let run = self.tree.persist()?;
        let whole = |span: &Span| Cut { oldest: 0, newest: run, span: span.clone() };
        let cuts = self.ranges.iter().map(whole).collect();
        let adds = self.created.iter().map(|piece| (run, piece.clone())).collect();
        // A compaction compares its inputs with the visible state, which it must not do while that
        // state is about to change.
        let compacting = lock(&self.tree.compacting);
        self.tree.apply_edit(Edit { cuts, adds }, user_data, None)?;
        drop(compacting);
        self.created.clear();
        Ok(())
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        lock(&self.tree.unlisted).extend(self.created.iter().map(|piece| piece.table.id()));
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Batch, Sizes, Tree};
    use super::Load;
    use crate::Range;
    use crate::sim_disk::SimDisk;
    use std::collections::BTreeSet;
    use std::sync::Arc;

    const SIZES: Sizes =
        Sizes { memtable: 1 << 20, table: 1 << 20, block: 4096, cache: 1 << 20, open_files: 64 };
    const ROWS: u32 = 1800;
    const VALUE: [u8; 1000] = [7; 1000];

    fn open(disk: &SimDisk) -> Arc<Tree> {
        Arc::new(Tree::open(Arc::new(disk.clone()), SIZES, None).unwrap())
    }

    fn key(kind: u8, number: u32) -> Vec<u8> {
        format!("kind-{kind:04}{number:09}").into_bytes()
    }

    fn begin(tree: &Arc<Tree>, kind: u8) -> Load {
        tree.load(&[Range::prefix(format!("kind-{kind:04}").as_bytes())])
    }

    fn fill(mut load: Load, kind: u8) {
        for number in 0..ROWS {
            load.push(&key(kind, number), &VALUE).unwrap();
        }
        load.finish(None).unwrap();
    }

    fn large_files(tree: &Tree) -> BTreeSet<u64> {
        let read_state = tree.read_state();
        let files = read_state.run_set.pieces().map(|piece| piece.table.id());
        files.filter(|id| id.len > SIZES.table / 2).map(|id| id.number).collect()
    }

    #[test]
    fn a_load_syncs_each_write_only_on_request() {
        let syncs = |yields: bool| {
            let disk = SimDisk::new("tree");
            let mut load = begin(&open(&disk), 1);
            if yields {
                load.sync_each_write();
            }
            fill(load, 1);
            disk.syncs()
        };
        assert!(syncs(true) >= syncs(false) + 4);
    }

    #[test]
    fn writes_around_loaded_files_do_not_make_compaction_rewrite_them() {
        let tree = open(&SimDisk::new("tree"));
        for kind in 1..=3 {
            let mut batch = Batch::new();
            batch.put(key(0, kind.into()), [kind]);
            batch.put(key(9, kind.into()), [kind]);
            tree.write(batch).unwrap();
            fill(begin(&tree, kind), kind);
        }
        let loaded = large_files(&tree);
        assert_eq!(loaded.len(), 6);

        while tree.compact().unwrap() {}
        assert_eq!(tree.backlog().1, 1, "all runs were compacted");
        assert_eq!(large_files(&tree), loaded);
        for kind in 1..=3 {
            assert_eq!(tree.get(&key(0, kind.into())).unwrap(), Some(vec![kind]));
            assert_eq!(tree.get(&key(9, kind.into())).unwrap(), Some(vec![kind]));
            assert_eq!(tree.get(&key(kind, ROWS - 1)).unwrap(), Some(VALUE.to_vec()));
        }
    }
}
