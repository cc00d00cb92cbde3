//! Keeps the Bloom filters of table files in memory, within a share of the cache limit.
//!
//! A filter is tens to hundreds of KB and has one checksum, so it can only be read as a whole. That costs much more than
//! searching the file for one key. A lookup therefore proceeds without an evicted filter, which is reloaded only once
//! such lookups have cost more than reading it. Eviction follows the CLOCK algorithm.
//!
//! # Invariants
//!
//! - The resident filters never exceed the share, less the metadata of the open tables.
//! - A lookup takes no lock that is shared between files.
//!
//! Tested below and through the tree.

use super::bloom_filter::BloomFilter;
use super::lock;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

/// An evicted filter is reloaded once it has had one miss for every this many bytes of its size. If the filters do not
/// fit in the cache, reloading therefore reads at most this many bytes per lookup, on average.
const BYTES_PER_MISS: u64 = 512;

/// Holds one file's filter while the filter is in memory.
pub struct FilterSlot {
    bytes: u64,
    filter: RwLock<Option<BloomFilter>>,
    is_referenced: AtomicBool,
    misses: AtomicU64,
}

impl FilterSlot {
    pub fn new(bytes: u64) -> Arc<FilterSlot> {
        Arc::new(FilterSlot {
            bytes,
            filter: RwLock::new(None),
            is_referenced: AtomicBool::new(false),
            misses: AtomicU64::new(0),
        })
    }

    /// `None` if the filter is not in memory.
    pub fn may_contain(&self, hash: u64) -> Option<bool> {
        if !self.is_referenced.load(Ordering::Relaxed) {
            self.is_referenced.store(true, Ordering::Relaxed);
        }
        let filter = self.filter.read().unwrap_or_else(PoisonError::into_inner);
        filter.as_ref().map(|filter| filter.may_contain(hash))
    }

    /// Counts a lookup without the filter. Returns true if the caller should reload it.
    pub fn count_miss(&self) -> bool {
        let misses = self.misses.fetch_add(1, Ordering::Relaxed) + 1;
        misses.is_multiple_of(self.bytes / BYTES_PER_MISS + 1)
    }

    fn set(&self, filter: Option<BloomFilter>) {
        *self.filter.write().unwrap_or_else(PoisonError::into_inner) = filter;
    }
}

pub struct FilterCache {
    bytes_max: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By file number.
    resident: BTreeMap<u64, Arc<FilterSlot>>,
    /// The file at which the search for a victim continues.
    hand: u64,
    /// The size of the resident filters and the metadata together.
    bytes: u64,
    metadata_bytes: u64,
}

impl State {
    fn evict(&mut self, file: u64) {
        if let Some(slot) = self.resident.remove(&file) {
            self.bytes -= slot.bytes;
            slot.set(None);
        }
    }

    fn shrink_to(&mut self, bytes: u64) {
        // Lookups may set the references again, so each filter is spared only once.
        let mut spared_max = self.resident.len();
        while self.bytes > bytes {
            let next = self.resident.range(self.hand..).next();
            let Some((&file, slot)) = next.or(self.resident.first_key_value()) else { return };
            self.hand = file + 1;
            if slot.is_referenced.swap(false, Ordering::Relaxed) && spared_max > 0 {
                spared_max -= 1;
            } else {
                self.evict(file);
            }
        }
    }
}

impl FilterCache {
    pub fn new(bytes_max: u64) -> FilterCache {
        FilterCache { bytes_max, state: Mutex::default() }
    }

    /// The part of the share that is in use.
    pub fn bytes(&self) -> u64 {
        lock(&self.state).bytes.min(self.bytes_max)
    }

    /// Counts the metadata of an open table, which cannot be evicted.
    pub fn add_metadata(&self, bytes: u64) {
        let mut state = lock(&self.state);
        state.metadata_bytes += bytes;
        state.bytes += bytes;
        state.shrink_to(self.bytes_max);
    }

    /// Whether a filter fits once all others are evicted.
    pub fn can_hold(&self, slot: &FilterSlot) -> bool {
        lock(&self.state).metadata_bytes + slot.bytes <= self.bytes_max
    }

    pub fn insert(&self, file: u64, slot: &Arc<FilterSlot>, filter: BloomFilter) {
        let mut state = lock(&self.state);
        if state.metadata_bytes + slot.bytes > self.bytes_max {
            return;
        }
        state.evict(file);
        state.shrink_to(self.bytes_max - slot.bytes);
        slot.set(Some(filter));
        state.bytes += slot.bytes;
        debug_assert!(state.bytes <= self.bytes_max, "the filters exceed their share of the cache");
        state.resident.insert(file, Arc::clone(slot));
    }

    /// Releases the filter and the metadata of a table.
    pub fn remove(&self, file: u64, metadata_bytes: u64) {
        let mut state = lock(&self.state);
        state.evict(file);
        state.metadata_bytes -= metadata_bytes;
        state.bytes -= metadata_bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unused_filter_is_evicted_first() {
        let cache = FilterCache::new(3000);
        let slots = [(); 4].map(|()| FilterSlot::new(1000));
        let insert = |file: usize| cache.insert(file as u64, &slots[file], BloomFilter::of(&[7]));
        (0..3).for_each(insert);
        assert_eq!((slots[0].may_contain(7), slots[2].may_contain(7)), (Some(true), Some(true)));
        insert(3);
        let resident = || slots.each_ref().map(|slot| slot.may_contain(7).is_some());
        assert_eq!((resident(), cache.bytes()), ([true, false, true, true], 3000));
        assert_eq!([slots[1].count_miss(), slots[1].count_miss()], [false, true]);
        cache.add_metadata(2500);
        insert(1);
        assert_eq!((resident(), cache.bytes()), ([false; 4], 2500));
        cache.remove(9, 2500);
        assert_eq!(cache.bytes(), 0);
    }
}
