//! The memtable, which holds the most recent writes. Each key has a version for every batch that
//! changed it.
//!
//! # Invariants
//!
//! - A reader at a sequence number sees every batch up to that number and no later one.
//!
//! Tested through the tree.

use super::span::{Head, Span, head};
use crossbeam_skiplist::SkipMap;
use crossbeam_skiplist::map::Entry;
use std::borrow::Borrow;
use std::cmp::{Ordering, Reverse};
use std::ops::Bound;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// What an entry costs beside its key and its value, bytes, about.
const ENTRY_BYTES: usize = 144;
/// After skipping this many versions, a cursor seeks past the rest, of which a hot key has thousands.
const VERSION_STEPS_MAX: usize = 8;

/// The change of a key by a batch; of a key the newest change stands first.
struct Slot {
    head: Head,
    key: Vec<u8>,
    sequence: u64,
}

/// A position among the changes, for lookups without an owned key.
struct Place<'a>(Head, &'a [u8], u64);

fn place(key: &[u8], sequence: u64) -> Place<'_> {
    Place(head(key), key, sequence)
}

trait At {
    fn at(&self) -> (&Head, &[u8], Reverse<u64>);
}

impl At for Slot {
    fn at(&self) -> (&Head, &[u8], Reverse<u64>) {
        (&self.head, &self.key, Reverse(self.sequence))
    }
}

impl At for Place<'_> {
    fn at(&self) -> (&Head, &[u8], Reverse<u64>) {
        (&self.0, self.1, Reverse(self.2))
    }
}

impl Ord for dyn At + '_ {
    fn cmp(&self, other: &Self) -> Ordering {
        self.at().cmp(&other.at())
    }
}

impl PartialOrd for dyn At + '_ {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for dyn At + '_ {
    fn eq(&self, other: &Self) -> bool {
        self.at() == other.at()
    }
}

impl Eq for dyn At + '_ {}

impl<'a> Borrow<dyn At + 'a> for Slot {
    fn borrow(&self) -> &(dyn At + 'a) {
        self
    }
}

impl Ord for Slot {
    fn cmp(&self, other: &Self) -> Ordering {
        self.at().cmp(&other.at())
    }
}

impl PartialOrd for Slot {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Slot {
    fn eq(&self, other: &Self) -> bool {
        self.at() == other.at()
    }
}

impl Eq for Slot {}

/// A sorted in-memory table of recent writes.
pub struct Memtable {
    /// The later the newer.
    number: u64,
    map: SkipMap<Slot, Option<Vec<u8>>>,
    bytes: AtomicUsize,
}

type Found<'a> = Entry<'a, Slot, Option<Vec<u8>>>;

impl Memtable {
    pub fn new(number: u64) -> Memtable {
        Memtable { number, map: SkipMap::new(), bytes: AtomicUsize::new(0) }
    }

    pub fn number(&self) -> u64 {
        self.number
    }

    /// Its size, bytes, about.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// True when nothing was written to it.
    pub fn is_empty(&self) -> bool {
        self.map.is_empty()
    }

    /// Sets a key, or removes it. Within a batch the later change of a key holds.
    pub fn set(&self, key: Vec<u8>, value: Option<Vec<u8>>, sequence: u64) {
        let bytes = key.len() + value.as_ref().map_or(0, Vec::len) + ENTRY_BYTES;
        self.bytes.fetch_add(bytes, Relaxed);
        self.map.insert(Slot { head: head(&key), key, sequence }, value);
    }

    /// The newest change of a key up to a sequence number.
    fn newest(&self, key: &[u8], upto: u64) -> Option<Found<'_>> {
        let at: &dyn At = &place(key, upto);
        self.map.lower_bound(Bound::Included(at)).filter(|found| found.key().key == key)
    }

    /// What it says of a key at a sequence number: nothing, that it was removed, or its value.
    pub fn get(&self, key: &[u8], upto: u64) -> Option<Option<Vec<u8>>> {
        self.newest(key, upto).map(|found| found.value().clone())
    }

    /// The last key below another one that it says anything of.
    fn last_below(&self, mut bound: Option<Vec<u8>>, upto: u64) -> Option<Found<'_>> {
        loop {
            let entry = match &bound {
                Some(key) => {
                    let at: &dyn At = &place(key, u64::MAX);
                    self.map.upper_bound(Bound::Excluded(at))?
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
    /// Where it ends: the lowest key, or the first one above all.
    limit: Option<Vec<u8>>,
    found: Option<Found<'a>>,
}

/// The first change at or after `found` that is no later than a sequence number, of another key than `passed`.
fn first_from<'a>(
    table: &'a Memtable,
    mut found: Found<'a>,
    passed: Option<&Found<'a>>,
    upto: u64,
) -> Option<Found<'a>> {
    let is_passed = |key: &Vec<u8>| passed.is_some_and(|passed| passed.key().key == *key);
    let mut steps = 0;
    while found.key().sequence > upto || is_passed(&found.key().key) {
        steps += 1;
        if steps % VERSION_STEPS_MAX == 0 {
            // Sequence numbers begin at 1, so 0 follows every version of a key.
            let key = &found.key().key;
            let at: &dyn At = &place(key, if is_passed(key) { 0 } else { upto });
            found = table.map.lower_bound(Bound::Included(at))?;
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
            let at: &dyn At = &place(&span.start, u64::MAX);
            let found = table.map.lower_bound(Bound::Included(at));
            (found.and_then(|found| first_from(table, found, None, upto)), span.end.clone())
        };
        let mut cursor = MemoryCursor { table, upto, is_reverse, limit, found };
        cursor.end_at_limit();
        cursor
    }

    fn end_at_limit(&mut self) {
        let is_in = |found: &Found<'_>| match &self.limit {
            Some(limit) => (found.key().key[..] < limit[..]) != self.is_reverse,
            None => true,
        };
        self.found = self.found.take().filter(is_in);
    }

    /// The key where it stands; none at the end.
    pub fn key(&self) -> Option<&[u8]> {
        self.found.as_ref().map(|found| &found.key().key[..])
    }

    /// The value there, unless the key was removed.
    pub fn value(&self) -> Option<&[u8]> {
        self.found.as_ref().and_then(|found| found.value().as_deref())
    }

    /// Goes to the next key.
    pub fn step(&mut self) {
        let Some(found) = self.found.take() else { return };
        self.found = if self.is_reverse {
            self.table.last_below(Some(found.key().key.clone()), self.upto)
        } else {
            found.next().and_then(|next| first_from(self.table, next, Some(&found), self.upto))
        };
        self.end_at_limit();
    }
}
