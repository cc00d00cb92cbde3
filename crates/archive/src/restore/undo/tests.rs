//! Tests of `undo`.

use super::*;
use crate::{ArchivedChange, BaseBackupEnd, Fold, LogSegment, RunMerge};
use meridian_base::{Hlc, PartitionId, Position, RegionId};

const PARTITION: PartitionId = PartitionId(16);
const PERIOD_MS: Range<u64> = 100..200;
const READ_MS: u64 = 300;

/// The time of the version, the commit time, the cause, and the image. An empty one is a delete.
type Event = (u64, u64, Cause, &'static str);

fn local(at_ms: u64, image: &'static str) -> Event {
    (at_ms, at_ms, Cause::Write, image)
}

fn received(written_ms: u64, commit_ms: u64, image: &'static str) -> Event {
    (written_ms, commit_ms, Cause::Replicated, image)
}

fn image(text: &'static str) -> Option<Bytes> {
    (!text.is_empty()).then(|| Bytes::from(text))
}

/// Folds the writes of one key, and spills a run after every `run` of them.
fn fold_in_runs(events: &[Event], run: u64) -> Option<Undo> {
    let base = BaseBackupEnd::inherited(PARTITION, Position(0), 0);
    let mut fold = Fold::between(base, PERIOD_MS).for_rewind(READ_MS);
    let mut runs = Vec::new();
    for (number, &(written_ms, commit_ms, cause, text)) in (1..).zip(events) {
        let version = Version { hlc: Hlc::from_ms(written_ms), region: RegionId::new(2) };
        let position = Position(number);
        let image = image(text);
        let changes =
            vec![ArchivedChange { position, commit_ms, key: vec![1], image, version, cause }];
        let segment = LogSegment { partition: PARTITION, first: position, last: position, changes };
        fold.add("segment", segment).unwrap();
        if number % run == 0 || number == events.len() as u64 {
            runs.push(Some(KeyHistory::encode_block(&Vec::from_iter(fold.take_run()))));
        }
    }
    let mut merge = RunMerge::new(runs.len());
    while let Some(input) = merge.input_needing_block() {
        let block = runs[input].take().map(|it| KeyHistory::decode_block("run", &it).unwrap());
        merge.supply(input, block);
    }
    merge.take().pop().and_then(KeyHistory::into_undo)
}

fn fold(events: &[Event]) -> Option<Undo> {
    let whole = fold_in_runs(events, u64::MAX);
    (1..=3).for_each(|run| assert_eq!(fold_in_runs(events, run), whole));
    whole
}

#[test]
fn the_verdict_follows_from_the_states_before_within_and_after_the_period() {
    use {UndoAction::*, UndoDecision::*};
    for (writes, plain, overwriting) in [
        (&[(99, "a"), (100, "b")][..], Write(Restore), Write(Restore)),
        (&[(99, "a"), (199, "")], Write(Recreate), Write(Recreate)),
        (&[(150, "b")], Write(Delete), Write(Delete)),
        (&[(50, "a"), (60, ""), (150, "b")], Write(Delete), Write(Delete)),
        (&[(150, "b"), (160, "")], Unneeded, Unneeded),
        (&[(99, "a"), (150, "b"), (160, "a"), (250, "c")], Unneeded, Unneeded),
        (&[(99, "a"), (150, "b"), (250, "a")], Unneeded, Unneeded),
        (&[(99, "a"), (150, "b"), (200, "b")], ChangedLater, Write(Restore)),
        (&[(99, "a"), (150, "b"), (250, "a"), (300, "")], ChangedLater, Write(Recreate)),
        (&[(99, "a"), (150, "b"), (301, "c")], Write(Restore), Write(Restore)),
    ] {
        let events = Vec::from_iter(writes.iter().map(|(at_ms, text)| local(*at_ms, text)));
        let undo = fold(&events).unwrap();
        assert_eq!([undo.decision(false), undo.decision(true)], [plain, overwriting], "{writes:?}");
    }
    assert_eq!(fold(&[local(99, "a"), local(200, "b")]), None);
}

#[test]
fn a_filter_sees_the_item_before_its_deletion() {
    let subject = |events: &[Event]| fold(events).unwrap().image_for_filter().cloned();
    assert_eq!(subject(&[local(50, "a"), local(150, "b"), local(250, "c")]), image("b"));
    assert_eq!(subject(&[local(50, "a"), local(150, "b"), local(160, "")]), image("b"));
    assert_eq!(subject(&[local(50, "a"), local(160, ""), local(250, "c")]), image("a"));
}

#[test]
fn a_late_write_counts_at_its_version() {
    let undo = fold(&[received(90, 150, "a"), received(190, 250, "b")]).unwrap();
    assert_eq!(undo.decision(false), UndoDecision::Write(UndoAction::Restore));
    assert_eq!((undo.received_ms(), undo.version().hlc.ms()), (Some(250), 190));
    assert_eq!((undo.old, undo.old_version.map(|it| it.hlc.ms())), (image("a"), Some(90)));
}

#[test]
fn a_local_transaction_counts_at_its_decision() {
    assert_eq!(fold(&[(101, 99, Cause::Write, "a")]), None);
    assert!(fold(&[(99, 101, Cause::Write, "a")]).is_some());
}

#[test]
fn the_write_of_a_rewind_is_recognized_after_further_writes() {
    let undo = |next| fold(&[local(50, "a"), local(150, "b"), next, local(290, "c")]).unwrap();
    assert!(undo(local(260, "a")).was_rewound_after(250));
    assert!(!undo(local(240, "a")).was_rewound_after(250));
    assert!(!undo(local(260, "d")).was_rewound_after(250));
}
