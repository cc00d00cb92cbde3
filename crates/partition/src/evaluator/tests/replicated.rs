//! Changes of other regions.

use super::*;
use crate::evaluator::replicated::Outcome;
use crate::record::{ConflictRecord, StrandedOutcome, StrandedRecord};
use crate::split::tests::{prepared, sealed};
use meridian_base::limits::CLOCK_AHEAD_MS_MAX;
use meridian_base::{Announcement, Cause, Change, Origin, PartitionId};
use meridian_model::encode_item;
use meridian_storage::Control;
use proptest::prelude::*;

fn version(ms: u64, region: u16) -> Version {
    Version { hlc: Hlc::from_ms(ms), region: RegionId::new(region) }
}

fn change(n: i64, value: Option<&str>, version: Version, base: &[Version]) -> Change {
    let image = value.map(|value| {
        let mut image = Vec::new();
        encode_item(&item(n, value), &mut image);
        image.into()
    });
    Change {
        key: key(n).encode().into_bytes(),
        image,
        version,
        base: base.iter().copied().collect(),
        origin: Origin {
            region: version.region,
            partition: PartitionId(40),
            incarnation: Incarnation(1),
            position: Position(1),
        },
        cause: Cause::Write,
        commit_ms: version.hlc.ms(),
    }
}

fn receive(leader: &mut Leader, change: &Change, late: bool) -> Replicated {
    let evaluated =
        leader.evaluator.evaluate_replicated(change.clone(), late, leader.now_ms).unwrap();
    leader.flush();
    match evaluated {
        Evaluated::Write { outcome, .. } | Evaluated::ReadOnly { outcome, .. } => outcome,
        other => panic!("{other:?}"),
    }
}

fn logged<R>(leader: &Leader, range: meridian_storage::Range, read: fn(&[u8]) -> R) -> Vec<R> {
    let mut found = Vec::new();
    let mut visit = |_: &[u8], value: &[u8]| {
        found.push(read(value));
        Control::Continue(())
    };
    leader.replica.engine().scan(range, &mut visit).unwrap();
    found
}

fn conflicts(leader: &Leader) -> Vec<ConflictRecord> {
    logged(leader, layout::conflicts(spec_in(1).partition), |v| ConflictRecord::decode(v).unwrap())
}

fn stranded(leader: &Leader) -> Vec<StrandedRecord> {
    logged(leader, layout::stranded(spec_in(1).partition), |v| StrandedRecord::decode(v).unwrap())
}

#[test]
fn the_newer_write_stays_and_local_writes_come_after_it() {
    let mut leader = Leader::new(1);
    let theirs = change(1, Some("theirs"), version(1_400, 2), &[]);
    assert_eq!(receive(&mut leader, &theirs, false).outcome, Outcome::Applied);
    assert_eq!(leader.get(1), Some(item(1, "theirs")));
    // The local clock stands at 1,000; the write wins all the same.
    leader.done(&put(1, "ours"));
    let (state, _) = leader.evaluator.latest_state(&theirs.key).unwrap();
    let state = state.unwrap();
    assert!(state.version > theirs.version && state.base.covers(theirs.version));
    let again = receive(&mut leader, &theirs, false);
    assert_eq!((again.outcome, again.conflict), (Outcome::Stale, false));
    assert_eq!(leader.get(1), Some(item(1, "ours")));
}

#[test]
fn concurrent_writes_are_recorded_once_whoever_wins() {
    for (ms, outcome, value) in [(500, Outcome::Stale, "ours"), (1_300, Outcome::Applied, "theirs")]
    {
        let mut leader = Leader::new(1);
        leader.done(&put(1, "ours"));
        let ours = leader.evaluator.latest_state(&key(1).encode().0).unwrap().0.unwrap().version;
        let theirs = change(1, Some("theirs"), version(ms, 2), &[]);
        let first = receive(&mut leader, &theirs, false);
        assert_eq!((first.outcome, first.conflict), (outcome, true));
        assert!(!receive(&mut leader, &theirs, false).conflict);
        let records = conflicts(&leader);
        assert_eq!(records.len(), 1);
        let expected =
            if value == "ours" { (ours, theirs.version) } else { (theirs.version, ours) };
        assert_eq!((records[0].kept, records[0].lost), expected);
        assert_eq!(records[0].key, theirs.key);
        assert_eq!(leader.get(1), Some(item(1, value)));
    }
}

#[test]
fn a_write_that_saw_ours_is_no_conflict() {
    let mut leader = Leader::new(1);
    leader.done(&put(1, "ours"));
    let ours = leader.evaluator.latest_state(&key(1).encode().0).unwrap().0.unwrap().version;
    let theirs = change(1, None, version(1_200, 2), &[ours]);
    let replicated = receive(&mut leader, &theirs, false);
    assert_eq!((replicated.outcome, replicated.conflict), (Outcome::Applied, false));
    assert_eq!(leader.get(1), None);
    // An older write of a third region does not bring the item back.
    let older = change(1, Some("older"), version(900, 3), &[]);
    assert_eq!(receive(&mut leader, &older, false).outcome, Outcome::Stale);
    assert_eq!(leader.get(1), None);
    assert_eq!(leader.replica.header().items, 0);
}

#[test]
fn a_delete_of_what_is_not_here_is_remembered() {
    let mut leader = Leader::new(1);
    receive(&mut leader, &change(1, None, version(900, 2), &[]), false);
    let older = change(1, Some("older"), version(800, 2), &[]);
    assert_eq!(receive(&mut leader, &older, false).outcome, Outcome::Stale);
    assert_eq!(leader.get(1), None);
}

#[test]
fn equal_versions_with_different_bytes_are_an_alarm_and_settle_alike() {
    let a = change(1, Some("a"), version(900, 2), &[]);
    let b = change(1, Some("b"), version(900, 2), &[]);
    let mut ends = Vec::new();
    for order in [[&a, &b], [&b, &a]] {
        let mut leader = Leader::new(1);
        receive(&mut leader, order[0], false);
        assert_eq!(receive(&mut leader, order[1], false).outcome, Outcome::Diverged);
        assert!(conflicts(&leader)[0].diverged);
        ends.push(leader.get(1));
    }
    assert_eq!(ends[0], ends[1]);
}

#[test]
fn large_parked_changes_are_merged_in_steps() {
    let mut leader = Leader::new(1);
    let ahead = leader.now_ms + CLOCK_AHEAD_MS_MAX + 10;
    let value = "x".repeat(390_000);
    for n in 0..7 {
        receive(&mut leader, &change(n, Some(&value), version(ahead, 2), &[]), false);
    }
    leader.now_ms += 10;
    for items in [3, 6, 7] {
        leader.evaluator.unpark(leader.now_ms).unwrap();
        leader.flush();
        assert_eq!(leader.replica.header().items, items);
    }
}

#[test]
fn a_change_from_the_future_is_parked_and_applied_when_due() {
    let mut leader = Leader::new(1);
    let ahead = leader.now_ms + CLOCK_AHEAD_MS_MAX + 10;
    let future = change(1, Some("future"), version(ahead, 2), &[]);
    for _ in 0..2 {
        assert_eq!(receive(&mut leader, &future, false).outcome, Outcome::Parked);
    }
    assert_eq!((leader.get(1), leader.evaluator.parked_len()), (None, 1));
    assert_eq!(leader.evaluator.unpark(leader.now_ms).unwrap(), None);
    // It does not move the clock meanwhile, and the next leader knows of it.
    leader.done(&put(2, "now"));
    assert!(leader.replica.header().last < future.version.hlc);
    leader.begin();
    assert_eq!(leader.evaluator.parked_len(), 1);
    leader.now_ms += 10;
    leader.evaluator.unpark(leader.now_ms).unwrap().unwrap();
    leader.flush();
    assert_eq!((leader.get(1), leader.evaluator.parked_len()), (Some(item(1, "future")), 0));
    leader.begin();
    assert_eq!(leader.evaluator.parked_len(), 0);
}

#[test]
fn a_parked_change_in_flight_waits_for_its_engine_record() {
    let mut leader = Leader::new(1);
    let ahead = leader.now_ms + CLOCK_AHEAD_MS_MAX + 10;
    let future = change(1, Some("future"), version(ahead, 2), &[]);
    leader.evaluator.evaluate_replicated(future, false, leader.now_ms).unwrap();
    leader.now_ms += 10;
    assert_eq!(leader.evaluator.unpark(leader.now_ms).unwrap(), None);
    leader.flush();
    leader.evaluator.unpark(leader.now_ms).unwrap().unwrap();
    leader.flush();
    assert_eq!(leader.get(1), Some(item(1, "future")));
}

#[test]
fn what_became_of_late_changes_is_recorded() {
    let mut leader = Leader::new(1);
    leader.done(&put(2, "ours"));
    let merged = change(1, Some("m"), version(900, 2), &[]);
    let overwritten = change(2, Some("o"), version(901, 2), &[]);
    let outcome = |leader: &mut Leader, change| receive(leader, change, true).stranded.unwrap();
    assert_eq!(outcome(&mut leader, &merged), StrandedOutcome::Merged);
    assert_eq!(outcome(&mut leader, &overwritten), StrandedOutcome::Overwritten);
    for again in [&merged, &overwritten] {
        assert_eq!(outcome(&mut leader, again), StrandedOutcome::Present);
    }
    let records = stranded(&leader);
    let short: Vec<_> = records.iter().map(|r| (r.version, r.outcome)).collect();
    assert_eq!(
        short,
        [
            (merged.version, StrandedOutcome::Merged),
            (overwritten.version, StrandedOutcome::Overwritten)
        ]
    );
    // What was overwritten is in the conflict log too.
    assert_eq!(conflicts(&leader)[0].lost, overwritten.version);
}

#[test]
fn a_change_that_is_not_what_it_says_is_refused() {
    let mut leader = Leader::new(1);
    let mut damaged = change(1, Some("x"), version(900, 2), &[]);
    let image = damaged.image.as_mut().unwrap();
    image.truncate(image.len() - 1);
    let error = leader.evaluator.evaluate_replicated(damaged, false, 1_000).unwrap_err();
    assert!(matches!(error, PartitionError::Change(_)), "{error}");
    let mut moved = change(1, Some("x"), version(900, 2), &[]);
    moved.key = key(2).encode().into_bytes();
    assert!(leader.evaluator.evaluate_replicated(moved, false, 1_000).is_err());
    assert_eq!(leader.seal(), None);
}

#[test]
fn announcements_move_forward_only() {
    let mut leader = Leader::new(1);
    let heard = |closed: u64| Announcement {
        region: RegionId::new(2),
        partition: PartitionId(40),
        start: Vec::new(),
        end: None,
        closed: Hlc(closed),
        stable: Hlc(0),
    };
    leader.evaluator.record_announcement(heard(5)).unwrap();
    assert_eq!(leader.evaluator.record_announcement(heard(5)), None);
    assert_eq!(leader.evaluator.record_announcement(heard(4)), None);
    leader.evaluator.record_announcement(heard(6)).unwrap();
    leader.flush();
    let held = &leader.replica.marks().received;
    assert_eq!(held[&(RegionId::new(2), PartitionId(40))].closed, Hlc(6));
    leader.evaluator.forget_region(2).unwrap();
    leader.flush();
    assert!(leader.replica.marks().received.is_empty());
    assert_eq!(leader.evaluator.forget_region(2), None);
}

/// The stored state of every item, tombstones included.
fn states(leader: &Leader) -> Vec<Option<ItemState>> {
    (0..2)
        .map(|n| leader.evaluator.latest_state_or_tombstone(&key(n).encode().0).unwrap().0)
        .collect()
}

proptest! {
    /// Two regions that write and exchange changes, in any order and twice, end with the same
    /// items, bases included.
    #[test]
    fn regions_agree(
        writes in prop::collection::vec((0u8..2, 0i64..2, 0u8..4, 0u64..50), 1..20),
        order in Just((0..20usize).collect::<Vec<_>>()).prop_shuffle(),
    ) {
        let mut regions = [Leader::new(1), Leader::new(2)];
        for leader in &mut regions {
            leader.evaluator.start_consumer(Consumer::Region(9)).unwrap();
            leader.flush();
        }
        let changes = |leader: &Leader| {
            let limits = crate::ReadLimits { records: 100, bytes: 1 << 20 };
            let spec = leader.replica.spec();
            let engine = leader.replica.engine();
            let page = crate::read_changes(engine.as_ref(), spec.partition, Position(0), limits);
            crate::outgoing(page.unwrap().records, false)
        };
        for (at, (region, n, what, jitter)) in writes.into_iter().enumerate() {
            let mine = usize::from(region);
            let other = usize::from(1 - region);
            regions[mine].now_ms = 1_000 + jitter;
            match what {
                0 => { regions[mine].done(&delete(n)); }
                1 => for change in changes(&regions[other]) {
                    receive(&mut regions[mine], &change, false);
                },
                _ => { regions[mine].done(&put(n, &format!("{region} {at}"))); }
            }
        }
        let all = [changes(&regions[0]), changes(&regions[1])];
        for at in order.iter().chain(order.iter().rev()) {
            for mine in 0..2 {
                if let Some(change) = all[1 - mine].get(*at) {
                    receive(&mut regions[mine], change, false);
                }
            }
        }
        prop_assert_eq!(states(&regions[0]), states(&regions[1]));
    }
}

/// An announcement of region 2 for the keys from `start` to before `end`.
fn announcement(partition: u64, start: &[u8], end: Option<&[u8]>, ms: u64) -> Announcement {
    let region = RegionId::new(2);
    let partition = PartitionId(partition);
    let stable = Hlc::from_ms(ms);
    Announcement {
        region,
        partition,
        start: start.to_vec(),
        end: end.map(Vec::from),
        closed: stable,
        stable,
    }
}

/// A leader that has heard of time 5,000 from region 2, and dropped that region's tombstone of key 1 at time 900.
fn with_a_dropped_tombstone() -> Leader {
    let mut leader = Leader::new(1);
    let delete = change(1, None, version(900, 2), &[]);
    receive(&mut leader, &delete, false);
    leader.evaluator.record_announcement(announcement(40, b"", None, 5000));
    let stones = [(delete.key, delete.version)];
    leader.evaluator.drop_tombstones(&stones).unwrap().unwrap();
    leader.flush();
    leader
}

#[test]
fn a_resent_change_does_not_resurrect_an_item_without_a_tombstone() {
    let mut leader = with_a_dropped_tombstone();
    let resent = change(1, Some("old"), version(899, 2), &[]);
    assert_eq!(receive(&mut leader, &resent, true).stranded, Some(StrandedOutcome::Present));
    assert_eq!(leader.get(1), None);

    // The origin splits.
    leader.evaluator.record_announcement(announcement(41, b"", Some(&resent.key), 6000));
    leader.evaluator.record_announcement(announcement(42, &resent.key, None, 6000));
    assert_eq!(receive(&mut leader, &resent, false).outcome, Outcome::Same);

    let of_another_region = change(3, Some("other"), version(899, 3), &[]);
    assert_eq!(receive(&mut leader, &of_another_region, false).outcome, Outcome::Applied);
}

#[test]
fn a_resent_backfill_page_does_not_resurrect_an_item() {
    let mut copied = change(1, Some("old"), version(899, 2), &[]);
    copied.origin.position = Position(0);
    assert_eq!(receive(&mut with_a_dropped_tombstone(), &copied, false).outcome, Outcome::Same);
}

#[test]
fn a_leader_whose_clock_is_behind_does_not_park_a_resent_change() {
    let mut leader = with_a_dropped_tombstone();
    leader.now_ms = 898 - CLOCK_AHEAD_MS_MAX;
    let resent = change(1, Some("old"), version(899, 2), &[]);
    assert_eq!(receive(&mut leader, &resent, false).outcome, Outcome::Same);
}

#[test]
fn a_new_leader_ignores_a_resent_change_until_its_region_is_forgotten() {
    let former = with_a_dropped_tombstone();
    let mut leader = Leader::on(Arc::clone(former.replica.engine()), spec_in(1));
    let resent = change(1, Some("old"), version(899, 2), &[]);
    assert_eq!(receive(&mut leader, &resent, false).outcome, Outcome::Same);

    // A replica that is added later has not applied the tombstone, so its versions can be lower.
    leader.evaluator.forget_region(2).unwrap();
    assert_eq!(receive(&mut leader, &resent, false).outcome, Outcome::Applied);
}

#[test]
fn the_children_of_a_split_ignore_a_resent_change() {
    let mut parent = with_a_dropped_tombstone();
    parent.done(&put(0, "a"));
    parent.done(&put(2, "b"));
    let boundary = prepared(&mut parent).unwrap();
    let resent = change(1, Some("old"), version(899, 2), &[]);
    let side = usize::from(boundary.key <= resent.key);
    let owner = &mut sealed(&mut parent, boundary)[side];
    assert_eq!(receive(owner, &resent, false).outcome, Outcome::Same);
}

#[test]
fn a_new_item_is_applied_after_the_clock_of_its_origin_has_stepped_back() {
    let mut leader = with_a_dropped_tombstone();
    let below_the_announcement = change(2, Some("new"), version(901, 2), &[]);
    assert_eq!(receive(&mut leader, &below_the_announcement, false).outcome, Outcome::Applied);
}

#[test]
fn a_copy_includes_parked_changes() {
    let mut leader = Leader::new(1);
    let future = change(1, None, version(leader.now_ms + CLOCK_AHEAD_MS_MAX + 10, 2), &[]);
    assert_eq!(receive(&mut leader, &future, false).outcome, Outcome::Parked);
    let view = leader.replica.engine().view().unwrap();
    let limits = crate::ReadLimits { records: 1, bytes: 1 << 20 };
    let mut from = Some(crate::CopyFrom::default());
    let mut all = Vec::new();
    while let Some(at) = from {
        let page = crate::copy_page(view.as_ref(), leader.replica.spec(), &at, limits).unwrap();
        all.extend(page.changes);
        from = page.next;
    }
    assert_eq!(all, [future]);
}

fn generations(revision: u64, of_second: u64) -> crate::Generations {
    crate::Generations { revision, of: [(1, 0), (2, of_second)].into() }
}

/// Delivers a deleted item of `origin` again, from a replica in region 2. Returns `None` if it is refused.
fn resend(leader: &mut Leader, generation: u64, origin: u16) -> Option<Outcome> {
    let link = Some(crate::Link { sender: (2, generation), receiver: (1, 0) });
    let resent = change(1, Some("old"), version(899, origin), &[]);
    match leader.evaluator.evaluate_replicated_from(link, resent, false, leader.now_ms).unwrap() {
        Evaluated::ReadOnly { outcome, .. } | Evaluated::Write { outcome, .. } => {
            Some(outcome.outcome)
        }
        _ => None,
    }
}

#[test]
fn a_replaced_replica_loses_its_cursor_and_cannot_resurrect_an_item() {
    let mut leader = with_a_dropped_tombstone();
    let cursor = crate::Consumer::Region(2);
    leader.evaluator.start_consumer(cursor);
    leader.evaluator.advance_generations(generations(5, 0)).unwrap();
    assert_eq!(
        leader.evaluator.start_consumer(cursor),
        None,
        "the first generations restart no backfill"
    );
    assert_eq!(resend(&mut leader, 9, 2), None, "the partition does not know that generation yet");

    leader.evaluator.advance_generations(generations(9, 9)).unwrap();
    assert_eq!(leader.evaluator.advance_generations(generations(5, 0)), None);
    assert!(leader.evaluator.start_consumer(cursor).is_some());
    assert_eq!(resend(&mut leader, 0, 2), None);
    assert_eq!(resend(&mut leader, 9, 2), Some(Outcome::Applied));
}

#[test]
fn a_relayed_change_of_a_removed_region_is_judged_by_its_sender() {
    assert_eq!(resend(&mut with_a_dropped_tombstone(), 0, 7), Some(Outcome::Same));
}
