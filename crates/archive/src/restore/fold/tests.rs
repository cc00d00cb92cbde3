//! Tests of `fold`.

use super::*;
use crate::{ArchivedChange, ArchivedItem, RunMerge};
use bytes::Bytes;
use meridian_base::{Cause, Hlc, PartitionId, Position, Version};

const PARTITION: PartitionId = PartitionId(16);

fn item(key: u8, image: &[u8]) -> ArchivedItem {
    ArchivedItem {
        key: vec![key],
        image: Bytes::copy_from_slice(image),
        version: Version::default(),
    }
}

/// A base at 10 with the keys 2, 4 and 6 in two chunks.
fn chunks() -> [BaseBackupChunk; 2] {
    [vec![item(2, b"b"), item(4, b"d")], vec![item(6, b"f")]].map(|items| BaseBackupChunk {
        partition: PARTITION,
        position: Position(10),
        number: u32::from(items.len() == 1),
        items,
    })
}

fn fold() -> Fold {
    let position = Position(10);
    let end = BaseBackupEnd {
        partition: PARTITION,
        position,
        commit_ms: 100,
        closed_ms: 0,
        chunks: 2,
        items: 3,
        bytes: 6,
    };
    Fold::at(end, 200)
}

/// Changes from `first` on: key, image, commit time.
fn segment(first: u64, changes: &[(u8, Option<&[u8]>, u64)]) -> LogSegment {
    let changes: Vec<_> = (first..)
        .zip(changes)
        .map(|(position, (key, image, commit_ms))| ArchivedChange {
            position: Position(position),
            commit_ms: *commit_ms,
            key: vec![*key],
            image: image.map(Bytes::copy_from_slice),
            version: Version { hlc: Hlc(position), ..Version::default() },
            cause: Cause::Write,
        })
        .collect();
    let last = Position(first + changes.len() as u64 - 1);
    LogSegment { partition: PARTITION, first: Position(first), last, changes }
}

/// Merges runs, the oldest first, that are supplied in encoded blocks of `block_keys` keys.
pub(crate) fn merge(runs: &[Vec<KeyHistory>], block_keys: usize) -> Vec<KeyHistory> {
    let mut blocks: Vec<_> = runs.iter().map(|run| run.chunks(block_keys)).collect();
    let decoded = |block| KeyHistory::decode_block("b", &KeyHistory::encode_block(block)).unwrap();
    let mut merge = RunMerge::new(runs.len());
    let mut merged = Vec::new();
    loop {
        while let Some(input) = merge.input_needing_block() {
            merge.supply(input, blocks[input].next().map(decoded));
        }
        let next = merge.take();
        if next.is_empty() {
            return merged;
        }
        merged.extend(next);
    }
}

fn merged(mut fold: Fold) -> Vec<(u8, Vec<u8>)> {
    let base = chunks().into_iter().flat_map(|chunk| fold.read_chunk("c", chunk).unwrap());
    let runs = [base.collect(), fold.take_run().collect()];
    fold.check_end("e").unwrap();
    assert_eq!(fold.memory_bytes(), 0);
    let items = merge(&runs, 2).into_iter().filter_map(KeyHistory::into_item);
    items.map(|item| (item.key[0], item.image.to_vec())).collect()
}

fn shown(items: &[(u8, &[u8])]) -> Vec<(u8, Vec<u8>)> {
    items.iter().map(|(key, image)| (*key, image.to_vec())).collect()
}

#[test]
fn without_changes_the_state_is_the_base() {
    assert_eq!(merged(fold()), shown(&[(2, b"b"), (4, b"d"), (6, b"f")]));
}

#[test]
fn changes_stand_at_their_places() {
    let mut fold = fold();
    let changes: [(u8, Option<&[u8]>, u64); 7] = [
        (1, Some(b"new"), 150),
        (4, None, 150),
        (5, Some(b"x"), 150),
        (6, Some(b"longer"), 150),
        (5, None, 160),
        (9, Some(b"i"), 200),
        (9, Some(b"too new"), 201),
    ];
    fold.add("s", segment(11, &changes)).unwrap();
    let overhead = Writes::default().memory_bytes(0);
    assert_eq!(fold.memory_bytes(), 5 * overhead + 4 + 1 + 1 + 7 + 2);
    let expected = shown(&[(1, b"new"), (2, b"b"), (6, b"longer"), (9, b"i")]);
    assert_eq!(merged(fold), expected);
}

#[test]
fn times_need_not_grow_from_position_to_position() {
    let mut fold = fold();
    let changes: [(u8, Option<&[u8]>, u64); 3] =
        [(2, Some(b"late"), 300), (4, Some(b"in time"), 150), (6, None, 120)];
    fold.add("s", segment(11, &changes)).unwrap();
    assert_eq!(merged(fold), shown(&[(2, b"b"), (4, b"in time")]));
}

#[test]
fn what_was_added_before_counts_once() {
    let mut fold = fold();
    fold.add("s", segment(9, &[(2, None, 90), (4, None, 90), (6, Some(b"1"), 150)])).unwrap();
    fold.add("s", segment(11, &[(6, Some(b"1"), 150), (6, Some(b"2"), 160)])).unwrap();
    fold.add("s", segment(10, &[(4, None, 90), (6, Some(b"1"), 150)])).unwrap();
    assert_eq!(merged(fold), shown(&[(2, b"b"), (4, b"d"), (6, b"2")]));
}

#[test]
fn positions_left_out_are_named() {
    let mut fold = fold();
    let missing = |position| ArchiveError::Missing { partition: PARTITION, position };
    let error = fold.add("s", segment(12, &[(2, None, 150)])).unwrap_err();
    assert_eq!(error, missing(Position(11)));
    let foreign = LogSegment { partition: PartitionId(17), ..segment(11, &[(2, None, 150)]) };
    let error = fold.add("s", foreign).unwrap_err().to_string();
    assert_eq!(error, "object s is damaged at byte 0: it belongs to partition 17, not 16");
}

#[test]
fn another_chunk_than_the_next_is_refused() {
    let [first, second] = chunks();
    assert!(fold().read_chunk("c", second.clone()).is_err());
    let mut fold = fold();
    fold.read_chunk("c", first.clone()).unwrap();
    assert!(fold.read_chunk("c", first).is_err());
    let elsewhere = BaseBackupChunk { position: Position(11), ..second.clone() };
    assert!(fold.read_chunk("c", elsewhere).is_err());
    let lower = BaseBackupChunk { items: vec![item(4, b"f")], ..second.clone() };
    let error = fold.read_chunk("c", lower).unwrap_err().to_string();
    assert!(
        error.ends_with("its first key is not greater than the keys of the preceding chunk"),
        "{error}"
    );
    fold.read_chunk("c", second).unwrap();
    fold.check_end("e").unwrap();
}

#[test]
fn a_base_that_is_not_what_its_end_counts_is_refused() {
    let mut short = fold();
    let [first, second] = chunks();
    short.read_chunk("c", first.clone()).unwrap();
    let error = short.check_end("e").unwrap_err().to_string();
    let what = "it counts 2 chunks, 3 items and 6 bytes, and there are 1, 2 and 4";
    assert_eq!(error, format!("object e is damaged at byte 0: {what}"));
    let mut other = fold();
    other.read_chunk("c", first).unwrap();
    other.read_chunk("c", BaseBackupChunk { items: vec![item(6, b"ff")], ..second }).unwrap();
    assert!(other.check_end("e").is_err());
}
