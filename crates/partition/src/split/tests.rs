//! Splits of one replica: what the children inherit, who owns the items, and where the boundary falls.

use super::boundary::{self, Boundary};
use crate::testing::{Leader, delete, item, key, put, spec_in, text};
use crate::transact::{Participant, Transact, TransactId, TransactRef};
use crate::{
    Action, Checkpoint, CheckpointEntry, CheckpointKey, Command, Consumer, Evaluated, Marks,
    PartitionError, PartitionReplica, PartitionSpec, RegionalConsumer, Subscriber, Write, layout,
    leftovers, load_marker, ownership,
};
use meridian_base::{Announcement, PartitionId, Position, RegionId};
use meridian_model::{IndexProjection, KeyAttribute, KeyKind, KeyRange, LocalIndex};
use meridian_storage::MemoryEngine;
use std::sync::Arc;

const CHILDREN: [PartitionId; 2] = [PartitionId(20), PartitionId(21)];

fn encoded(n: i64) -> Vec<u8> {
    key(n).encode().into_bytes()
}

/// An item of a collection of its own.
fn apart(n: i64) -> Write {
    let mut write = put(n, "v");
    let mut item = item(n, "v");
    write.key.partition = text(&format!("p{n}"));
    item.insert("p".to_owned(), write.key.partition.clone());
    Write { action: Action::Put(item.into()), ..write }
}

fn filled(mut leader: Leader, writes: impl Iterator<Item = Write>) -> Leader {
    for write in writes {
        leader.done(&write);
    }
    leader
}

pub(crate) fn prepared(leader: &mut Leader) -> Option<Boundary> {
    leader.evaluator.prepare_split(1 << 20);
    boundary::by_bytes(leader.replica.engine().view().unwrap().as_ref(), leader.replica.spec())
        .unwrap()
}

pub(crate) fn sealed(leader: &mut Leader, boundary: Boundary) -> [Leader; 2] {
    let ranges = leader.replica.spec().range.split_at(&boundary.key).unwrap();
    leader.evaluator.seal_for_split(boundary, CHILDREN).unwrap();
    leader.flush();
    [0, 1].map(|side| {
        let spec = PartitionSpec {
            partition: CHILDREN[side],
            range: ranges[side].clone(),
            ..leader.replica.spec().clone()
        };
        assert!(ownership::is_new_child(leader.replica.engine().as_ref(), &spec).unwrap());
        Leader::on(Arc::clone(leader.replica.engine()), spec)
    })
}

fn chunks(replica: &PartitionReplica) -> Vec<Vec<u8>> {
    let mut reader = replica.snapshot().unwrap();
    std::iter::from_fn(|| reader.next_chunk().unwrap()).collect()
}

#[test]
fn the_counts_include_the_writes_that_the_scan_missed() {
    let mut parent = filled(Leader::new(1), (0..10).map(|n| put(n, "v")));
    let boundary = prepared(&mut parent).unwrap();
    assert_eq!(boundary.key, encoded(5));
    for write in [delete(0), put(1, "longer"), put(-1, "v"), put(-2, "v")] {
        parent.done(&write);
    }
    parent.write(&put(12, "v"));
    let [left, right] = sealed(&mut parent, boundary);
    for (child, items) in [(&left, 6), (&right, 6)] {
        let view = child.replica.engine().view().unwrap();
        let spec = child.replica.spec();
        let whole =
            PartitionSpec { range: KeyRange { end: None, ..spec.range.clone() }, ..spec.clone() };
        let end = spec.range.end.clone().unwrap_or(vec![0xff; 9]);
        let counted = boundary::at_key(view.as_ref(), &whole, end).unwrap().unwrap().left;
        assert_eq!(
            (child.replica.header().items, child.replica.header().item_bytes),
            (items, counted.item_bytes())
        );
    }
    assert_eq!(parent.replica.header().items, 0);
}

#[test]
fn a_load_marker_passes_to_the_children_and_is_removed_with_its_replica() {
    for is_marked in [false, true] {
        let mut parent = filled(Leader::new(1), (0..4).map(|n| put(n, "v")));
        let engine = Arc::clone(parent.replica.engine());
        let id = parent.replica.spec().partition;
        let shared = |it: &PartitionReplica| (chunks(it), it.state_hash().unwrap());
        let unmarked = shared(&parent.replica);
        if is_marked {
            load_marker::store(engine.as_ref(), id).unwrap();
        }
        assert_eq!(shared(&parent.replica), unmarked);
        parent.replica.install(unmarked.0).unwrap();

        let boundary = prepared(&mut parent).unwrap();
        let [left, right] = sealed(&mut parent, boundary);
        for replica in [parent.replica, left.replica, right.replica] {
            let id = replica.spec().partition;
            assert_eq!(load_marker::exists(engine.as_ref(), id).unwrap(), is_marked);
            replica.destroy().unwrap();
        }
        assert_eq!(leftovers::stored_partitions(engine.as_ref()).unwrap(), [].into());

        // An interrupted removal can leave only the marker.
        load_marker::store(engine.as_ref(), id).unwrap();
        assert_eq!(leftovers::stored_partitions(engine.as_ref()).unwrap(), [id].into());
    }
}

#[test]
fn children_continue_after_everything_that_the_parent_promised() {
    let mut parent = filled(Leader::new(1), (0..4).map(|n| put(n, "v")));
    parent.evaluator.start_consumer(Consumer::Stream);
    parent.evaluator.start_consumer(Consumer::Region(2));
    let closed = parent.evaluator.close_timestamp(9_000).version;
    let boundary = prepared(&mut parent).unwrap();
    let [left, _] = sealed(&mut parent, boundary);
    let header = *left.replica.header();
    let marks = left.replica.marks();
    assert!(header.last >= closed && header.committed_ms > parent.replica.header().committed_ms);
    assert_eq!((header.position, marks.cursors[&Consumer::Stream]), (Position(5), Position(5)));
    assert_eq!(
        marks.awaited_birth(Consumer::Region(2)).map(|birth| birth.parent),
        Some(PartitionId(16))
    );
    // A later leader of the parent closes no time in which the children write.
    parent.now_ms = 50_000;
    parent.begin();
    assert_eq!(parent.evaluator.close_timestamp(60_000).version, closed);
    assert!(parent.evaluator.close_commit_time(60_000).commit_ms < header.committed_ms);
    assert_eq!(parent.write(&put(1, "late")), Evaluated::WrongPartition);
    assert_eq!(parent.evaluator.start_consumer(Consumer::Archive), None);
    assert_eq!(parent.evaluator.freeze_writes(1, RegionId::new(2)), None);
}

#[test]
fn the_consumers_of_other_regions_are_treated_like_the_own() {
    let foreign = |kind| Consumer::Foreign(RegionId::new(2), kind);
    let mut parent = filled(Leader::new(1), (0..4).map(|n| put(n, "v")));
    parent.evaluator.start_consumer(foreign(RegionalConsumer::Stream));
    parent.evaluator.start_consumer(foreign(RegionalConsumer::Backup));
    let boundary = prepared(&mut parent).unwrap();
    assert_eq!(parent.evaluator.seal_for_split(boundary.clone(), CHILDREN), None);
    parent.evaluator.drop_consumer(foreign(RegionalConsumer::Backup));
    let [left, _] = sealed(&mut parent, boundary);
    assert_eq!(left.replica.marks().awaited_birth(foreign(RegionalConsumer::Stream)), None);
    assert!(!parent.replica.marks().is_draining());
}

#[test]
fn a_rebuilt_region_resumes_its_deliveries_in_a_sealed_parent() {
    let mut parent = Leader::new(1);
    parent.evaluator.start_consumer(Consumer::Stream);
    let mut parent = filled(parent, (0..4).map(|n| put(n, "v")));
    let key = CheckpointKey { region: 2, subscriber: Subscriber::Trigger(1) };
    let checkpoint = Checkpoint { position: Position(2), ..Checkpoint::default() };
    parent.evaluator.record_checkpoint(CheckpointEntry(key, Some(checkpoint)));
    let boundary = prepared(&mut parent).unwrap();
    sealed(&mut parent, boundary);
    let streams =
        [2, 3].map(|region| Consumer::Foreign(RegionId::new(region), RegionalConsumer::Stream));
    for stream in streams {
        parent.evaluator.start_consumer(stream);
    }
    let cursors = streams.map(|stream| parent.evaluator.marks().cursors.get(&stream).copied());
    assert_eq!(cursors, [Some(Position(2)), None]);
}

#[test]
fn a_preparation_ends_when_its_records_exceed_the_memory_limit() {
    let mut parent = filled(Leader::new(1), (0..4).map(|n| put(n, "v")));
    for (writes, is_sealed) in [(100..200, false), (200..202, true)] {
        let boundary = prepared(&mut parent).unwrap();
        parent.evaluator.prepare_split(1 << 10);
        parent = filled(parent, writes.map(|n| put(n, "v")));
        assert_eq!(parent.evaluator.seal_for_split(boundary, CHILDREN).is_some(), is_sealed);
    }
}

#[test]
fn closing_the_transactions_reports_a_seal_or_prevents_it() {
    for is_sealed in [false, true] {
        let mut parent = filled(Leader::new(1), (0..4).map(|n| put(n, "v")));
        let boundary = prepared(&mut parent).unwrap();
        if is_sealed {
            sealed(&mut parent, boundary.clone());
        }
        let closed = parent.evaluator.transact(&Transact::Close, parent.now_ms).unwrap();
        let Evaluated::Write { outcome, .. } = closed else { panic!("{closed:?}") };
        assert_eq!(
            outcome,
            crate::transact::TransactResponse::Closed { is_finished: true, is_sealed }
        );
        parent.flush();
        assert_eq!(parent.evaluator.seal_for_split(boundary, CHILDREN), None);
    }
}

#[test]
fn a_seal_needs_a_preparation_and_waits_for_intents() {
    let mut parent = filled(Leader::new(1), (0..4).map(|n| put(n, "v")));
    let boundary = prepared(&mut parent).unwrap();
    let seal = |parent: &mut Leader| parent.evaluator.seal_for_split(boundary.clone(), CHILDREN);
    parent.evaluator.cancel_split();
    assert_eq!(seal(&mut parent), None);
    parent.evaluator.prepare_split(1 << 20);
    parent.begin();
    assert_eq!(seal(&mut parent), None);
    parent.evaluator.prepare_split(1 << 20);
    let home = Participant { table: spec_in(1).table, partition: PartitionId(16) };
    let head = TransactRef { id: TransactId(1), home, began_ms: 1_000 };
    parent.evaluator.transact(&Transact::Prepare(head, vec![put(1, "held")]), 1_000).unwrap();
    assert_eq!(seal(&mut parent), None);
    parent.evaluator.transact(&Transact::Resolve(head.id, Some(1_000)), 1_000).unwrap();
    assert!(seal(&mut parent).is_some());
    assert_eq!(parent.write(&put(1, "early")), Evaluated::Busy, "the seal may still be lost");
}

#[test]
fn a_sealed_parent_never_changes_the_items_of_its_children() {
    let mut parent = filled(Leader::new(1), (0..4).map(|n| put(n, "old")));
    let before = chunks(&parent.replica);
    let boundary = prepared(&mut parent).unwrap();
    let [mut left, _] = sealed(&mut parent, boundary);
    left.done(&put(0, "new"));
    let engine = Arc::clone(parent.replica.engine());
    let after = chunks(&parent.replica);
    parent.replica.install(&before).unwrap();
    assert!(matches!(
        parent.replica.snapshot().unwrap().next_chunk(),
        Err(PartitionError::Disowned(_))
    ));
    parent.replica.install(&after).unwrap();
    parent.replica.destroy().unwrap();
    assert_eq!(leftovers::stored_partitions(engine.as_ref()).unwrap(), CHILDREN.into());
    // A replica that is added to the retired parent replays its log from the beginning.
    ownership::disown_if_empty(engine.as_ref(), PartitionId(16)).unwrap();
    filled(Leader::on(Arc::clone(&engine), spec_in(1)), [put(0, "old"), delete(1)].into_iter());
    assert_eq!((left.get(0), left.get(1)), (Some(item(0, "new")), Some(item(1, "old"))));
}

#[test]
fn a_replica_that_skips_the_seal_gives_up_its_stale_items() {
    let mut parent = filled(Leader::new(1), (0..4).map(|n| put(n, "old")));
    let mut behind = filled(Leader::new(1), (0..2).map(|n| put(n, "old")));
    let boundary = prepared(&mut parent).unwrap();
    sealed(&mut parent, boundary);
    // An empty child does not delete what its parent still owns.
    let child = PartitionSpec { partition: CHILDREN[0], ..spec_in(1) };
    PartitionReplica::for_install(Arc::clone(behind.replica.engine()), child).destroy().unwrap();
    assert!(behind.get(0).is_some());
    behind.replica.install(chunks(&parent.replica)).unwrap();
    assert_eq!((behind.replica.owns_items(), behind.get(0)), (false, None));
    assert_eq!(behind.replica.state_hash().unwrap(), parent.replica.state_hash().unwrap());
}

#[test]
fn unowned_items_are_removed_between_the_kept_ranges() {
    let leader = filled(Leader::new(1), (0..8).map(|n| put(n, "v")));
    let range = |from, to| KeyRange { start: encoded(from), end: Some(encoded(to)) };
    let kept = vec![range(6, 7), range(1, 5), range(2, 3)];
    leftovers::remove_outside(leader.replica.engine(), spec_in(1).table, kept).unwrap();
    assert_eq!(Vec::from_iter((0..8).filter(|n| leader.get(*n).is_some())), [1, 2, 3, 4, 6]);
}

#[test]
fn item_collections_stay_whole_where_they_can_or_must() {
    let mut many = filled(Leader::new(1), (0..20).map(apart));
    assert_eq!(prepared(&mut many).unwrap().key.len(), 8);
    let sort = KeyAttribute::new("v", KeyKind::S);
    let local =
        vec![LocalIndex { name: "by-v".to_owned(), sort, projection: IndexProjection::All }];
    let indexed = Leader::on(Arc::new(MemoryEngine::new()), PartitionSpec { local, ..spec_in(1) });
    let mut indexed = filled(indexed, (0..20).map(|n| put(n, "v")));
    assert_eq!(prepared(&mut indexed), None);
    indexed.done(&apart(1));
    let boundary = prepared(&mut indexed).unwrap();
    let mut entries =
        sealed(&mut indexed, boundary).map(|child| child.replica.header().local[0].entries);
    entries.sort_unstable();
    assert_eq!(entries, [1, 20]);
}

#[test]
fn only_load_that_a_boundary_divides_causes_a_split() {
    let by = |sort_key: fn(i64) -> i64| {
        boundary::by_requests(&spec_in(1), &Vec::from_iter((0..200).map(|n| encoded(sort_key(n)))))
    };
    assert!(by(|n| n * 37 % 100).is_some_and(|key| encoded(40) < key && key < encoded(60)));
    assert_eq!(by(|n| n % 2), Some(encoded(1)), "two hot items");
    assert_eq!(by(|_| 7), None, "one hot item");
    assert_eq!(by(|n| if n % 10 == 0 { n % 97 } else { 50 }), None, "one hot item among others");
    assert_eq!(by(|n| n), None, "an advancing sort key");
    assert_eq!(by(|n| -n), None);
}

#[test]
fn the_announcement_of_a_child_supersedes_that_of_its_parent() {
    let heard = |partition, start: &[u8], closed| Announcement {
        region: RegionId::new(2),
        partition: PartitionId(partition),
        start: start.to_vec(),
        end: None,
        closed: meridian_base::Hlc(closed),
        stable: meridian_base::Hlc(closed),
    };
    let mut leader = Leader::new(1);
    for received in [heard(16, b"", 4), heard(21, b"m", 9), heard(16, b"", 5)] {
        leader.evaluator.record_announcement(received);
    }
    leader.flush();
    assert_eq!(Vec::from_iter(leader.replica.marks().received.values()), [&heard(21, b"m", 9)]);
}

/// Stored formats never change.
#[test]
fn a_seal_and_its_marks_match_their_samples() {
    let mut parent = filled(Leader::new(1), (0..4).map(|n| put(n, "v")));
    let boundary = prepared(&mut parent).unwrap();
    parent.evaluator.seal_for_split(boundary, CHILDREN).unwrap();
    let batch = parent.seal().unwrap();
    parent.commit(&batch);
    let stored = |id| parent.replica.engine().get(&layout::marks_key(id)).unwrap().unwrap();
    let sealed = stored(PartitionId(16));
    let born = stored(CHILDREN[0]);
    assert_eq!(Command::decode(&batch.command).unwrap().encode(), batch.command);
    assert_eq!(&Marks::decode(&sealed).unwrap(), parent.replica.marks().as_ref());
    assert_eq!(Marks::decode(&born).unwrap().encode(), born);
    for (name, bytes) in
        [("seal.v1", batch.command), ("marks-sealed.v3", sealed), ("marks-born.v3", born)]
    {
        let path = format!("{}/samples/{name}.bin", env!("CARGO_MANIFEST_DIR"));
        assert_eq!(std::fs::read(path).unwrap(), bytes, "{name}");
    }
}
