//! Tests of `transact`: steps one by one, and transfers whose steps are mixed, lost and repeated.

mod claims;
mod placement;
mod reservations;
mod token_records;

use super::*;
use crate::evaluator::{ClosedCommitTime, Evaluated};
use crate::header::Consumer;
use crate::record::ChangeRecord;
use crate::request::{Action, Returns, WriteOutcome};
use crate::testing::{Leader, condition, delete, key, number, put, text, update, when};
use crate::{ReadLimits, read_changes};
use meridian_base::{Position, Version};
use meridian_model::{AttributeValue, Item};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

fn head(id: u128) -> TransactRef {
    let home = Participant { table: TableId(7), partition: PartitionId(16) };
    TransactRef { id: TransactId(id), home, began_ms: 1_000 }
}

fn check(n: i64, condition: crate::transact::tests::Condition) -> Write {
    Write { action: Action::Check, ..when(put(n, ""), condition) }
}

type Condition = meridian_expression::Condition;

fn step(leader: &mut Leader, step: Transact) -> TransactResponse {
    let step = Transact::decode(&step.encode()).unwrap();
    let outcome = match leader.evaluator.transact(&step, leader.now_ms).unwrap() {
        Evaluated::Write { outcome, .. } | Evaluated::ReadOnly { outcome, .. } => outcome,
        other => panic!("not evaluated: {other:?}"),
    };
    leader.flush();
    assert_eq!(TransactResponse::decode(&outcome.encode()), Ok(outcome.clone()));
    outcome
}

fn prepare(leader: &mut Leader, id: u128, writes: Vec<Write>) -> TransactResponse {
    step(leader, Transact::Prepare(head(id), writes))
}

fn resolve(leader: &mut Leader, id: u128, committed_ms: Option<u64>) {
    let resolve = Transact::Resolve(TransactId(id), committed_ms);
    assert_eq!(step(leader, resolve), TransactResponse::Acknowledged);
}

fn token(text: &str, fingerprint: u64) -> Option<Token> {
    Some(Token { token: text.to_owned(), fingerprint })
}

#[test]
fn what_is_held_is_not_written_and_not_shown() {
    let mut leader = Leader::new(1);
    leader.done(&put(1, "old"));
    let held = prepare(&mut leader, 5, vec![put(1, "new"), delete(2)]);
    let TransactResponse::Prepared(done, _) = held else { panic!("{held:?}") };
    assert_eq!(done[0].old, Some(crate::testing::item(1, "old")));
    assert_eq!(leader.get(1), Some(crate::testing::item(1, "old")));
    assert_eq!(leader.done(&put(1, "other")), WriteOutcome::Conflict);
    assert_eq!(leader.done(&put(2, "other")), WriteOutcome::Conflict);
    let blamed = prepare(&mut leader, 6, vec![put(3, "x"), put(2, "y")]);
    assert_eq!(blamed, TransactResponse::Cancelled(vec![None, Some(CancellationCause::Conflict)]));
    // Also after a change of the leader.
    leader.begin();
    assert_eq!(leader.done(&put(1, "other")), WriteOutcome::Conflict);
    assert_eq!(leader.evaluator.abandoned_transactions(2_000).held, [head(5)]);
    resolve(&mut leader, 5, Some(5_000));
    assert_eq!(leader.get(1), Some(crate::testing::item(1, "new")));
    assert!(matches!(leader.done(&put(2, "free")), WriteOutcome::Done(_)));
    assert_eq!(leader.evaluator.abandoned_transactions(u64::MAX).held, []);
}

#[test]
fn only_the_intents_of_large_items_are_reported_as_large() {
    let mut leader = Leader::new(1);
    prepare(&mut leader, 5, vec![put(1, "small")]);
    prepare(&mut leader, 6, vec![put(2, "small"), put(3, &"x".repeat(100_000))]);
    assert_eq!(leader.evaluator.abandoned_transactions(u64::MAX).large, [TransactId(6)].into());
}

#[test]
fn all_actions_count_and_each_is_reported() {
    let mut leader = Leader::new(1);
    leader.done(&put(1, "a"));
    let is = |value: &str| condition("v = :v", &[(":v", text(value))]);
    let writes = vec![check(1, is("a")), when(put(2, "x"), is("b")), put(3, "y")];
    let single = Transact::Single(head(1), None, writes);
    let blamed = step(&mut leader, single.clone());
    let failed = Some(CancellationCause::ConditionFailed(None));
    assert_eq!(blamed, TransactResponse::Cancelled(vec![None, failed, None]));
    assert!(leader.get(3).is_none());
    leader.done(&put(2, "b"));
    let done = step(&mut leader, single);
    assert!(matches!(done, TransactResponse::Done(done) if done.len() == 3));
    assert_eq!(leader.get(2), Some(crate::testing::item(2, "x")));
    assert_eq!(leader.get(1), Some(crate::testing::item(1, "a")));
    assert!(leader.get(3).is_some());
    assert_eq!(leader.replica.header().items, 3);
}

#[test]
fn large_items_are_prepared_and_resolved_in_steps() {
    let mut leader = Leader::new(1);
    let value = "x".repeat(390_000);
    let writes: Vec<Write> = (0..25).map(|n| put(n, &value)).collect();
    let single = Transact::Single(head(1), None, writes.clone());
    assert_eq!(step(&mut leader, single), TransactResponse::Aborted);
    assert_eq!(leader.replica.header().items, 0);
    for first in [0, 3] {
        let prepared = prepare(&mut leader, 1, writes[first..].to_vec());
        assert!(matches!(prepared, TransactResponse::Prepared(done, _) if done.len() == 3));
    }
    resolve(&mut leader, 1, Some(1_000));
    assert_eq!(leader.replica.header().items, 3);
    // The next leader completes the resolution.
    leader.begin();
    assert!(leader.evaluator.has_intents_of(TransactId(1)));
    resolve(&mut leader, 1, Some(1_000));
    assert_eq!(leader.replica.header().items, 6);
    assert!(!leader.evaluator.has_intents_of(TransactId(1)));
}

#[test]
fn large_items_that_a_command_does_not_carry_leave_it_single() {
    let mut leader = Leader::new(1);
    for n in 0..25 {
        leader.done(&put(n, &"x".repeat(390_000)));
    }
    let checks = (0..25).map(|n| check(n, condition("attribute_exists(v)", &[]))).collect();
    for writes in [checks, (0..25).map(delete).collect()] {
        let response = step(&mut leader, Transact::Single(head(1), None, writes));
        assert!(matches!(response, TransactResponse::Done(_)));
    }
}

#[test]
fn a_token_commits_once() {
    let mut leader = Leader::new(1);
    let single = |id, fingerprint| {
        Transact::Single(head(id), token("t", fingerprint), vec![put(1, &id.to_string())])
    };
    assert!(matches!(step(&mut leader, single(1, 9)), TransactResponse::Done(_)));
    assert_eq!(
        step(&mut leader, single(2, 9)),
        TransactResponse::AlreadyCommitted { is_resolved: true }
    );
    assert_eq!(step(&mut leader, single(3, 8)), TransactResponse::ParameterMismatch);
    leader.begin();
    assert_eq!(
        step(&mut leader, single(4, 9)),
        TransactResponse::AlreadyCommitted { is_resolved: true }
    );
    assert_eq!(leader.get(1), Some(crate::testing::item(1, "1")));
    // It is forgotten only when it is old.
    let forget = Transact::Forget(vec![TransactId(1)]);
    step(&mut leader, forget.clone());
    assert_eq!(
        step(&mut leader, single(5, 9)),
        TransactResponse::AlreadyCommitted { is_resolved: true }
    );
    leader.now_ms += DECISION_RETENTION_MS + 1;
    step(&mut leader, forget);
    assert!(matches!(step(&mut leader, single(6, 9)), TransactResponse::Done(_)));
}

#[test]
fn a_closed_home_keeps_its_decisions_and_commits_nothing_new() {
    let mut leader = Leader::new(1);
    let commit = |id, began_ms| {
        Transact::Commit(TransactRef { began_ms, ..head(id) }, None, vec![head(id).home], 0)
    };
    let closed = |is_finished| TransactResponse::Closed { is_finished, is_sealed: false };
    let now_ms = leader.now_ms;
    step(&mut leader, commit(1, now_ms));
    assert_eq!(step(&mut leader, Transact::Close), closed(false));
    assert_eq!(step(&mut leader, commit(1, now_ms)), TransactResponse::Committed(now_ms));
    assert_eq!(step(&mut leader, commit(2, now_ms)), TransactResponse::Aborted);
    step(&mut leader, Transact::Finish(TransactId(1)));
    assert_eq!(step(&mut leader, Transact::Close), closed(true));

    leader.now_ms += 2 * DECISION_RETENTION_MS;
    step(&mut leader, Transact::Forget(vec![TransactId(u128::MAX)]));
    leader.begin();
    assert_eq!(
        step(&mut leader, commit(3, now_ms + 2 * DECISION_RETENTION_MS)),
        TransactResponse::Aborted
    );
}

#[test]
fn a_decision_stays() {
    let mut leader = Leader::new(1);
    let place = Participant { table: TableId(8), partition: PartitionId(17) };
    let at_ms = leader.now_ms + 7;
    let commit = move |id, token| Transact::Commit(head(id), token, vec![place], at_ms);
    let committed = TransactResponse::Committed(at_ms);
    assert_eq!(step(&mut leader, commit(1, token("t", 1))), committed);
    assert_eq!(step(&mut leader, Transact::Abort(head(1))), committed);
    assert_eq!(step(&mut leader, Transact::Abort(head(2))), TransactResponse::Aborted);
    assert_eq!(step(&mut leader, commit(2, None)), TransactResponse::Aborted);
    assert_eq!(
        step(&mut leader, commit(3, token("t", 1))),
        TransactResponse::AlreadyCommitted { is_resolved: false }
    );
    leader.begin();
    let left = leader.evaluator.abandoned_transactions(u64::MAX);
    assert_eq!(
        left.unfinished,
        [Unfinished { id: TransactId(1), at_ms, participants: vec![place] }]
    );
    step(&mut leader, Transact::Finish(TransactId(1)));
    assert_eq!(leader.evaluator.abandoned_transactions(u64::MAX), Abandoned::default());
    leader.begin();
    assert_eq!(
        step(&mut leader, commit(3, token("t", 1))),
        TransactResponse::AlreadyCommitted { is_resolved: true }
    );
    assert_eq!(step(&mut leader, commit(4, token("t", 2))), TransactResponse::ParameterMismatch);
    leader.now_ms = head(5).began_ms + COMMIT_MS_MAX + 1;
    assert_eq!(step(&mut leader, commit(5, None)), TransactResponse::Aborted);
}

#[test]
fn a_freeze_waits_for_what_is_held() {
    let mut leader = Leader::new(1);
    prepare(&mut leader, 1, vec![put(1, "x")]);
    leader.evaluator.refuse_transactions(leader.now_ms + 100);
    let target = meridian_base::RegionId::new(2);
    assert_eq!(leader.evaluator.freeze_writes(1, target), None);
    let refused = Transact::Prepare(head(2), vec![put(2, "y")]);
    let refused = leader.evaluator.transact(&refused, leader.now_ms).unwrap();
    assert_eq!(refused, Evaluated::Busy);
    resolve(&mut leader, 1, Some(5_000));
    assert!(leader.evaluator.freeze_writes(1, target).is_some());
    leader.flush();
    assert!(leader.get(1).is_some());
}

#[test]
fn a_replicated_change_waits_for_what_is_held() {
    let mut leader = Leader::new(1);
    prepare(&mut leader, 1, vec![put(1, "x")]);
    let region = meridian_base::RegionId::new(2);
    let change = meridian_base::Change {
        key: key(1).encode().into_bytes(),
        image: None,
        version: Version { hlc: meridian_base::Hlc::from_ms(1), region },
        base: meridian_base::VersionVector::default(),
        origin: meridian_base::Origin { region, ..Default::default() },
        cause: meridian_base::Cause::Write,
        commit_ms: 1,
    };
    let waits = leader.evaluator.evaluate_replicated(change.clone(), false, leader.now_ms).unwrap();
    assert_eq!(waits, Evaluated::Busy);
    resolve(&mut leader, 1, None);
    let taken = leader.evaluator.evaluate_replicated(change, false, leader.now_ms).unwrap();
    assert!(!matches!(taken, Evaluated::Busy));
}

const ACCOUNTS: i64 = 2;
const BEGAN_MS: u64 = 2_000;

/// How far the clocks of two leaders are apart at most.
const APART_MS: u64 = 250;

/// Two partitions, of which the first is the home, and transfers between accounts of both.
struct Bank {
    participants: [Leader; 2],
    transfers: Vec<Transfer>,
    /// The time, and how far the clock of each leader is behind it.
    true_ms: u64,
    behind_ms: [u64; 2],
    closed: [Vec<ClosedCommitTime>; 2],
}

#[derive(Clone)]
struct Transfer {
    from: i64,
    to: i64,
    /// Since when each place holds it; none where it refused.
    prepared: [Option<Option<u64>>; 2],
    /// When it was committed; none when it was not.
    decided: Option<Option<u64>>,
}

fn balance(leader: &Leader, n: i64) -> i64 {
    balance_of(&leader.get(n).unwrap())
}

fn balance_of(item: &Item) -> i64 {
    match item.get("v") {
        Some(AttributeValue::N(number)) => number.floor_u64().unwrap().try_into().unwrap(),
        other => panic!("no balance: {other:?}"),
    }
}

#[derive(Debug, Clone)]
enum Move {
    Start(i64, i64),
    Prepare(prop::sample::Index, usize),
    Commit(prop::sample::Index),
    Abort(prop::sample::Index),
    Resolve(prop::sample::Index, usize),
    Begin(usize, u64),
    Plain(usize, i64),
    Wait(u64),
    Close(usize),
}

fn moves() -> impl Strategy<Value = Move> {
    let which = any::<prop::sample::Index>;
    prop_oneof![
        (0..ACCOUNTS, 0..ACCOUNTS).prop_map(|(from, to)| Move::Start(from, to)),
        (which(), 0..2usize).prop_map(|(at, place)| Move::Prepare(at, place)),
        (which(), 0..2usize).prop_map(|(at, place)| Move::Prepare(at, place)),
        which().prop_map(Move::Commit),
        which().prop_map(Move::Abort),
        (which(), 0..2usize).prop_map(|(at, place)| Move::Resolve(at, place)),
        (0..2usize, 0..=APART_MS).prop_map(|(place, behind_ms)| Move::Begin(place, behind_ms)),
        (0..2usize, 0..ACCOUNTS).prop_map(|(place, n)| Move::Plain(place, n)),
        (0u64..100).prop_map(Move::Wait),
        (0..2usize).prop_map(Move::Close),
    ]
}

impl Bank {
    fn new() -> Self {
        let mut participants = [Leader::new(1), Leader::new(1)];
        for leader in &mut participants {
            leader.evaluator.start_consumer(Consumer::Archive).unwrap();
            leader.now_ms = BEGAN_MS;
            for n in 0..ACCOUNTS {
                leader.done(&update(n, "SET v = :v", &[(":v", number(3))]));
            }
        }
        let (behind_ms, closed) = Default::default();
        Bank {
            participants,
            transfers: Vec::new(),
            true_ms: BEGAN_MS + APART_MS,
            behind_ms,
            closed,
        }
    }

    /// What the change log of a place holds.
    fn changes(&self, place: usize) -> Vec<ChangeRecord> {
        let replica = &self.participants[place].replica;
        let engine = replica.engine().as_ref();
        let partition = replica.spec().partition;
        let limits = ReadLimits { records: 10_000, bytes: 1 << 24 };
        read_changes(engine, partition, Position(0), limits).unwrap().records
    }

    /// The sum of all accounts as of a time.
    fn total(&self, at_ms: u64) -> i64 {
        let mut balances = BTreeMap::new();
        for place in 0..2 {
            for change in self.changes(place) {
                if change.effective_ms() <= at_ms {
                    let item = crate::record::decode_image(&change.new.unwrap()).unwrap();
                    balances.insert((place, change.key), balance_of(&item));
                }
            }
        }
        balances.into_values().sum()
    }

    fn prepare(&mut self, at: usize, place: usize) {
        let transfer = &mut self.transfers[at];
        // The coordinator prepares each place once, and not after it knows the decision.
        if transfer.prepared[place].is_some() || transfer.decided.is_some() {
            return;
        }
        let one = [(":one", number(1))];
        let write = match place {
            0 => {
                when(update(transfer.from, "SET v = v - :one", &one), condition("v >= :one", &one))
            }
            _ => update(transfer.to, "SET v = v + :one", &one),
        };
        let write = Write { returns: Returns::default(), ..write };
        let answer = prepare(&mut self.participants[place], at as u128, vec![write]);
        self.transfers[at].prepared[place] = Some(match answer {
            TransactResponse::Prepared(_, prepared_ms) => Some(prepared_ms),
            _ => None,
        });
    }

    fn decide(&mut self, at: usize, commit: bool) {
        let step_of = if commit {
            let [Some(Some(one)), Some(Some(other))] = self.transfers[at].prepared else { return };
            Transact::Commit(head(at as u128), None, Vec::new(), one.max(other))
        } else {
            Transact::Abort(head(at as u128))
        };
        let decided = match step(&mut self.participants[0], step_of) {
            TransactResponse::Committed(at_ms) => Some(at_ms),
            TransactResponse::Aborted => None,
            other => panic!("no decision: {other:?}"),
        };
        let known = self.transfers[at].decided.replace(decided);
        assert!(known.is_none_or(|known| known == decided), "a decision changed");
    }

    fn resolve(&mut self, at: usize, place: usize) {
        if let Some(committed_ms) = self.transfers[at].decided {
            resolve(&mut self.participants[place], at as u128, committed_ms);
        }
    }

    fn run(&mut self, step: Move) {
        for (place, behind_ms) in self.participants.iter_mut().zip(self.behind_ms) {
            place.now_ms = self.true_ms - behind_ms;
        }
        let pick = |index: prop::sample::Index, bank: &Bank| {
            (!bank.transfers.is_empty()).then(|| index.index(bank.transfers.len()))
        };
        match step {
            Move::Start(from, to) => {
                self.transfers.push(Transfer { from, to, prepared: [None; 2], decided: None });
            }
            Move::Prepare(index, place) => {
                if let Some(at) = pick(index, self) {
                    self.prepare(at, place);
                }
            }
            Move::Commit(index) => {
                if let Some(at) = pick(index, self) {
                    self.decide(at, true);
                }
            }
            Move::Abort(index) => {
                if let Some(at) = pick(index, self) {
                    self.decide(at, false);
                }
            }
            Move::Resolve(index, place) => {
                if let Some(at) = pick(index, self) {
                    self.resolve(at, place);
                }
            }
            Move::Begin(place, behind_ms) => {
                self.behind_ms[place] = behind_ms;
                self.participants[place].begin();
            }
            Move::Wait(ms) => self.true_ms += ms,
            Move::Close(place) => {
                let leader = &mut self.participants[place];
                let closed = leader.evaluator.close_commit_time(leader.now_ms - APART_MS - 1);
                self.closed[place].push(closed);
            }
            // A write that changes nothing of the balance.
            Move::Plain(place, n) => {
                self.participants[place].done(&update(n, "SET w = :w", &[(":w", text("x"))]));
            }
        }
    }
}

proptest! {
    #[test]
    fn transfers_are_done_whole_or_not_at_all(steps in prop::collection::vec(moves(), 1..120)) {
        let mut bank = Bank::new();
        for step in steps {
            bank.run(step);
        }
        for at in 0..bank.transfers.len() {
            if bank.transfers[at].decided.is_none() {
                bank.decide(at, false);
            }
            bank.resolve(at, 0);
            bank.resolve(at, 1);
        }
        for (place, sign) in [(0, -1), (1, 1)] {
            for n in 0..ACCOUNTS {
                let committed = bank.transfers.iter().filter(|one| one.decided.flatten().is_some());
                let mine = committed.filter(|one| n == if place == 0 { one.from } else { one.to });
                let wanted = 3 + sign * i64::try_from(mine.count()).unwrap();
                prop_assert_eq!(balance(&bank.participants[place], n), wanted);
                prop_assert!(wanted >= 0);
            }
            prop_assert_eq!(bank.participants[place].evaluator.abandoned_transactions(u64::MAX).held, []);
        }
        let from_ms = BEGAN_MS;
        let until_ms = bank.true_ms + APART_MS;
        let changes = [bank.changes(0), bank.changes(1)];
        let times: BTreeSet<u64> =
            changes.iter().flatten().map(ChangeRecord::effective_ms).collect();
        for at_ms in times {
            prop_assert!((from_ms..=until_ms).contains(&at_ms));
            prop_assert_eq!(bank.total(at_ms), 2 * ACCOUNTS * 3, "at {}", at_ms);
        }
        for (changes, closed) in changes.iter().zip(&bank.closed) {
            let mut last = BTreeMap::new();
            for change in changes {
                let before = last.insert(&change.key, change.effective_ms());
                prop_assert!(before <= Some(change.effective_ms()));
                for closed in closed.iter().filter(|one| one.position < change.position) {
                    prop_assert!(closed.commit_ms < change.effective_ms(), "{closed:?} {change:?}");
                }
            }
        }
    }

    #[test]
    fn any_bytes_are_read_without_panic(bytes: Vec<u8>) {
        let _ = (Transact::decode(&bytes), TransactResponse::decode(&bytes));
        let _ = (Intent::decode(&bytes), Decision::decode(&bytes), TokenRecord::decode(&bytes));
    }
}
