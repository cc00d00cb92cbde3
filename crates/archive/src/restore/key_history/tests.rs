//! Tests of `key_history`: the differences of random writes against a replay of them.

use super::*;
use crate::restore::fold::tests::merge;
use crate::{ArchivedChange, BaseBackupChunk, BaseBackupEnd, Fold, LogSegment};
use meridian_base::{Cause, PartitionId, Position, Version};
use proptest::prelude::*;
use std::collections::BTreeMap;

const PARTITION: PartitionId = PartitionId(16);

type Image = Option<Bytes>;

fn change(position: u64, key: u8, image: Image, commit_ms: u64) -> ArchivedChange {
    let key = vec![key];
    let version = Version::default();
    let position = Position(position);
    ArchivedChange { position, commit_ms, key, image, version, cause: Cause::Write }
}

fn segment(changes: &[ArchivedChange]) -> LogSegment {
    let first = changes[0].position;
    let last = changes[changes.len() - 1].position;
    LogSegment { partition: PARTITION, first, last, changes: changes.to_vec() }
}

/// A base at a position with these items, in chunks of so many.
fn base(
    position: u64,
    items: &BTreeMap<u8, Bytes>,
    at_a_time: usize,
) -> (BaseBackupEnd, Vec<BaseBackupChunk>) {
    let position = Position(position);
    let items: Vec<ArchivedItem> = items
        .iter()
        .map(|(key, image)| {
            let version = Version::default();
            ArchivedItem { key: vec![*key], image: image.clone(), version }
        })
        .collect();
    let chunks: Vec<BaseBackupChunk> = (0..)
        .zip(items.chunks(at_a_time))
        .map(|(number, items)| BaseBackupChunk {
            partition: PARTITION,
            position,
            number,
            items: items.to_vec(),
        })
        .collect();
    let end = BaseBackupEnd {
        partition: PARTITION,
        position,
        commit_ms: 0,
        closed_ms: 0,
        chunks: u32::try_from(chunks.len()).unwrap(),
        items: items.len() as u64,
        bytes: items.iter().map(ArchivedItem::bytes).sum(),
    };
    (end, chunks)
}

/// The images of all keys after the changes of which `counts` says so.
fn replay(
    changes: &[ArchivedChange],
    counts: impl Fn(&ArchivedChange) -> bool,
) -> BTreeMap<u8, Image> {
    let counted = changes.iter().filter(|change| counts(change));
    counted.map(|change| (change.key[0], change.image.clone())).collect()
}

proptest! {
    #[test]
    fn differences_are_those_between_two_states(
        writes in prop::collection::vec(
            (0u8..6, prop::option::weighted(0.7, prop::collection::vec(any::<u8>(), 0..3)), 0u64..3),
            0..40,
        ),
        before in 0usize..20,
        window in 0u64..12,
        length in 1u64..20,
        cut in 1usize..9,
        at_a_time in 1usize..4,
        segments_in_run in 1usize..4,
    ) {
        let mut clock_ms = 10;
        let mut changes: Vec<ArchivedChange> = Vec::new();
        for (position, (key, image, step)) in (1..).zip(writes) {
            clock_ms += step;
            changes.push(change(position, key, image.map(Bytes::from), clock_ms));
        }
        let in_base = before.min(changes.len());
        // The base holds nothing of the time.
        let base_ms = changes[..in_base].last().map_or(0, |change| change.commit_ms);
        let from_ms = base_ms + 1 + window;
        let to_ms = base_ms + 1 + window + length;
        let held = replay(&changes[..in_base], |_| true);
        let held = held.into_iter().filter_map(|(key, image)| Some((key, image?))).collect();
        let (end, chunks) = base(in_base as u64, &held, at_a_time);

        let mut fold = Fold::between(end, from_ms..to_ms);
        let base = chunks.into_iter().flat_map(|chunk| fold.read_chunk("c", chunk).unwrap());
        let mut runs = vec![base.collect()];
        // Segments may begin before the base ends.
        let start = in_base.saturating_sub(2);
        for run in changes[start..].chunks(cut * segments_in_run) {
            for part in run.chunks(cut) {
                fold.add("s", segment(part)).unwrap();
            }
            runs.push(fold.take_run().collect());
        }
        let merged = merge(&runs, at_a_time).into_iter();
        let found: Vec<Difference> = merged.filter_map(KeyHistory::into_difference).collect();

        let old = replay(&changes, |change| change.commit_ms < from_ms);
        let new = replay(&changes, |change| change.commit_ms < to_ms);
        let written: BTreeMap<u8, u64> = changes
            .iter()
            .filter(|change| (from_ms..to_ms).contains(&change.commit_ms))
            .map(|change| (change.key[0], change.commit_ms))
            .collect();
        let expected: Vec<Difference> = written
            .into_iter()
            .map(|(key, written_ms)| Difference {
                key: vec![key],
                old: old.get(&key).cloned().flatten(),
                new: new.get(&key).cloned().flatten(),
                written_ms,
            })
            .filter(|one| one.old.is_some() || one.new.is_some())
            .collect();
        prop_assert_eq!(found, expected);
    }
}
