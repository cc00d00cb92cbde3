//! The newest entries of a group's log, kept in memory for replication and for the state machine.
//!
//! The open groups of a node share one budget equally, so that memory does not grow with every partition.

use crate::types::Entry;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};

const NODE_BYTES: usize = 8 * 1024 * 1024;
/// Bounds of a group's share.
const GROUP_BYTES_MIN: usize = 32 * 1024;
const GROUP_BYTES_MAX: usize = 1024 * 1024;

/// The budget of a node. Its weak references count the caches.
#[derive(Clone, Default)]
pub(crate) struct CacheBudget(Arc<()>);

pub(crate) struct Cached {
    pub entry: Entry,
    /// The size of the encoded payload.
    pub bytes: usize,
}

/// Consecutive entries that end with the last one of the log.
#[derive(Default)]
pub(crate) struct EntryCache {
    entries: VecDeque<Cached>,
    payload_bytes: usize,
    budget: Weak<()>,
}

impl EntryCache {
    pub fn new(budget: &CacheBudget) -> Self {
        EntryCache { budget: Arc::downgrade(&budget.0), ..Self::default() }
    }

    fn first(&self) -> Option<u64> {
        self.entries.front().map(|cached| cached.entry.log_id.index)
    }

    fn bytes(&self) -> usize {
        self.payload_bytes + self.entries.len() * size_of::<Cached>()
    }

    pub fn get(&self, index: u64) -> Option<&Cached> {
        self.entries.get(usize::try_from(index.checked_sub(self.first()?)?).ok()?)
    }

    pub fn push(&mut self, entry: Entry, bytes: usize) {
        self.payload_bytes += bytes;
        self.entries.push_back(Cached { entry, bytes });
    }

    pub fn truncate_from(&mut self, index: u64) {
        while self.entries.back().is_some_and(|last| last.entry.log_id.index >= index) {
            self.payload_bytes -= self.entries.pop_back().map_or(0, |last| last.bytes);
        }
    }

    pub fn purge_to(&mut self, index: u64) {
        while self.first().is_some_and(|first| first <= index) {
            self.payload_bytes -= self.entries.pop_front().map_or(0, |first| first.bytes);
        }
    }

    /// Evicts the oldest entries that are on disk until the cache fits its share. Entries from `committed` on are
    /// about to be read, so they may use the largest share.
    pub fn evict(&mut self, committed: u64, is_on_disk: impl Fn(u64) -> bool) {
        let groups = self.budget.weak_count().max(1);
        let share = (NODE_BYTES / groups).clamp(GROUP_BYTES_MIN, GROUP_BYTES_MAX);
        while let Some(first) = self.first() {
            let limit = if first < committed { share } else { GROUP_BYTES_MAX };
            if self.bytes() <= limit || !is_on_disk(first) {
                break;
            }
            self.purge_to(first);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::log_id;
    use openraft::entry::RaftEntry as _;
    use std::ops::Range;

    fn append(cache: &mut EntryCache, term: u64, indexes: Range<u64>) {
        indexes.for_each(|index| cache.push(Entry::new_blank(log_id(term, index)), 10_000));
    }

    fn caches(budget: &CacheBudget, groups: usize) -> Vec<EntryCache> {
        (0..groups).map(|_| EntryCache::new(budget)).collect()
    }

    #[test]
    fn open_groups_share_the_budget() {
        let budget = CacheBudget::default();
        let mut caches = caches(&budget, 64);
        for cache in &mut caches {
            append(cache, 1, 0..200);
            cache.evict(199, |_| true);
        }
        let total: usize = caches.iter().map(EntryCache::bytes).sum();
        assert!((NODE_BYTES / 2..=NODE_BYTES).contains(&total), "{total}");

        caches.truncate(1);
        append(&mut caches[0], 1, 200..400);
        caches[0].evict(399, |_| true);
        assert!((GROUP_BYTES_MAX / 2..=GROUP_BYTES_MAX).contains(&caches[0].bytes()));
    }

    #[test]
    fn unwritten_and_uncommitted_entries_may_exceed_the_share() {
        let budget = CacheBudget::default();
        let cache = &mut caches(&budget, 1000)[0];
        append(cache, 1, 0..200);
        cache.evict(150, |index| index < 20);
        assert_eq!(cache.first(), Some(20));
        cache.evict(150, |_| true);
        assert_eq!(cache.first(), Some(150));
    }

    #[test]
    fn entries_that_replace_evicted_ones_are_cached_and_evicted() {
        let mut cache = EntryCache::default();
        append(&mut cache, 1, 0..400);
        cache.evict(0, |_| true);
        cache.truncate_from(10);
        assert_eq!(cache.bytes(), 0);

        append(&mut cache, 2, 10..210);
        assert!(cache.get(9).is_none() && cache.get(210).is_none());
        assert_eq!(cache.get(11).unwrap().entry.log_id, log_id(2, 11));
        cache.evict(0, |_| true);
        assert!(cache.bytes() <= GROUP_BYTES_MAX);
    }
}
