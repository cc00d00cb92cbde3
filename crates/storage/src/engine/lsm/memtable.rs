//! The memtable, which holds the most recent writes. Each key has a version for every batch that
//! changed it.
//!
//! # Invariants
//!
//! - A reader at a sequence number sees every batch up to that number and no later one.
//!
//! Tested through the tree.

use super::span::{KeyPrefix, Span, key_prefix};
use crossbeam_skiplist::SkipMap;
use crossbeam_skiplist::map::Entry;
use std::borrow::Borrow;
use std::cmp::{Ordering, Reverse};
use std::ops::Bound;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The approximate memory that an entry needs in addition to its key and its value.
const ENTRY_BYTES: usize = 144;
/// After skipping this many versions, a cursor seeks past the rest, of which a hot key has thousands.
const VERSION_STEPS_MAX: usize = 8;

/// Identifies one version of a key. Versions are ordered by key, and then newest first.
struct VersionKey {
    key_prefix: KeyPrefix,
    key: Vec<u8>,
    sequence: u64,
}

/// A borrowed [`VersionKey`], for lookups without an allocation.
struct VersionKeyRef<'a>(KeyPrefix, &'a [u8], u64);

fn version_key(key: &[u8], sequence: u64) -> VersionKeyRef<'_> {
    VersionKeyRef(key_prefix(key), key, sequence)
}

trait SortKey {
    fn sort_key(&self) -> (&KeyPrefix, &[u8], Reverse<u64>);
}

impl SortKey for VersionKey {
    fn sort_key(&self) -> (&KeyPrefix, &[u8], Reverse<u64>) {
        (&self.key_prefix, &self.key, Reverse(self.sequence))
    }
}

impl SortKey for VersionKeyRef<'_> {
    fn sort_key(&self) -> (&KeyPrefix, &[u8], Reverse<u64>) {
        (&self.0, self.1, Reverse(self.2))
    }
}

impl Ord for dyn SortKey + '_ {
    fn cmp(&self, other: &Self) -> Ordering {
        self.sort_key().cmp(&other.sort_key())
    }
}

impl PartialOrd for dyn SortKey + '_ {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for dyn SortKey + '_ {
    fn eq(&self, other: &Self) -> bool {
        self.sort_key() == other.sort_key()
    }
}

impl Eq for dyn SortKey + '_ {}

impl<'a> Borrow<dyn SortKey + 'a> for VersionKey {
    fn borrow(&self) -> &(dyn SortKey + 'a) {
        self
    }
}

impl Ord for VersionKey {
    fn cmp(&self, other: &Self) -> Ordering {
        self.sort_key().cmp(&other.sort_key())
    }
}

impl PartialOrd for VersionKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for VersionKey {
    fn eq(&self, other: &Self) -> bool {
        self.sort_key() == other.sort_key()
    }
}

impl Eq for VersionKey {}

/// A sorted in-memory table of recent writes.
pub struct Memtable {
    /// A newer memtable has a higher number.
    number: u64,
    map: SkipMap<VersionKey, Option<Vec<u8>>>,
    bytes: AtomicUsize,
}

type Version<'a> = Entry<'a, VersionKey, Option<Vec<u8>>>;

impl Memtable {
    pub fn new(number: u64) -> Memtable {
        Memtable { number, map: SkipMap::new(), bytes: AtomicUsize::new(0) }
    }

    pub fn number(&self) -> u64 {
        self.number
    }

    /// The approximate size in memory.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    pub fn is_empty(&self) -> bool {
        self.map.is_empty()
    }

    /// Writes a value, or a tombstone for `None`. Within a batch, the last write of a key wins.
    pub fn set(&self, key: Vec<u8>, value: Option<Vec<u8>>, sequence: u64) {
        let bytes = key.len() + value.as_ref().map_or(0, Vec::len) + ENTRY_BYTES;
        self.bytes.fetch_add(bytes, Relaxed);
        self.map.insert(VersionKey { key_prefix: key_prefix(&key), key, sequence }, value);
    }

    /// The newest change of a key up to a sequence number.
    fn newest(&self, key: &[u8], upto: u64) -> Option<Version<'_>> {
        let sort_key: &dyn SortKey = &version_key(key, upto);
        self.map.lower_bound(Bound::Included(sort_key)).filter(|found| found.key().key == key)
    }

    /// Looks up a key at a sequence number. Returns `None` if it has no version, and `Some(None)` for a tombstone.
    pub fn get(&self, key: &[u8], upto: u64) -> Option<Option<Vec<u8>>> {
        self.newest(key, upto).map(|found| found.value().clone())
    }

    /// The newest version, up to a sequence number, of the last key below `bound` that has such a version.
    fn last_below(&self, mut bound: Option<Vec<u8>>, upto: u64) -> Option<Version<'_>> {
        loop {
            let entry = match &bound {
                Some(key) => {
                    let sort_key: &dyn SortKey = &version_key(key, u64::MAX);
                    self.map.upper_bound(Bound::Excluded(sort_key))?
                }
                None => self.map.back()?,
            };
            let key = entry.key().key.clone();
            if let Some(found) = self.newest(&key, upto) {
                return Some(found);
            }
            bound = Some(key);
        }
    }
}

/// Iterates over the keys of a memtable at a sequence number.
pub struct MemoryCursor<'a> {
    table: &'a Memtable,
    upto: u64,
    is_reverse: bool,
    /// The lowest key for a reverse cursor, and otherwise the exclusive upper bound.
    limit: Option<Vec<u8>>,
    found: Option<Version<'a>>,
}

/// The first version at or after `found` whose sequence number is at most `upto`, skipping the key of `passed`.
fn first_visible<'a>(
    table: &'a Memtable,
    mut found: Version<'a>,
    passed: Option<&Version<'a>>,
    upto: u64,
) -> Option<Version<'a>> {
    let is_passed = |key: &Vec<u8>| passed.is_some_and(|passed| passed.key().key == *key);
    let mut steps = 0;
    while found.key().sequence > upto || is_passed(&found.key().key) {
        steps += 1;
        if steps % VERSION_STEPS_MAX == 0 {
            // Sequence numbers begin at 1, so 0 follows every version of a key.
            let key = &found.key().key;
            let sort_key: &dyn SortKey = &version_key(key, if is_passed(key) { 0 } else { upto });
            found = table.map.lower_bound(Bound::Included(sort_key))?;
        } else if !found.move_next() {
            return None;
        }
    }
    Some(found)
}

impl<'a> MemoryCursor<'a> {
    /// Begins at the first key of a span, or at the last one.
    pub fn new(table: &'a Memtable, upto: u64, span: &Span, is_reverse: bool) -> MemoryCursor<'a> {
        let (found, limit) = if is_reverse {
            (table.last_below(span.end.clone(), upto), Some(span.start.clone()))
        } else {
            let sort_key: &dyn SortKey = &version_key(&span.start, u64::MAX);
            let found = table.map.lower_bound(Bound::Included(sort_key));
            (found.and_then(|found| first_visible(table, found, None, upto)), span.end.clone())
        };
        let mut cursor = MemoryCursor { table, upto, is_reverse, limit, found };
        cursor.end_at_limit();
        cursor
    }

    fn end_at_limit(&mut self) {
        let is_in = |found: &Version<'_>| match &self.limit {
            Some(limit) => (found.key().key[..] < limit[..]) != self.is_reverse,
            None => true,
        };
        self.found = self.found.take().filter(is_in);
    }

    /// The current key, or `None` at the end.
    pub fn key(&self) -> Option<&[u8]> {
        self.found.as_ref().map(|found| &found.key().key[..])
    }

    /// The current value, or `None` for a tombstone.
    pub fn value(&self) -> Option<&[u8]> {
        self.found.as_ref().and_then(|found| found.value().as_deref())
    }

    /// Advances to the next key.
    pub fn step(&mut self) {
        let Some(found) = self.found.take() else { return };
        self.found = if self.is_reverse {
            self.table.last_below(Some(found.key().key.clone()), self.upto)
        } else {
            found.next().and_then(|next| first_visible(self.table, next, Some(&found), self.upto))
        };
        self.end_at_limit();
    }
}
