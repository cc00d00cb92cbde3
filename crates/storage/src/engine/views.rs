//! Views for engines whose library has none. While a view is open, each batch first saves the
//! values that it replaces.
//!
//! Taking a view is free, but an open view uses memory for each key that changes.
//!
//! # Invariants
//!
//! - For every key that has changed since a view was opened, the view holds the value at that time.
//! - A batch and the values it saves change under one exclusive lock. A view reads both under the
//!   shared lock, so it never sees a partial batch.
//!
//! Tested by the conformance suite, which runs over the two engines that use it.

use super::{Batch, Control, Op, Range, View, Visit};
use crate::StorageError;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Keys that a view's scan reads under one hold of the lock.
const CHUNK_KEYS: usize = 256;
/// Bytes after which such a chunk ends early.
const CHUNK_BYTES: usize = 1024 * 1024;

/// An ordered key-value store that has no views.
pub(super) trait OrderedStore: Send + Sync + 'static {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError>;
    /// Applies a batch atomically.
    fn apply(&self, batch: Batch) -> Result<(), StorageError>;
    /// Visits the newest keys and values.
    fn scan(&self, range: &Range, visit: Visit<'_>) -> Result<(), StorageError>;
}

/// The values that changed keys had when a snapshot was opened. `None` means that the key did not exist.
pub(super) type SavedValues = BTreeMap<Vec<u8>, Option<Arc<[u8]>>>;

#[derive(Default)]
struct OpenViews {
    next: u64,
    open: BTreeMap<u64, SavedValues>,
}

/// Adds views to an [`OrderedStore`] store.
pub(super) struct Versioned<O: OrderedStore> {
    pub(super) ordered: O,
    snapshots: RwLock<OpenViews>,
}

impl<O: OrderedStore> Versioned<O> {
    pub fn new(ordered: O) -> Arc<Self> {
        Arc::new(Versioned { ordered, snapshots: RwLock::default() })
    }

    fn read(&self) -> RwLockReadGuard<'_, OpenViews> {
        self.snapshots.read().expect("the lock is not poisoned")
    }

    fn write_lock(&self) -> RwLockWriteGuard<'_, OpenViews> {
        self.snapshots.write().expect("the lock is not poisoned")
    }

    /// Applies a batch after saving the old values that open views need.
    pub fn write(&self, batch: Batch) -> Result<(), StorageError> {
        let mut snapshots = self.write_lock();
        if !snapshots.open.is_empty() {
            for op in &batch.ops {
                let (Op::Put(key, _) | Op::Delete(key)) = op;
                if snapshots.open.values().all(|saved| saved.contains_key(key)) {
                    continue;
                }
                let value: Option<Arc<[u8]>> = self.ordered.get(key)?.map(Arc::from);
                for saved in snapshots.open.values_mut() {
                    saved.entry(key.clone()).or_insert_with(|| value.clone());
                }
            }
        }
        self.ordered.apply(batch)
    }

    /// Opens a snapshot of the current state, and returns its id. The caller must close it.
    pub fn open_snapshot(&self) -> u64 {
        let mut snapshots = self.write_lock();
        let id = snapshots.next;
        snapshots.next += 1;
        snapshots.open.insert(id, SavedValues::new());
        id
    }

    pub fn close_snapshot(&self, id: u64) {
        let closed = self.write_lock().open.remove(&id);
        debug_assert!(closed.is_some(), "snapshot {id} is not open");
    }

    /// Runs `f` with the store and a snapshot's saved values. Writes are blocked meanwhile.
    pub fn with_snapshot<T>(&self, id: u64, f: impl FnOnce(&O, &SavedValues) -> T) -> T {
        let snapshots = self.read();
        f(&self.ordered, snapshots.open.get(&id).unwrap_or(&SavedValues::new()))
    }
}

/// Opens a view of the current state.
pub(super) fn view<O: OrderedStore>(versioned: &Arc<Versioned<O>>) -> Box<dyn View> {
    Box::new(SnapshotView { id: versioned.open_snapshot(), versioned: Arc::clone(versioned) })
}

struct SnapshotView<O: OrderedStore> {
    versioned: Arc<Versioned<O>>,
    id: u64,
}

impl<O: OrderedStore> Drop for SnapshotView<O> {
    fn drop(&mut self) {
        self.versioned.close_snapshot(self.id);
    }
}

impl<O: OrderedStore> View for SnapshotView<O> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        self.versioned.with_snapshot(self.id, |ordered, saved| match saved.get(key) {
            Some(value) => Ok(value.as_ref().map(|v| v.to_vec())),
            None => ordered.get(key),
        })
    }

    fn scan(&self, mut range: Range, visit: Visit<'_>) -> Result<(), StorageError> {
        loop {
            if range.is_empty() {
                return Ok(());
            }
            let chunk = self
                .versioned
                .with_snapshot(self.id, |ordered, saved| read_chunk(ordered, saved, &range))?;
            for (key, value) in &chunk.found {
                if visit(key, value).is_break() {
                    return Ok(());
                }
            }
            match chunk.resume {
                None => return Ok(()),
                Some(after) if range.reverse => range.end = Bound::Excluded(after),
                Some(after) => range.start = Bound::Excluded(after),
            }
        }
    }
}

/// A part of a scan.
#[derive(Default)]
struct Chunk {
    found: Vec<(Vec<u8>, Vec<u8>)>,
    bytes: usize,
    /// The last key visited, if there may be more.
    resume: Option<Vec<u8>>,
}

impl Chunk {
    fn push(&mut self, key: &[u8], value: &[u8]) {
        self.bytes += key.len() + value.len();
        self.found.push((key.to_vec(), value.to_vec()));
    }
}

/// Merges the current rows with a snapshot's saved values, which take precedence.
fn read_chunk<O: OrderedStore>(
    ordered: &O,
    saved: &SavedValues,
    range: &Range,
) -> Result<Chunk, StorageError> {
    let mut chunk = Chunk::default();
    let changed = saved.range::<[u8], _>(range.bounds());
    let mut changed: Box<dyn Iterator<Item = _>> =
        if range.reverse { Box::new(changed.rev()) } else { Box::new(changed) };
    let mut next = changed.next();
    let mut visited = 0;
    ordered.scan(range, &mut |key, value| {
        visited += 1;
        while let Some((changed_key, old_value)) = next.filter(|(k, _)| comes_first(k, key, range))
        {
            old_value.iter().for_each(|old_value| chunk.push(changed_key, old_value));
            next = changed.next();
        }
        match next.filter(|(k, _)| k.as_slice() == key) {
            Some((_, old_value)) => {
                old_value.iter().for_each(|old_value| chunk.push(key, old_value));
                next = changed.next();
            }
            None => chunk.push(key, value),
        }
        if visited < CHUNK_KEYS && chunk.bytes < CHUNK_BYTES {
            return Control::Continue(());
        }
        chunk.resume = Some(key.to_vec());
        Control::Break(())
    })?;
    if chunk.resume.is_none() {
        std::iter::from_fn(|| next.take().or_else(|| changed.next()))
            .filter_map(|(key, old_value)| old_value.as_ref().map(|old_value| (key, old_value)))
            .for_each(|(key, old_value)| chunk.push(key, old_value));
    }
    Ok(chunk)
}

fn comes_first(key: &[u8], other: &[u8], range: &Range) -> bool {
    if range.reverse { key > other } else { key < other }
}
