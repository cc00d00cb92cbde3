//! Deleted keys stop costing time and space.

use super::cursor::{Merged, RunCursor, Source};
use super::memtable::MemoryCursor;
use super::*;
use crate::engine::{Control, Range};
use crate::sim_disk::SimDisk;

const SIZES: Sizes =
    Sizes { memtable: 400_000, table: 128_000, block: 256, cache: 200_000, open_files: 64 };

fn open(disk: &SimDisk) -> Tree {
    Tree::open(Arc::new(disk.clone()), SIZES, None).unwrap()
}

fn key(kind: u8, number: u32) -> Vec<u8> {
    format!("kind-{kind:04}{number:09}").into_bytes()
}

fn put(tree: &Tree, kind: u8, numbers: impl Iterator<Item = u32>, bytes: u64) {
    for number in numbers {
        let mut batch = Batch::new();
        let noise = |at: u64| bloom_filter::hash(&(at << 32 | u64::from(number)).to_be_bytes());
        let value: Vec<u8> = (0..bytes / 8).flat_map(|at| noise(at).to_be_bytes()).collect();
        batch.put(key(kind, number), value);
        tree.write(batch).unwrap();
    }
}

fn delete(tree: &Tree, kind: u8, numbers: impl Iterator<Item = u32>) {
    let mut batch = Batch::new();
    numbers.for_each(|number| batch.delete(key(kind, number)));
    tree.write(batch).unwrap();
}

fn compact(tree: &Tree) {
    while tree.flush().unwrap() || tree.compact().unwrap() || tree.remove_obsolete_file().unwrap() {
    }
}

fn survey(tree: &Tree) {
    while tree.survey().unwrap() {
        compact(tree);
    }
}

fn live_keys(tree: &Tree, range: &Range, limit: usize) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    let mut visit = |key: &[u8], _: &[u8]| {
        keys.push(key.to_vec());
        if keys.len() < limit { Control::Continue(()) } else { Control::Break(()) }
    };
    tree.scan(range, &mut visit).unwrap();
    keys
}

/// The deleted keys that a scan of the whole tree would skip.
fn deleted_keys(tree: &Tree) -> usize {
    let read_state = tree.read_state();
    let all = Span::default();
    let memory = read_state.tables.iter().map(|it| MemoryCursor::new(it, u64::MAX, &all, false));
    let runs = read_state.run_set.runs.iter();
    let runs = runs.map(|run| {
        RunCursor::new(Arc::clone(run), all.clone(), false, super::table::Caching::Uncached)
            .unwrap()
    });
    let sources = memory.map(Source::Memory).chain(runs.map(Source::Run)).collect();
    let mut merged = Merged::new(sources, false);
    let mut count = 0;
    while let Some((_, value)) = merged.row() {
        count += usize::from(value.is_none());
        merged.step().unwrap();
    }
    count
}

#[test]
fn a_queue_accumulates_neither_deleted_keys_nor_pieces() {
    for is_reverse in [false, true] {
        let tree = open(&SimDisk::default());
        put(&tree, 0, 0..2_000, 400);
        put(&tree, 2, 0..2_000, 400);
        tree.persist().unwrap();
        compact(&tree);
        let pieces = tree.read_state().run_set.pieces().count();
        let queue = Range { reverse: is_reverse, ..Range::prefix(b"kind-0001") };
        let job = |number: u32| if is_reverse { 1_000_000 - number } else { number };
        for round in 0..100 {
            put(&tree, 1, (100 * round + 1..=100 * round + 100).map(job), 16);
            for first in (100 * round..100 * round + 100).step_by(25) {
                delete(&tree, 1, (first..first + 25).map(job));
                assert_eq!(live_keys(&tree, &queue, 1), [key(1, job(first + 25))]);
            }
            tree.purge_skipped();
            compact(&tree);
            assert!(deleted_keys(&tree) <= 400, "{} in round {round}", deleted_keys(&tree));
        }
        assert!(
            tree.read_state().run_set.pieces().count() <= pieces + 2 * plan::RUNS_PER_COMPACTION
        );
        assert_eq!(live_keys(&tree, &Range::all(), usize::MAX).len(), 4_001);
    }
}

#[test]
fn one_scan_across_a_few_deleted_keys_causes_no_flush() {
    let tree = open(&SimDisk::default());
    delete(&tree, 1, 0..100);
    assert!(live_keys(&tree, &Range::all(), 1).is_empty());
    assert!(!tree.purge_skipped() && !tree.flush().unwrap());
}

#[test]
fn deleted_values_are_freed_without_further_writes_also_after_a_restart() {
    for restarts in [false, true] {
        let disk = SimDisk::default();
        let mut tree = open(&disk);
        put(&tree, 0, 0..2_000, 2_000);
        tree.persist().unwrap();
        compact(&tree);
        let others = tree.disk_bytes();
        put(&tree, 1, (0..500).map(|number| number * 7 % 500), 2_000);
        tree.persist().unwrap();
        compact(&tree);
        survey(&tree);
        let full = tree.disk_bytes();
        delete(&tree, 1, (0..500).filter(|number| number % 50 != 1));
        if restarts {
            tree.persist().unwrap();
            drop(tree);
            tree = open(&disk.kill());
        }
        survey(&tree);
        let left = tree.disk_bytes().saturating_sub(others);
        assert!(left < (full - others) / 5, "{left} of {} bytes", full - others);
        assert_eq!(live_keys(&tree, &Range::all(), usize::MAX).len(), 2_010);
        assert!(!tree.survey().unwrap(), "nothing was deleted since");
    }
}

#[test]
fn a_survey_rewrites_nothing_for_a_few_deletions() {
    let tree = open(&SimDisk::default());
    put(&tree, 0, 0..2_000, 500);
    tree.persist().unwrap();
    compact(&tree);
    let before = tree.read_state().run_set.map(|table| table.id());
    delete(&tree, 0, (0..2_000).step_by(11));
    survey(&tree);
    assert_eq!(tree.read_state().run_set.map(|table| table.id()), before);
}

#[test]
fn a_purge_of_newer_runs_keeps_the_deletions_that_hide_older_values() {
    let tree = open(&SimDisk::default());
    put(&tree, 0, 0..2_000, 2_000);
    tree.persist().unwrap();
    compact(&tree);
    let some = || (0..2_000).step_by(20);
    put(&tree, 0, some(), 1_000);
    tree.persist().unwrap();
    delete(&tree, 0, some());
    let before = tree.disk_bytes();
    survey(&tree);
    assert!(tree.disk_bytes() < before - 50_000);
    assert_eq!(live_keys(&tree, &Range::all(), usize::MAX).len(), 1_900);
}
