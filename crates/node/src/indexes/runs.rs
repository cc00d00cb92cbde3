//! Groups the entries of a backfill by the index partition that receives them.
//!
//! The entries of one page are spread over all partitions of the index, so in a large index nearly every entry would
//! cost a call and a Raft entry. A backfill therefore reads a *run* of pages, whose length follows the size of the
//! index, and sends it in the order of the index's keys.
//!
//! # Invariants
//!
//! - A node holds at most [`RUNS_MAX`] runs of one index in memory.
//! - The backfills of one index never wait for the runs of another, whose partitions may be unavailable.
//!
//! Tested below, and by `cluster_tests/tables/indexes.rs`.

use meridian_base::TableId;
use meridian_partition::IndexEntry;
use meridian_replica::admission::Chunk;
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use tokio::sync::Semaphore;

/// A run has one page for this many partitions of the index.
const PARTITIONS_PER_PAGE: usize = 64;
const RUN_PAGES_MAX: usize = 16;
const RUNS_MAX: usize = 8;

/// The number of pages in a run for an index with this many partitions.
pub fn pages_per_run(partitions: usize) -> usize {
    partitions.div_ceil(rt::batch_size(PARTITIONS_PER_PAGE)).clamp(1, RUN_PAGES_MAX)
}

/// The entries of a run that remain to be sent.
pub struct Run(std::vec::IntoIter<IndexEntry>);

impl Run {
    pub fn new(mut entries: Vec<IndexEntry>) -> Run {
        entries.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        Run(entries.into_iter())
    }

    /// Removes the next entries, until they reach one of the limits. Returns `None` at the end of the run.
    pub fn take_chunk(&mut self, limits: Chunk) -> Option<Vec<IndexEntry>> {
        let mut chunk = Vec::new();
        let mut bytes = 0;
        for entry in self.0.by_ref() {
            bytes += entry.bytes;
            chunk.push(entry);
            if chunk.len() >= limits.items || bytes >= limits.bytes as u64 {
                break;
            }
        }
        if chunk.is_empty() { None } else { Some(chunk) }
    }
}

/// Limits the runs that a node holds. Admission control cannot, because it stops counting work that takes long.
#[derive(Default)]
pub struct RunPermits(Mutex<BTreeMap<TableId, Weak<Semaphore>>>);

impl RunPermits {
    /// The permits that all backfills of an index share on this node.
    pub fn of_index(&self, index: TableId) -> Arc<Semaphore> {
        let mut all = self.0.lock().expect("the lock is not poisoned");
        if let Some(permits) = all.get(&index).and_then(Weak::upgrade) {
            return permits;
        }
        all.retain(|_, permits| permits.strong_count() > 0);
        let permits = Arc::new(Semaphore::new(RUNS_MAX));
        all.insert(index, Arc::downgrade(&permits));
        permits
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_base::{Hlc, Position, RegionId, Version};
    use std::collections::BTreeSet;

    const LIMITS: Chunk = Chunk { items: 512, bytes: 1_000 };

    fn entry(number: u64, bytes: u64) -> IndexEntry {
        let key = number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes().to_vec();
        let version = Version { hlc: Hlc(1), region: RegionId::new(1) };
        IndexEntry { position: Position(0), key, image: None, bytes, version }
    }

    /// The calls with which one source sends ten pages to an index of equal partitions.
    fn calls(partitions: usize) -> usize {
        let partition_of = |entry: &IndexEntry| {
            let hash = usize::from(u16::from_be_bytes([entry.key[0], entry.key[1]]));
            hash * partitions / 0x1_0000
        };
        let entries = Vec::from_iter((0..5_120).map(|number| entry(number, 1)));
        let mut calls = 0;
        for pages in entries.chunks(pages_per_run(partitions) * LIMITS.items) {
            let mut run = Run::new(pages.to_vec());
            while let Some(chunk) = run.take_chunk(LIMITS) {
                calls += BTreeSet::from_iter(chunk.iter().map(partition_of)).len();
            }
        }
        calls
    }

    #[test]
    fn the_calls_of_a_source_do_not_grow_with_the_index() {
        assert_eq!(calls(64), 640);
        assert!(calls(640) <= 650);
    }

    #[test]
    fn a_chunk_ends_with_the_entry_that_reaches_its_size() {
        let mut run = Run::new(Vec::from_iter((0..5).map(|number| entry(number, 600))));
        let lengths = std::iter::from_fn(|| run.take_chunk(LIMITS)).map(|chunk| chunk.len());
        assert_eq!(Vec::from_iter(lengths), [2, 2, 1]);
    }

    #[test]
    fn only_the_backfills_of_one_index_share_permits() {
        let permits = RunPermits::default();
        let first = permits.of_index(TableId(1));
        let _held = first.try_acquire().unwrap();
        assert_eq!(permits.of_index(TableId(2)).available_permits(), RUNS_MAX);
        assert_eq!(permits.of_index(TableId(1)).available_permits(), RUNS_MAX - 1);
    }
}
