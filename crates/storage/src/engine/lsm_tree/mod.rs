//! A log-structured merge tree over a [`Disk`], without threads and without a clock.
//!
//! Writes go to a memtable. The owner of the tree calls [`Tree::flush`], which writes memtables to
//! table files, and [`Tree::compact`], which compacts those files. Each call does a bounded amount of
//! work. `docs/internals/engine.md` describes the file formats.
//!
//! # Invariants
//!
//! - A batch is atomic, even across a crash, which leaves a prefix of the batches.
//! - Readers and writers never wait for a sync. The locks that they take are held only briefly.
//! - A file is deleted once no manifest names it and no reader uses it.
//!
//! Tested by `tests.rs` against a map, with crashes at every operation of the disk, and by `damage.rs`.

mod block;
mod bloom_filter;
mod compaction;
mod cursor;
#[cfg(test)]
mod deletion_tests;
mod deletions;
mod files;
mod filter_cache;
mod flush;
#[cfg(test)]
mod key_tests;
mod load;
mod manifest;
mod memtable;
mod plan;
mod read;
mod run_set;
mod scrub;
mod span;
mod table;
#[cfg(test)]
mod tests;
mod writer;

pub use load::Load;
pub use read::TreeView;
pub use span::after;

use super::{Batch, Op};
use crate::{Cipher, Disk, StorageError};
use compaction::Compactions;
use deletions::{SkippedRanges, Survey};
use files::Files;
use flush::Flush;
use manifest::{Change, Manifest};
use memtable::Memtable;
use run_set::{Edit, RunSet};
use scrub::Scrub;
use span::Span;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock};
use table::{Table, TableId, unless_damaged};
use writer::TableWriter;

/// A note that damage was found: text.
const DAMAGED: &str = "damaged";
/// After so many files in a row that could not be made, for other reasons than want of room, the tree takes no
/// more.
const FAILURES_MAX: u32 = 3;
/// The step between memtable numbers. The numbers in between are for bulk-loaded runs.
const NUMBERS: u64 = 2;

/// A fault of the tree itself, planted to show that the simulation finds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Planted {
    /// A compaction keeps the oldest value of a key instead of the newest.
    OldestWins,
    /// A file is removed while somebody reads it.
    RemovedWhileRead,
    /// What is loaded is shown before it is durable.
    ShownTooEarly,
}

/// Sizes of a tree.
#[derive(Debug, Clone, Copy)]
pub struct Sizes {
    /// The size at which a memtable is flushed, in bytes.
    pub memory_table: usize,
    /// The size of a compacted table file, in bytes. One call writes 1/32 of it.
    pub table: u64,
    /// Of a block of rows, bytes.
    pub block: usize,
    /// Of the blocks, Bloom filters and metadata of table files that are kept in memory, bytes.
    pub cache: u64,
    /// The number of table files that are kept open.
    pub open_files: usize,
}

/// What readers see: the memtables, newest first, and the table files.
struct Shown {
    tables: Vec<Arc<Memtable>>,
    run_set: Arc<RunSet<Arc<Table>>>,
}

/// Where batches are written to.
struct Writing {
    table: Arc<Memtable>,
    /// The number of the last batch.
    sequence: u64,
}

impl Sizes {
    /// What one call writes, and what has an index of its own in a table file, bytes.
    fn step(&self) -> u64 {
        self.table / 32
    }

    /// The smallest part of a memtable that gets its own file, in bytes.
    fn part(&self) -> u64 {
        self.memory_table as u64 / 16
    }

    /// The consecutive deleted keys from which a scan reports them: about one block.
    fn skipped_range_rows_min(&self) -> usize {
        self.block / 64
    }

    /// The deleted keys that scans skip in about the time that a purge takes.
    fn skipped_rows_min(&self) -> usize {
        self.block * 4
    }
}

/// Ordered bytes in one keyspace.
pub struct Tree {
    files: Arc<Files>,
    sizes: Sizes,
    shown: RwLock<Arc<Shown>>,
    /// The last batch that is whole.
    visible: AtomicU64,
    writing: Mutex<Writing>,
    list: Mutex<Manifest>,
    flushing: Mutex<Option<Flush>>,
    compacting: Mutex<Compactions>,
    scrubbing: Mutex<Scrub>,
    skipped: Mutex<SkippedRanges>,
    surveying: Mutex<Option<Survey>>,
    /// Whether a key may have been deleted since the last survey began.
    has_deletions: AtomicBool,
    /// Obsolete table files, which no manifest names but which may still be read.
    obsolete: Mutex<Vec<Arc<Table>>>,
    /// Files of changes that may not have been listed.
    unlisted: Mutex<Vec<TableId>>,
    damage: OnceLock<String>,
    /// How many files in a row could not be made.
    failures: AtomicU32,
    poisoned_by: OnceLock<String>,
    planted: Option<Planted>,
}

/// No code panics while it holds a lock of the tree but for a defect, which then shows in what it holds.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Tree {
    /// Opens the tree in a directory, or creates an empty one. With a cipher, everything it writes
    /// is encrypted, and compaction rewrites unencrypted files.
    ///
    /// # Errors
    ///
    /// [`StorageError::Corrupt`] if the tree is damaged, or damage was found earlier.
    /// [`StorageError::NoKey`], with nothing changed, if its newest manifest is encrypted with
    /// another key.
    pub fn open(
        disk: Arc<dyn Disk>,
        sizes: Sizes,
        cipher: Option<Cipher>,
    ) -> Result<Tree, StorageError> {
        let files = Arc::new(Files::new(disk, sizes.cache, sizes.open_files, cipher));
        if let Some(note) = files.open_optional(DAMAGED)? {
            let mut why = vec![0; usize::try_from(note.len().unwrap_or(0)).unwrap_or(0)];
            let _ = note.read_at(0, &mut why);
            let why = format!("damage was found earlier: {}", String::from_utf8_lossy(&why));
            return Err(StorageError::corrupt(files.disk().path(), 0, why));
        }
        let list = Manifest::open(&files)?;
        let mut tables = BTreeMap::new();
        for piece in list.listed().run_set.pieces() {
            if let Entry::Vacant(unknown) = tables.entry(piece.table.number) {
                unknown.insert(Table::open(&files, piece.table)?);
            }
        }
        if let Some(cipher) = files.cipher() {
            // In the order in which the files were begun: the latest choice stays.
            let found = tables.values().flat_map(|table| table.kinds());
            let chosen = found.filter(|(_, number)| cipher.is_other(*number));
            cipher.choose(|choice| choice.kinds.extend(chosen.cloned()));
        }
        let run_set = list.listed().run_set.map(|id| Arc::clone(&tables[&id.number]));
        let number = run_set.runs.first().map_or(NUMBERS, |run| run.number + NUMBERS);
        let table = Arc::new(Memtable::new(number));
        let shown = Shown { tables: vec![Arc::clone(&table)], run_set: Arc::new(run_set) };
        Ok(Tree {
            files,
            sizes,
            shown: RwLock::new(Arc::new(shown)),
            visible: AtomicU64::new(0),
            writing: Mutex::new(Writing { table, sequence: 0 }),
            list: Mutex::new(list),
            flushing: Mutex::default(),
            compacting: Mutex::default(),
            scrubbing: Mutex::default(),
            skipped: Mutex::default(),
            surveying: Mutex::default(),
            has_deletions: AtomicBool::new(true),
            obsolete: Mutex::default(),
            unlisted: Mutex::default(),
            damage: OnceLock::new(),
            failures: AtomicU32::new(0),
            poisoned_by: OnceLock::new(),
            planted: None,
        })
    }

    /// The numbers of the data keys that the rows of a tree need, which is not open. `own` has the tree's own key
    /// alone. Nothing is changed.
    pub fn data_keys(disk: Arc<dyn Disk>, own: Cipher) -> Result<BTreeSet<u32>, StorageError> {
        let files = Arc::new(Files::new(disk, 0, 16, Some(own)));
        let names = files.disk().list().map_err(|e| files.error("", 0, e))?;
        let mut found = BTreeSet::new();
        for number in manifest::numbers(&names, "table-") {
            let len = files.table(number)?.len().map_err(|e| files.error("", 0, e))?;
            // A file that a crash left incomplete is in no manifest.
            if let Some(table) = unless_damaged(Table::open(&files, TableId { number, len }))? {
                found.extend(table.data_keys()?);
            }
        }
        Ok(found)
    }

    pub fn plant(&mut self, planted: Option<Planted>) {
        self.planted = planted;
    }

    fn shown(&self) -> Arc<Shown> {
        Arc::clone(&self.shown.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Shows something else; it is told what is shown now.
    fn show(&self, next: impl FnOnce(&Shown) -> Shown) {
        let mut shown = self.shown.write().unwrap_or_else(PoisonError::into_inner);
        let next = Arc::new(next(&shown));
        // What was shown may be large, and is let go without the lock.
        let before = std::mem::replace(&mut *shown, next);
        drop(shown);
        drop(before);
    }

    /// Writes a batch. It is durable after [`Tree::persist`]. True when there is a table to make a file of.
    pub fn write(&self, batch: Batch) -> Result<bool, StorageError> {
        self.usable()?;
        super::keys::check(&batch)?;
        let mut writing = lock(&self.writing);
        writing.sequence += 1;
        let deletes = batch.ops.iter().any(|op| matches!(op, Op::Delete(_)));
        for op in batch.ops {
            match op {
                Op::Put(key, value) => writing.table.set(key, Some(value), writing.sequence),
                Op::Delete(key) => writing.table.set(key, None, writing.sequence),
            }
        }
        self.visible.store(writing.sequence, Ordering::Release);
        if deletes {
            self.has_deletions.store(true, Ordering::Relaxed);
        }
        let is_full = writing.table.bytes() >= self.sizes.memory_table;
        if is_full {
            self.begin_table(&mut writing);
        }
        Ok(is_full)
    }

    /// Makes the next batch start a new memtable, and returns the number of the previous one.
    fn begin_table(&self, writing: &mut Writing) -> u64 {
        let before = writing.table.number();
        writing.table = Arc::new(Memtable::new(before + NUMBERS));
        self.show(|shown| {
            let newest = std::iter::once(&writing.table);
            // One that nothing was written to needs no file.
            let tables = newest.chain(shown.tables.iter().filter(|table| !table.is_empty()));
            Shown { tables: tables.cloned().collect(), run_set: Arc::clone(&shown.run_set) }
        });
        before
    }

    /// Returns when every batch so far is durable. Gives a number for a run that is newer than all of them,
    /// and older than all later ones.
    pub fn persist(&self) -> Result<u64, StorageError> {
        let last = self.begin_persist();
        self.persist_upto(last)?;
        Ok(last + 1)
    }

    /// Gives a number by which [`Tree::persist_upto`] knows every batch so far.
    pub fn begin_persist(&self) -> u64 {
        self.begin_table(&mut lock(&self.writing))
    }

    /// The number of the active memtable.
    pub fn active_memtable(&self) -> u64 {
        lock(&self.writing).table.number()
    }

    /// Returns when they are durable. When there was no room it may be called again.
    pub fn persist_upto(&self, last: u64) -> Result<(), StorageError> {
        while self.shown().tables.iter().any(|table| table.number() <= last) {
            self.flush()?;
        }
        Ok(())
    }

    /// The bytes in full memtables that wait to be flushed, and the number of sorted runs.
    pub fn backlog(&self) -> (usize, usize) {
        let shown = self.shown();
        let waiting = shown.tables.iter().skip(1).map(|table| table.bytes()).sum();
        (waiting, shown.run_set.runs.len())
    }

    /// The bytes in the active memtable.
    pub fn filling(&self) -> usize {
        self.shown().tables.first().map_or(0, |table| table.bytes())
    }

    /// Durably edits the set of table files and makes the edit visible. `flushed` is a memtable
    /// that the edit replaces.
    fn change(
        &self,
        edit: Edit<Arc<Table>>,
        mark: Option<Vec<u8>>,
        flushed: Option<u64>,
    ) -> Result<(), StorageError> {
        self.usable()?;
        let name = |(run, piece): &(u64, run_set::Piece<Arc<Table>>)| {
            (*run, run_set::Piece { table: piece.table.id(), span: piece.span.clone() })
        };
        let adds = edit.adds.iter().map(name).collect();
        let change = Change { edit: Edit { cuts: edit.cuts.clone(), adds }, mark };
        let mut list = lock(&self.list);
        let is_late = self.planted == Some(Planted::ShownTooEarly) && !edit.cuts.is_empty();
        if let Err(e) = list.append(change, !is_late) {
            if !matches!(e, StorageError::Full { .. }) {
                self.poison(&e);
            }
            return Err(e);
        }
        let mut before = Arc::default();
        self.show(|shown| {
            before = Arc::clone(&shown.run_set);
            let tables = shown.tables.iter().filter(|table| Some(table.number()) != flushed);
            Shown { tables: tables.cloned().collect(), run_set: Arc::new(before.edited(&edit)) }
        });
        drop(list);
        self.mark_obsolete(&before);
        Ok(())
    }

    /// Ends a table file, and opens it.
    fn finish(&self, writer: TableWriter) -> Result<(Arc<Table>, Span), StorageError> {
        let (made, span) = writer.finish()?;
        let opened = self.files.sync_names().and_then(|()| Table::open(&self.files, made));
        if opened.is_err() {
            lock(&self.unlisted).push(made);
        }
        Ok((opened?, span))
    }

    /// Notes the table files that were shown and are not any more.
    fn mark_obsolete(&self, before: &RunSet<Arc<Table>>) {
        let run_set = Arc::clone(&self.shown().run_set);
        let named: BTreeSet<u64> = run_set.pieces().map(|piece| piece.table.id().number).collect();
        let mut obsolete = lock(&self.obsolete);
        for piece in before.pieces() {
            let number = piece.table.id().number;
            let is_known = |known: &Arc<Table>| known.id().number == number;
            if !named.contains(&number) && !obsolete.iter().any(is_known) {
                obsolete.push(Arc::clone(&piece.table));
            }
        }
    }

    /// Removes a table file that nothing names and nobody reads; false when there is none.
    pub fn remove_obsolete_file(&self) -> Result<bool, StorageError> {
        let Some(number) = self.next_obsolete() else { return Ok(false) };
        self.files.remove_table(number)?;
        Ok(true)
    }

    /// The number of a table file that can be removed.
    fn next_obsolete(&self) -> Option<u64> {
        // Held meanwhile: what a record names that may be there after all is noted once it has failed.
        let list = lock(&self.list);
        if !list.is_settled() {
            return None;
        }
        if let Some(table) = lock(&self.unlisted).pop() {
            return Some(table.number);
        }
        let mut obsolete = lock(&self.obsolete);
        let is_unread = |table: &Arc<Table>| {
            Arc::strong_count(table) == 1 || self.planted == Some(Planted::RemovedWhileRead)
        };
        let at = obsolete.iter().position(is_unread)?;
        Some(obsolete.swap_remove(at).id().number)
    }

    /// Bytes on disk.
    pub fn disk_bytes(&self) -> u64 {
        self.bytes_of(|_| true)
    }

    /// Bytes on disk that are not encrypted as they are to be.
    pub fn plain_bytes(&self) -> u64 {
        self.bytes_of(Table::is_plain)
    }

    fn bytes_of(&self, is_counted: fn(&Table) -> bool) -> u64 {
        let shown = self.shown();
        let bytes = |table: &Arc<Table>| {
            let TableId { number, len } = table.id();
            is_counted(table).then_some((number, len))
        };
        let obsolete: Vec<(u64, u64)> = lock(&self.obsolete).iter().filter_map(bytes).collect();
        let live = shown.run_set.pieces().filter_map(|piece| bytes(&piece.table));
        live.chain(obsolete).collect::<BTreeMap<u64, u64>>().values().sum()
    }

    /// What the owner keeps with the files.
    pub fn mark(&self) -> Vec<u8> {
        lock(&self.list).listed().mark.clone()
    }

    /// Fails once it is unknown what the disk holds.
    fn usable(&self) -> Result<(), StorageError> {
        self.poisoned_by
            .get()
            .map_or(Ok(()), |cause| Err(StorageError::Poisoned(Some(cause.clone()))))
    }

    /// To be called when it is unknown what the disk holds.
    pub fn poison(&self, cause: &StorageError) {
        self.poisoned_by.get_or_init(|| cause.to_string());
    }

    /// The first damage that was found.
    pub fn damage(&self) -> Option<&str> {
        self.damage.get().map(String::as_str)
    }

    /// Takes note of damage, for every later open too.
    fn noted<T>(&self, done: Result<T, StorageError>) -> Result<T, StorageError> {
        if let Err(e @ StorageError::Corrupt { .. }) = &done
            && self.damage.set(e.to_string()).is_ok()
            && let Ok(note) = self.files.disk().create(DAMAGED)
        {
            // A note that cannot be written is no worse than none: the damage is found again.
            let _ = note.write_at(0, e.to_string().as_bytes()).and_then(|()| note.sync());
            let _ = self.files.sync_names();
        }
        done
    }
}
