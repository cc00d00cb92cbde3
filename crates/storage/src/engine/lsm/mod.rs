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
use table::{Table, TableId, none_if_damaged};
use writer::TableWriter;

/// The file that records, as text, that damage was found.
const DAMAGED: &str = "damaged";
/// The tree is poisoned after this many consecutive failures to write a file. A full disk does not count.
const FAILURES_MAX: u32 = 3;
/// The step between memtable numbers. The numbers in between are for bulk-loaded runs.
const MEMTABLE_NUMBER_STEP: u64 = 2;

/// A fault of the tree itself, planted to show that the simulation finds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Planted {
    /// A compaction keeps the oldest value of a key instead of the newest.
    OldestWins,
    /// A file is removed while a reader still uses it.
    RemovedWhileRead,
    /// A bulk load becomes visible before it is durable.
    ShownTooEarly,
}

/// Sizes of a tree.
#[derive(Debug, Clone, Copy)]
pub struct Sizes {
    /// The size at which a memtable is flushed, in bytes.
    pub memtable: usize,
    /// The size of a compacted table file, in bytes. One call writes 1/32 of it.
    pub table: u64,
    /// The size of a block of rows, in bytes.
    pub block: usize,
    /// The memory for cached blocks, Bloom filters and metadata of table files, in bytes.
    pub cache: u64,
    /// The number of table files that are kept open.
    pub open_files: usize,
}

/// What readers see: the memtables, newest first, and the table files.
struct ReadState {
    tables: Vec<Arc<Memtable>>,
    run_set: Arc<RunSet<Arc<Table>>>,
}

/// The state of the write path.
struct WriteState {
    table: Arc<Memtable>,
    /// The number of the last batch.
    sequence: u64,
}

impl Sizes {
    /// The bytes that one flush or compaction step writes, which is also the size of a table file's section.
    fn step_bytes(&self) -> u64 {
        self.table / 32
    }

    /// The smallest part of a memtable that gets its own file, in bytes.
    fn file_bytes_min(&self) -> u64 {
        self.memtable as u64 / 16
    }

    /// The minimum number of consecutive deleted keys that a scan reports: about one block.
    fn skipped_range_rows_min(&self) -> usize {
        self.block / 64
    }

    /// The deleted keys that scans skip in about the time that a purge takes.
    fn skipped_rows_min(&self) -> usize {
        self.block * 4
    }
}

/// An ordered key-value store with one keyspace.
pub struct Tree {
    files: Arc<Files>,
    sizes: Sizes,
    read_state: RwLock<Arc<ReadState>>,
    /// The sequence number of the last completely written batch.
    visible: AtomicU64,
    writing: Mutex<WriteState>,
    manifest: Mutex<Manifest>,
    flushing: Mutex<Option<Flush>>,
    compacting: Mutex<Compactions>,
    scrubbing: Mutex<Scrub>,
    skipped: Mutex<SkippedRanges>,
    surveying: Mutex<Option<Survey>>,
    /// Whether a key may have been deleted since the last survey began.
    has_deletions: AtomicBool,
    /// Obsolete table files, which no manifest names but which may still be read.
    obsolete: Mutex<Vec<Arc<Table>>>,
    /// New table files that were abandoned, or whose manifest edit failed.
    unlisted: Mutex<Vec<TableId>>,
    damage: OnceLock<String>,
    /// The number of consecutive failed flushes.
    failures: AtomicU32,
    poisoned_by: OnceLock<String>,
    planted: Option<Planted>,
}

/// Ignores lock poisoning. Only a bug can cause a panic under a lock of the tree.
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
        let manifest = Manifest::open(&files)?;
        let mut tables = BTreeMap::new();
        for piece in manifest.state().run_set.pieces() {
            if let Entry::Vacant(unknown) = tables.entry(piece.table.number) {
                unknown.insert(Table::open(&files, piece.table)?);
            }
        }
        if let Some(cipher) = files.cipher() {
            // The files are visited in the order of their creation, so the latest choice wins.
            let found = tables.values().flat_map(|table| table.prefixes());
            let chosen = found.filter(|(_, number)| cipher.is_non_default(*number));
            cipher.choose(|choice| choice.by_prefix.extend(chosen.cloned()));
        }
        let run_set = manifest.state().run_set.map(|id| Arc::clone(&tables[&id.number]));
        let number = run_set
            .runs
            .first()
            .map_or(MEMTABLE_NUMBER_STEP, |run| run.number + MEMTABLE_NUMBER_STEP);
        let table = Arc::new(Memtable::new(number));
        let read_state = ReadState { tables: vec![Arc::clone(&table)], run_set: Arc::new(run_set) };
        Ok(Tree {
            files,
            sizes,
            read_state: RwLock::new(Arc::new(read_state)),
            visible: AtomicU64::new(0),
            writing: Mutex::new(WriteState { table, sequence: 0 }),
            manifest: Mutex::new(manifest),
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

    /// The numbers of the data keys that the rows of a closed tree need. `default_cipher` needs only the tree's default
    /// key. The directory is not modified.
    pub fn data_keys(
        disk: Arc<dyn Disk>,
        default_cipher: Cipher,
    ) -> Result<BTreeSet<u32>, StorageError> {
        let files = Arc::new(Files::new(disk, 0, 16, Some(default_cipher)));
        let names = files.disk().list().map_err(|e| files.error("", 0, e))?;
        let mut found = BTreeSet::new();
        for number in manifest::numbers(&names, "table-") {
            let len = files.table(number)?.len().map_err(|e| files.error("", 0, e))?;
            // A file that a crash left incomplete is in no manifest.
            if let Some(table) = none_if_damaged(Table::open(&files, TableId { number, len }))? {
                found.extend(table.data_keys()?);
            }
        }
        Ok(found)
    }

    pub fn plant(&mut self, planted: Option<Planted>) {
        self.planted = planted;
    }

    fn read_state(&self) -> Arc<ReadState> {
        Arc::clone(&self.read_state.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Replaces the state that readers see. `next` derives the new state from the current one.
    fn publish(&self, next: impl FnOnce(&ReadState) -> ReadState) {
        let mut read_state = self.read_state.write().unwrap_or_else(PoisonError::into_inner);
        let next = Arc::new(next(&read_state));
        // The previous state may be large, so it is dropped after the lock is released.
        let before = std::mem::replace(&mut *read_state, next);
        drop(read_state);
        drop(before);
    }

    /// Writes a batch, which is durable after [`Tree::persist`]. Returns true if a memtable is now ready to be flushed.
    pub fn write(&self, batch: Batch) -> Result<bool, StorageError> {
        self.check_not_poisoned()?;
        super::keys::check(&batch)?;
        let mut writing = lock(&self.writing);
        debug_assert_eq!(
            self.visible.load(Ordering::Relaxed),
            writing.sequence,
            "every earlier batch must be complete"
        );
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
        let is_full = writing.table.bytes() >= self.sizes.memtable;
        if is_full {
            self.rotate_memtable(&mut writing);
        }
        Ok(is_full)
    }

    /// Makes the next batch start a new memtable, and returns the number of the previous one.
    fn rotate_memtable(&self, writing: &mut WriteState) -> u64 {
        let before = writing.table.number();
        writing.table = Arc::new(Memtable::new(before + MEMTABLE_NUMBER_STEP));
        self.publish(|read_state| {
            let newest = std::iter::once(&writing.table);
            // An empty memtable needs no flush.
            let tables = newest.chain(read_state.tables.iter().filter(|table| !table.is_empty()));
            ReadState {
                tables: tables.cloned().collect(),
                run_set: Arc::clone(&read_state.run_set),
            }
        });
        before
    }

    /// Makes all batches so far durable. Returns a run number that is newer than these batches, and older than all
    /// later ones.
    pub fn persist(&self) -> Result<u64, StorageError> {
        let last = self.begin_persist();
        self.persist_upto(last)?;
        Ok(last + 1)
    }

    /// Starts a new memtable. Returns the number of the previous one, for [`Tree::persist_upto`].
    pub fn begin_persist(&self) -> u64 {
        self.rotate_memtable(&mut lock(&self.writing))
    }

    /// The number of the active memtable.
    pub fn active_memtable(&self) -> u64 {
        lock(&self.writing).table.number()
    }

    /// Flushes all memtables up to the number `last`. The caller can retry after [`StorageError::Full`].
    pub fn persist_upto(&self, last: u64) -> Result<(), StorageError> {
        while self.read_state().tables.iter().any(|table| table.number() <= last) {
            self.flush()?;
        }
        Ok(())
    }

    /// The bytes in full memtables that wait to be flushed, and the number of sorted runs.
    pub fn backlog(&self) -> (usize, usize) {
        let read_state = self.read_state();
        let waiting = read_state.tables.iter().skip(1).map(|table| table.bytes()).sum();
        (waiting, read_state.run_set.runs.len())
    }

    /// The bytes in the active memtable.
    pub fn active_memtable_bytes(&self) -> usize {
        self.read_state().tables.first().map_or(0, |table| table.bytes())
    }

    /// Durably edits the set of table files and makes the edit visible. `flushed` is a memtable
    /// that the edit replaces.
    fn apply_edit(
        &self,
        edit: Edit<Arc<Table>>,
        user_data: Option<Vec<u8>>,
        flushed: Option<u64>,
    ) -> Result<(), StorageError> {
        self.check_not_poisoned()?;
        debug_assert!(
            flushed.is_none()
                || flushed == self.read_state().tables.last().map(|table| table.number()),
            "memtables must be flushed oldest first"
        );
        let name = |(run, piece): &(u64, run_set::Piece<Arc<Table>>)| {
            (*run, run_set::Piece { table: piece.table.id(), span: piece.span.clone() })
        };
        let adds = edit.adds.iter().map(name).collect();
        let change = Change { edit: Edit { cuts: edit.cuts.clone(), adds }, user_data };
        let mut manifest = lock(&self.manifest);
        let mut is_synced = true;
        if self.planted == Some(Planted::ShownTooEarly) {
            is_synced = edit.cuts.is_empty();
        }
        if let Err(e) = manifest.append(change, is_synced) {
            if !matches!(e, StorageError::Full { .. }) {
                self.poison(&e);
            }
            return Err(e);
        }
        let mut before = Arc::default();
        self.publish(|read_state| {
            before = Arc::clone(&read_state.run_set);
            let tables = read_state.tables.iter().filter(|table| Some(table.number()) != flushed);
            ReadState { tables: tables.cloned().collect(), run_set: Arc::new(before.edited(&edit)) }
        });
        drop(manifest);
        self.mark_obsolete(&before);
        Ok(())
    }

    /// Finishes a table file, and opens it.
    fn finish(&self, writer: TableWriter) -> Result<(Arc<Table>, Span), StorageError> {
        let (created, span) = writer.finish()?;
        let opened = self.files.sync_names().and_then(|()| Table::open(&self.files, created));
        if opened.is_err() {
            lock(&self.unlisted).push(created);
        }
        Ok((opened?, span))
    }

    /// Records the table files of `before` that are no longer part of the tree.
    fn mark_obsolete(&self, before: &RunSet<Arc<Table>>) {
        let run_set = Arc::clone(&self.read_state().run_set);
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

    /// Removes one table file that no manifest names and no reader uses. Returns false if there is none.
    pub fn remove_obsolete_file(&self) -> Result<bool, StorageError> {
        let Some(number) = self.next_obsolete() else { return Ok(false) };
        debug_assert!(
            lock(&self.manifest).state().run_set.pieces().all(|piece| piece.table.number != number),
            "the manifest still names table file {number}"
        );
        self.files.remove_table(number)?;
        Ok(true)
    }

    /// The number of a table file that can be removed.
    fn next_obsolete(&self) -> Option<u64> {
        // The lock is held throughout, because a concurrent edit could fail and yet leave a record that names the file.
        let manifest = lock(&self.manifest);
        if !manifest.is_disk_state_known() {
            return None;
        }
        if let Some(table) = lock(&self.unlisted).pop() {
            return Some(table.number);
        }
        let mut obsolete = lock(&self.obsolete);
        let is_unread = |table: &Arc<Table>| {
            if self.planted == Some(Planted::RemovedWhileRead) {
                return true;
            }
            Arc::strong_count(table) == 1
        };
        let at = obsolete.iter().position(is_unread)?;
        Some(obsolete.swap_remove(at).id().number)
    }

    /// Bytes on disk.
    pub fn disk_bytes(&self) -> u64 {
        self.bytes_of(|_| true)
    }

    /// The bytes on disk that must still be encrypted, or encrypted with another key.
    pub fn plain_bytes(&self) -> u64 {
        self.bytes_of(Table::needs_encryption)
    }

    fn bytes_of(&self, is_counted: fn(&Table) -> bool) -> u64 {
        let read_state = self.read_state();
        let bytes = |table: &Arc<Table>| {
            let TableId { number, len } = table.id();
            is_counted(table).then_some((number, len))
        };
        let obsolete: Vec<(u64, u64)> = lock(&self.obsolete).iter().filter_map(bytes).collect();
        let live = read_state.run_set.pieces().filter_map(|piece| bytes(&piece.table));
        live.chain(obsolete).collect::<BTreeMap<u64, u64>>().values().sum()
    }

    /// The opaque bytes that the owner has stored with [`Load::finish`].
    pub fn user_data(&self) -> Vec<u8> {
        lock(&self.manifest).state().user_data.clone()
    }

    /// Fails if the tree is poisoned.
    fn check_not_poisoned(&self) -> Result<(), StorageError> {
        self.poisoned_by
            .get()
            .map_or(Ok(()), |cause| Err(StorageError::Poisoned(Some(cause.clone()))))
    }

    /// Must be called when the state on disk is unknown.
    pub fn poison(&self, cause: &StorageError) {
        self.poisoned_by.get_or_init(|| cause.to_string());
    }

    /// The first damage that was found.
    pub fn damage(&self) -> Option<&str> {
        self.damage.get().map(String::as_str)
    }

    /// Passes a result through. If it reports damage, records that on disk, so that every later open fails.
    fn record_damage<T>(&self, done: Result<T, StorageError>) -> Result<T, StorageError> {
        if let Err(e @ StorageError::Corrupt { .. }) = &done
            && self.damage.set(e.to_string()).is_ok()
            && let Ok(note) = self.files.disk().create(DAMAGED)
        {
            // A failure to record the damage is harmless, because the damage is detected again.
            let _ = note.write_at(0, e.to_string().as_bytes()).and_then(|()| note.sync());
            let _ = self.files.sync_names();
        }
        done
    }
}
