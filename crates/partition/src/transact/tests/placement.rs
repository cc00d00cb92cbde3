//! The placement of a partition, and the copy of a parent's decisions.

use super::*;
use crate::split::tests::{prepared, sealed};
use TransactResponse::{Aborted, Acknowledged, AlreadyCommitted, Closed, Decisions, Prepared};

const SHARED: Placement = Placement { since_ms: 50, round: 0, is_shared: true };

fn prepare_in(id: u128, placement: Placement) -> Transact {
    Transact::PrepareShared(head(id), placement, None, vec![put(1, "a")])
}

fn is_placed(leader: &mut Leader, placement: Placement) -> bool {
    matches!(step(leader, Transact::Place(placement)), Closed { is_finished: true, .. })
}

fn is_busy(leader: &mut Leader, step: Transact) -> bool {
    leader.evaluator.transact(&step, leader.now_ms).unwrap() == Evaluated::Busy
}

#[test]
fn a_placement_changes_only_without_intents_and_unfinished_decisions() {
    let mut leader = Leader::new(1);
    assert!(matches!(prepare(&mut leader, 1, vec![put(2, "a")]), Prepared(..)));
    assert!(is_busy(&mut leader, prepare_in(2, SHARED)));
    assert!(is_busy(&mut leader, Transact::Prepare(head(3), vec![put(3, "a")])));
    resolve(&mut leader, 1, None);
    assert!(matches!(step(&mut leader, prepare_in(2, SHARED)), Prepared(..)));

    assert!(!is_placed(&mut leader, SHARED.to_regional()));
    step(&mut leader, Transact::Commit(head(2), None, vec![head(2).home], 0));
    resolve(&mut leader, 2, Some(5_000));
    assert!(!is_placed(&mut leader, SHARED.to_regional()));
    step(&mut leader, Transact::Finish(TransactId(2)));
    assert!(is_placed(&mut leader, SHARED.to_regional()));
    assert!(matches!(prepare(&mut leader, 4, vec![put(2, "a")]), Prepared(..)));
}

#[test]
fn a_prepare_of_an_earlier_placement_is_refused() {
    let mut leader = Leader::new(1);
    assert!(is_placed(&mut leader, SHARED));
    leader.begin();
    assert_eq!(prepare(&mut leader, 1, vec![put(1, "a")]), Aborted);
    assert!(is_placed(&mut leader, SHARED.to_regional()));
    assert_eq!(step(&mut leader, prepare_in(2, SHARED)), Aborted);
    assert!(!is_placed(&mut leader, SHARED));

    // Only the region's leader may begin a conversion whose time is earlier.
    let earlier = Placement { since_ms: 40, ..SHARED };
    assert_eq!(step(&mut leader, prepare_in(3, earlier)), Aborted);
    assert!(is_placed(&mut leader, earlier));
    assert!(is_placed(&mut leader, earlier.to_regional()));
    let resumed = Placement { round: 1, ..earlier };
    assert!(matches!(step(&mut leader, prepare_in(4, resumed)), Prepared(..)));
}

#[test]
fn a_retry_that_meets_the_intents_of_its_token_is_not_cancelled() {
    let mut leader = Leader::new(1);
    let attempt =
        |id, text| Transact::PrepareShared(head(id), SHARED, token(text, 7), vec![put(1, "a")]);
    assert!(matches!(step(&mut leader, attempt(1, "t")), Prepared(..)));
    let in_progress = TransactResponse::EarlierAttempt { has_all_writes: false };
    assert_eq!(step(&mut leader, attempt(2, "t")), in_progress);
    assert!(matches!(step(&mut leader, attempt(3, "u")), TransactResponse::Cancelled(_)));
}

#[test]
fn a_regional_retry_that_meets_the_intents_of_its_token_is_not_cancelled() {
    let mut leader = Leader::new(1);
    let own = || token("t", 7).unwrap();
    let prepare_as = |id| Transact::PrepareRecorded(head(id), own(), vec![put(1, "a")]);
    assert!(matches!(step(&mut leader, prepare_as(1)), Prepared(..)));
    let in_progress = TransactResponse::EarlierAttempt { has_all_writes: false };
    assert_eq!(step(&mut leader, prepare_as(2)), in_progress);
    let single = Transact::SingleRecorded(head(3), own(), vec![put(1, "a")]);
    assert_eq!(step(&mut leader, single), in_progress);
    resolve(&mut leader, 1, None);
    assert!(matches!(step(&mut leader, prepare_as(4)), Prepared(..)));
}

#[test]
fn a_child_inherits_the_placement_and_recognizes_the_copied_tokens() {
    let mut parent = Leader::new(1);
    let writes = || Vec::from_iter((0..4).map(|n| put(n, "v")));
    assert!(is_placed(&mut parent, SHARED));
    step(&mut parent, Transact::Single(head(1), token("t", 7), writes()));
    step(&mut parent, Transact::Commit(head(2), token("u", 7), vec![head(2).home], 0));
    let boundary = prepared(&mut parent).unwrap();
    let [mut child, _] = sealed(&mut parent, boundary);
    assert_eq!(child.replica.marks().placement, SHARED);

    assert!(is_busy(&mut parent, Transact::ListDecisions(None)));
    step(&mut parent, Transact::Finish(TransactId(2)));
    let Decisions(page) = step(&mut parent, Transact::ListDecisions(None)) else { panic!() };
    let last = page.last().map(|record| record.id);
    assert_eq!(step(&mut parent, Transact::ListDecisions(last)), Decisions(Vec::new()));
    assert_eq!(step(&mut child, Transact::StoreDecisions(page)), Acknowledged);
    for text in ["t", "u"] {
        let retry = Transact::PrepareShared(head(3), SHARED, token(text, 7), vec![put(0, "v")]);
        assert_eq!(step(&mut child, retry), AlreadyCommitted { is_resolved: true });
    }
}
