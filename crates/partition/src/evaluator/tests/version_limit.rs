//! What the version limit refuses, and what it must not refuse.

use crate::evaluator::due_items;
use crate::testing::{Leader, delete, item, number, put, update};
use crate::transact::{Participant, Token, Transact, TransactId, TransactRef, TransactResponse};
use crate::{Action, Evaluated, Write};
use meridian_base::{Hlc, PartitionId, RegionId, TableId};

const LIMIT_MS: u64 = 6_000;

fn limited() -> Leader {
    let mut leader = Leader::new(1);
    leader.evaluator.set_version_limit(Some(Hlc::from_ms(LIMIT_MS)));
    leader
}

fn head(id: u128) -> TransactRef {
    let home = Participant { table: TableId(7), partition: PartitionId(16) };
    TransactRef { id: TransactId(id), home, began_ms: 1_000 }
}

/// None if the limit refuses the step.
fn step(leader: &mut Leader, step: Transact) -> Option<TransactResponse> {
    let evaluated = leader.evaluator.transact(&step, leader.now_ms).unwrap();
    leader.flush();
    match evaluated {
        Evaluated::Write { outcome, .. } | Evaluated::ReadOnly { outcome, .. } => Some(outcome),
        Evaluated::OverLimit => None,
        other => panic!("not evaluated: {other:?}"),
    }
}

#[test]
fn a_probe_commits_without_a_change_and_is_refused_like_a_write() {
    let mut leader = limited();
    let probe = Write { action: Action::Probe, ..delete(1) };
    leader.now_ms = LIMIT_MS - 1;
    leader.done(&put(1, "kept"));
    leader.flush();
    let stamped = |leader: &Leader| (leader.evaluator.position, leader.evaluator.last);
    let before = stamped(&leader);
    assert!(matches!(leader.write(&probe), Evaluated::Write { .. }));
    let sealed = leader.seal().unwrap();
    leader.commit(&sealed);
    assert_eq!((stamped(&leader), leader.get(1)), (before, Some(item(1, "kept"))));
    leader.now_ms = LIMIT_MS;
    assert_eq!(leader.write(&probe), Evaluated::OverLimit);
}

#[test]
fn a_write_is_refused_by_its_version_until_the_limit_moves() {
    let mut leader = limited();
    leader.now_ms = LIMIT_MS - 1;
    leader.done(&put(1, "last"));
    leader.now_ms = LIMIT_MS;
    for write in [put(1, "late"), delete(1)] {
        assert_eq!(leader.write(&write), Evaluated::OverLimit);
    }
    assert_eq!(leader.seal(), None);

    // A closed timestamp raises the next version, even if the clock then steps back.
    leader.evaluator.close_timestamp(LIMIT_MS);
    leader.now_ms = 2_000;
    assert_eq!(leader.write(&put(1, "late")), Evaluated::OverLimit);
    leader.evaluator.set_version_limit(Some(Hlc::from_ms(LIMIT_MS + 1)));
    leader.done(&put(1, "renewed"));
    assert_eq!(leader.get(1), Some(item(1, "renewed")));
}

#[test]
fn a_frozen_partition_still_forwards_its_writes() {
    let mut leader = limited();
    leader.evaluator.freeze_writes(2, RegionId::new(2));
    leader.flush();
    leader.now_ms = LIMIT_MS;
    assert!(matches!(leader.write(&put(1, "v")), Evaluated::Frozen(_)));
}

#[test]
fn an_expired_item_stays_until_the_limit_moves() {
    let mut leader = limited();
    leader.evaluator.set_ttl(Some("dies".to_owned()));
    leader.done(&update(1, "SET dies = :d", &[(":d", number(3))]));
    leader.now_ms = LIMIT_MS;
    for (limit, stays) in [(Some(Hlc::from_ms(LIMIT_MS)), true), (None, false)] {
        leader.evaluator.set_version_limit(limit);
        let view = leader.replica.engine().view().unwrap();
        let due = due_items(view.as_ref(), PartitionId(16), u64::MAX, usize::MAX).unwrap();
        leader.evaluator.expire(due, leader.now_ms).unwrap();
        leader.flush();
        assert_eq!(leader.get(1).is_some(), stays);
    }
}

#[test]
fn a_transaction_is_refused_unless_it_was_committed() {
    let mut leader = limited();
    let writes = |n| -> Vec<Write> { vec![put(n, "v")] };
    let commit = |id| Transact::Commit(head(id), None, vec![head(id).home], 1_000);
    let token = Some(Token { token: "t".to_owned(), fingerprint: 1 });
    step(&mut leader, Transact::Single(head(1), token.clone(), writes(1))).unwrap();
    step(&mut leader, Transact::Prepare(head(2), writes(2))).unwrap();
    step(&mut leader, Transact::Prepare(head(3), writes(3))).unwrap();
    step(&mut leader, commit(2)).unwrap();

    leader.now_ms = LIMIT_MS;
    assert_eq!(step(&mut leader, Transact::Single(head(4), None, writes(4))), None);
    assert_eq!(step(&mut leader, Transact::Prepare(head(5), writes(5))), None);
    assert_eq!(step(&mut leader, commit(3)), None);
    assert_eq!(step(&mut leader, Transact::Abort(head(3))), Some(TransactResponse::Aborted));

    // A refusal would tell the client that nothing was applied.
    let retry = step(&mut leader, Transact::Single(head(6), token, writes(1)));
    assert_eq!(retry, Some(TransactResponse::AlreadyCommitted { is_resolved: true }));
    assert_eq!(step(&mut leader, commit(2)), Some(TransactResponse::Committed(1_000)));
    step(&mut leader, Transact::Resolve(TransactId(2), Some(1_000))).unwrap();
    assert_eq!(leader.get(2), Some(item(2, "v")));
}
