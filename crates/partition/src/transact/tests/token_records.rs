//! Token records: a retry in another region, their order in the token log, and their expiry.

use super::*;
use crate::testing::item;
use crate::{SnapshotReader, layout, outgoing, read_token_log};
use TransactResponse::{Acknowledged, EarlierAttempt, ParameterMismatch};
use meridian_base::{Announcement, Change, Hlc};

pub(super) const ALL: ReadLimits = ReadLimits { records: 10_000, bytes: 1 << 24 };

/// The leader of a partition of a global table.
pub(super) fn global(region: u16) -> Leader {
    let mut leader = Leader::new(region);
    leader.evaluator.start_consumer(Consumer::Region(9)).unwrap();
    leader.flush();
    leader
}

fn once(id: u128, fingerprint: u64, writes: Vec<Write>) -> Transact {
    Transact::SingleRecorded(head(id), token("t", fingerprint).unwrap(), writes)
}

fn prepare_once(id: u128, writes: Vec<Write>) -> Transact {
    Transact::PrepareRecorded(head(id), token("t", 1).unwrap(), writes)
}

fn token_log(leader: &Leader) -> Vec<(Position, TokenRecord)> {
    let range = layout::token_log(leader.replica.spec().partition, Position(0), Position(u64::MAX));
    read_token_log(leader.replica.engine().as_ref(), range, ALL).unwrap().entries
}

pub(super) fn changes(leader: &Leader) -> Vec<Change> {
    let engine = leader.replica.engine().as_ref();
    let partition = leader.replica.spec().partition;
    outgoing(read_changes(engine, partition, Position(0), ALL).unwrap().records, false)
}

fn send_records(from: &Leader, to: &mut Leader) {
    let records = token_log(from).into_iter().map(|(_, record)| record).collect();
    assert_eq!(step(to, Transact::StoreTokenRecords(records)), Acknowledged);
}

pub(super) fn send_change(change: Change, to: &mut Leader) {
    to.evaluator.evaluate_replicated(change, false, to.now_ms).unwrap();
    to.flush();
}

#[test]
fn a_retry_is_complete_when_every_write_has_arrived() {
    let mut first = global(1);
    let mut second = global(2);
    // The delete finds nothing, and is recorded all the same.
    let absent = condition("attribute_not_exists(v)", &[]);
    let writes = || vec![when(put(1, "a"), absent.clone()), delete(2), check(3, absent.clone())];
    assert!(matches!(step(&mut first, once(1, 1, writes())), TransactResponse::Done(_)));
    send_records(&first, &mut second);
    assert_eq!(changes(&first).len(), 2);
    for change in changes(&first) {
        assert_eq!(
            step(&mut second, once(2, 1, writes())),
            EarlierAttempt { has_all_writes: false }
        );
        send_change(change, &mut second);
    }
    for n in 1..=3 {
        second.done(&put(n, "later"));
    }
    assert_eq!(step(&mut second, once(3, 1, writes())), EarlierAttempt { has_all_writes: true });
    assert_eq!(
        step(&mut second, prepare_once(4, writes())),
        EarlierAttempt { has_all_writes: true }
    );
    assert_eq!(step(&mut second, once(5, 2, vec![put(1, "b")])), ParameterMismatch);
    assert_eq!(second.get(2), Some(item(2, "later")));
    assert_eq!(second.evaluator.abandoned_transactions(u64::MAX).held, []);
}

#[test]
fn a_prepared_write_is_recorded_by_the_leader_that_commits_it() {
    let mut leader = global(1);
    for (id, committed_ms) in [(1, None), (2, Some(1_000))] {
        assert_eq!(token_log(&leader), []);
        let held = step(&mut leader, prepare_once(id, vec![put(1, "a"), delete(2)]));
        assert!(matches!(held, TransactResponse::Prepared(..)), "{held:?}");
        leader.begin();
        resolve(&mut leader, id, committed_ms);
    }
    let logged = token_log(&leader).into_iter().map(|(at, record)| (at, record.version));
    let written = changes(&leader).into_iter().map(|it| (it.origin.position, it.version));
    assert_eq!(logged.collect::<Vec<_>>(), written.collect::<Vec<_>>());
    assert_eq!(token_log(&leader).len(), 2);
}

#[test]
fn a_regional_table_and_a_plain_single_step_store_no_records() {
    let mut regional = Leader::new(1);
    let mut plain = global(1);
    step(&mut regional, once(1, 1, vec![put(1, "a")]));
    step(&mut plain, Transact::Single(head(1), token("t", 1), vec![put(1, "a")]));
    for leader in [&mut regional, &mut plain] {
        assert_eq!(token_log(leader), []);
        let retry = step(leader, prepare_once(2, vec![put(1, "a")]));
        assert_eq!(retry, TransactResponse::AlreadyCommitted { is_resolved: true });
    }
}

#[test]
fn a_received_record_is_logged_once_with_the_next_change_and_is_in_snapshots() {
    let mut first = global(1);
    let mut second = global(2);
    step(&mut first, once(1, 1, vec![put(1, "a")]));
    second.done(&put(7, "before"));
    for _ in 0..2 {
        send_records(&first, &mut second);
        send_change(changes(&first).remove(0), &mut second);
    }
    assert_eq!(token_log(&second), [(Position(2), token_log(&first).remove(0).1)]);

    let view = second.replica.engine().view().unwrap();
    let mut reader = SnapshotReader::open(view, second.replica.spec()).unwrap();
    let mut rebuilt = Leader::new(2);
    rebuilt.replica.install(std::iter::from_fn(|| reader.next_chunk().unwrap())).unwrap();
    rebuilt.index = second.index;
    rebuilt.begin();
    assert_eq!(
        step(&mut rebuilt, once(2, 1, vec![put(1, "a")])),
        EarlierAttempt { has_all_writes: true }
    );
    assert_eq!(token_log(&rebuilt), token_log(&second));
}

#[test]
fn a_record_counts_before_it_is_applied() {
    let mut first = global(1);
    let mut second = global(2);
    step(&mut first, once(1, 1, vec![put(1, "a")]));
    let store = Transact::StoreTokenRecords(vec![token_log(&first).remove(0).1]);
    second.evaluator.transact(&store, second.now_ms).unwrap();
    assert_eq!(
        step(&mut second, once(2, 1, vec![put(1, "a")])),
        EarlierAttempt { has_all_writes: false }
    );
}

#[test]
fn a_closed_timestamp_stands_in_for_a_dropped_tombstone() {
    let mut first = global(1);
    let mut second = global(2);
    step(&mut first, once(1, 1, vec![delete(1)]));
    send_records(&first, &mut second);
    let Version { hlc, region } = changes(&first)[0].version;
    for (closed, is_complete) in [(Hlc(hlc.0 - 1), false), (hlc, true)] {
        let partition = PartitionId(40);
        let start = Vec::new();
        let received = Announcement { region, partition, start, end: None, closed, stable: closed };
        second.evaluator.record_announcement(received).unwrap();
        assert_eq!(
            step(&mut second, once(2, 1, vec![delete(1)])),
            EarlierAttempt { has_all_writes: is_complete }
        );
    }
}

#[test]
fn records_expire_and_their_removal_spares_a_reused_token() {
    let mut first = global(1);
    let mut second = global(2);
    // A clock that is ahead does not prolong them in the receiving region.
    first.now_ms += DECISION_RETENTION_MS;
    step(&mut first, once(1, 1, vec![put(1, "a"), put(2, "a")]));
    send_records(&first, &mut second);
    let drop_all = |leader: &mut Leader| {
        let entries = token_log(leader);
        step(leader, Transact::DropTokenRecords(entries))
    };
    second.now_ms += DECISION_RETENTION_MS;
    drop_all(&mut second);
    assert_eq!(step(&mut second, once(2, 2, vec![put(1, "b")])), ParameterMismatch);

    second.now_ms += 1;
    second.done(&put(7, "between"));
    assert!(matches!(step(&mut second, once(3, 2, vec![put(1, "b")])), TransactResponse::Done(_)));
    drop_all(&mut second);
    let is_stored = |leader: &Leader, n| {
        let partition = leader.replica.spec().partition;
        let at = layout::token_record_key(partition, "t", key(n).encode().as_bytes());
        leader.replica.engine().get(&at).unwrap().is_some()
    };
    assert_eq!([is_stored(&second, 1), is_stored(&second, 2)], [true, false]);

    second.now_ms += DECISION_RETENTION_MS + 1;
    drop_all(&mut second);
    assert!(!is_stored(&second, 1) && token_log(&second).is_empty());
}
