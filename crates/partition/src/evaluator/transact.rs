//! Evaluates the steps of transactions.
//!
//! # Invariants
//!
//! - The intents and transaction decisions here include those that are decided but not applied yet.
//! - Writes, expiry and replicated changes do not modify an item that has an intent.
//!
//! Tested by `transact/tests.rs`.

use super::reservations::Reservations;
use super::write::Evaluation;
use super::{Evaluated, Evaluator};
use crate::PartitionError;
use crate::command::{ItemMutation, Mutation};
use crate::layout;
use crate::record::{Image, ItemState, item_of};
use crate::request::{Action, Done, Write, WriteOutcome};
use crate::transact::{
    Abandoned, Blame, COMMIT_MS_MAX, Decision, Intended, Intent, Place, Token, Transact,
    TransactAnswer, TransactId, TransactRef, Unfinished,
};
use meridian_base::{Cause, Hlc, Sequence, Version};
use meridian_storage::Control;
use std::collections::{BTreeMap, VecDeque};

/// The id under which [`Transact::Close`] stores its abort.
const ALL_UNDECIDED: TransactId = TransactId(u128::MAX);

/// What an action does to the item of an encoded key.
type KeyedEvaluation = (Vec<u8>, Evaluation);

/// What is known of transactions, the applied and the decided.
#[derive(Default)]
pub(super) struct Transactions {
    intents: BTreeMap<Vec<u8>, Intent>,
    pub(super) reservations: Reservations,
    /// Decisions that are not applied yet; none where one was forgotten.
    recent: BTreeMap<TransactId, (Sequence, Option<Decision>)>,
    order: VecDeque<(Sequence, TransactId)>,
    /// Committed transactions that are not resolved everywhere, as far as is known here.
    unfinished: BTreeMap<TransactId, Decision>,
    /// Until then new transactions are turned away: the partition waits to be frozen or sealed.
    pub(super) refused_until_ms: u64,
    /// Whether [`ALL_UNDECIDED`] has a decision.
    pub(super) is_closed: bool,
}

impl Transactions {
    fn hold(&mut self, key: Vec<u8>, intent: Intent) {
        if let Some(version) = intent.version {
            self.reservations.reserve(version);
        }
        self.intents.insert(key, intent);
    }

    pub(super) fn holds(&self, key: &[u8]) -> bool {
        self.intents.contains_key(key)
    }

    /// Since when something is held whose commit time is not known yet, ms.
    pub(super) fn held_since_ms(&self) -> Option<u64> {
        self.intents.values().map(|intent| intent.held_ms).min()
    }

    pub(super) fn is_quiet(&self) -> bool {
        self.intents.is_empty()
    }

    pub(super) fn applied(&mut self, upto: Sequence) {
        self.reservations.applied(upto);
        while self.order.front().is_some_and(|(sequence, _)| *sequence <= upto)
            && let Some((_, id)) = self.order.pop_front()
        {
            if self.recent.get(&id).is_some_and(|(sequence, _)| *sequence <= upto) {
                self.recent.remove(&id);
            }
        }
    }
}

impl Evaluator {
    /// The intents that the engine holds.
    pub(super) fn load_transactions(&self) -> Result<Transactions, PartitionError> {
        let (mut transactions, mut damage) = (Transactions::default(), None);
        self.engine.scan(layout::intents(self.spec.partition), &mut |key, value| {
            match Intent::decode(value) {
                Ok(intent) => {
                    transactions.hold(layout::encoded_of(key).to_vec(), intent);
                    Control::Continue(())
                }
                Err(source) => {
                    damage = Some(source);
                    Control::Break(())
                }
            }
        })?;
        if let Some(source) = damage {
            return Err(PartitionError::Corrupt { what: "intent", source });
        }
        self.engine.scan(layout::decisions(self.spec.partition), &mut |key, value| match (
            layout::decided_of(key),
            Decision::decode(value),
        ) {
            (Some(id), Ok(decision)) => {
                transactions.is_closed |= id == ALL_UNDECIDED;
                if !decision.places.is_empty() {
                    transactions.unfinished.insert(id, decision);
                }
                Control::Continue(())
            }
            (None, Ok(_)) => Control::Continue(()),
            (_, Err(source)) => {
                damage = Some(source);
                Control::Break(())
            }
        })?;
        match damage {
            Some(source) => Err(PartitionError::Corrupt { what: "decision", source }),
            None => Ok(transactions),
        }
    }

    /// Takes a step of a transaction.
    pub fn transact(
        &mut self,
        step: Transact,
        now_ms: u64,
    ) -> Result<Evaluated<TransactAnswer>, PartitionError> {
        if let Transact::SingleRecorded(_, _, writes) | Transact::PrepareRecorded(_, _, writes) =
            &step
            && let Some(refusal) =
                writes.first().and_then(|one| self.foreign(one.key.encode().as_bytes()))
        {
            // Checking a token record reads its item.
            return Ok(refusal);
        }
        match step {
            Transact::Recall(token, keys) => {
                let answer = match self.committed_by(&token)? {
                    Some(before) => before,
                    None => TransactAnswer::Records(self.token_records_of(&token, &keys, now_ms)?),
                };
                Ok(self.answered(answer))
            }
            Transact::Single(head, token, writes) => {
                match token.as_ref().map(|token| self.committed_by(token)).transpose()?.flatten() {
                    Some(before) => Ok(self.answered(before)),
                    None => self.single(head, token, false, &writes, now_ms),
                }
            }
            Transact::SingleRecorded(head, token, writes) => {
                match self.earlier_attempt(&token, &writes, now_ms)? {
                    Some(before) => Ok(self.answered(before)),
                    None => self.single(head, Some(token), self.marks.is_global(), &writes, now_ms),
                }
            }
            Transact::Prepare(head, writes) => self.prepare(head, None, &writes, now_ms),
            Transact::PrepareRecorded(head, token, writes) => {
                match self.earlier_attempt(&token, &writes, now_ms)? {
                    Some(before) => Ok(self.answered(before)),
                    None => self.prepare(head, Some(&token), &writes, now_ms),
                }
            }
            Transact::Commit(head, token, places, held_ms) => {
                self.commit(head, token, places, now_ms.max(held_ms))
            }
            Transact::Abort(head) => self.abort(head, now_ms),
            Transact::Resolve(id, committed_ms) => self.resolve(id, committed_ms, now_ms),
            Transact::Close => Ok(self.close_transactions()),
            Transact::Finish(id) => self.finish(id),
            Transact::Forget(ids) => self.forget(&ids, now_ms),
            Transact::ListTokenRecords(after) => self.list_token_records(after.as_ref()),
            Transact::Claim(id, token) => self.claim(id, &token, now_ms),
            Transact::Release(id) => self.release_claim(id),
            Transact::StoreTokenRecords(records) => self.store_token_records(records, now_ms),
            Transact::DropTokenRecords(entries) => self.drop_token_records(entries, now_ms),
        }
    }

    /// What was left behind: transactions that hold items here, and such that were committed here and
    /// are not resolved everywhere, since before a time, ms.
    pub fn abandoned(&self, before_ms: u64) -> Abandoned {
        let old = self.transactions.intents.values().filter(|one| one.head.began_ms < before_ms);
        let held: BTreeMap<TransactId, TransactRef> =
            old.map(|intent| (intent.head.id, intent.head)).collect();
        let old = self.transactions.unfinished.iter().filter(|(_, one)| one.at_ms < before_ms);
        let unfinished = old.map(|(id, decision)| {
            let (id, at_ms, places) = (*id, decision.at_ms, decision.places.clone());
            Unfinished { id, at_ms, places }
        });
        let unfinished = unfinished.collect();
        Abandoned { held: held.into_values().collect(), unfinished }
    }

    pub(super) fn answered(&self, outcome: TransactAnswer) -> Evaluated<TransactAnswer> {
        Evaluated::Answer { outcome, after: self.pending() }
    }

    /// How a transaction was decided here.
    pub(super) fn decision(&self, id: TransactId) -> Result<Option<Decision>, PartitionError> {
        if let Some((_, decision)) = self.transactions.recent.get(&id) {
            return Ok(decision.clone());
        }
        let bytes = self.engine.get(&layout::decision_key(self.spec.partition, id))?;
        let decision = bytes.map(|bytes| Decision::decode(&bytes)).transpose();
        decision.map_err(PartitionError::corrupt("decision"))
    }

    /// The decision that has this token, with any parameters.
    pub(super) fn decision_of(
        &self,
        token: &Token,
    ) -> Result<Option<(TransactId, Decision)>, PartitionError> {
        let recent = self.transactions.recent.iter().find(|(_, (_, decision))| {
            let known = decision.as_ref().and_then(|decision| decision.token.as_ref());
            known.is_some_and(|known| known.token == token.token)
        });
        let id = match recent {
            Some((id, _)) => Some(*id),
            None => {
                let stored =
                    self.engine.get(&layout::token_key(self.spec.partition, &token.token))?;
                let id = stored.and_then(|bytes| bytes.try_into().ok());
                id.map(|bytes| TransactId(u128::from_be_bytes(bytes)))
            }
        };
        let Some(id) = id else { return Ok(None) };
        Ok(self.decision(id)?.map(|decision| (id, decision)))
    }

    /// What a token committed before.
    fn committed_by(&self, token: &Token) -> Result<Option<TransactAnswer>, PartitionError> {
        let Some((_, decision)) = self.decision_of(token)? else { return Ok(None) };
        let same = decision.token.as_ref().is_some_and(|known| known == token);
        Ok(Some(if same {
            TransactAnswer::DoneBefore(decision.places.is_empty())
        } else {
            TransactAnswer::OtherParameters
        }))
    }

    /// What is known of an earlier attempt with this token, in this region or another one.
    fn earlier_attempt(
        &self,
        token: &Token,
        writes: &[Write],
        now_ms: u64,
    ) -> Result<Option<TransactAnswer>, PartitionError> {
        match self.committed_by(token)? {
            Some(before) => Ok(Some(before)),
            None => self.recorded_attempt(token, writes, now_ms),
        }
    }

    pub(super) fn decide_transaction(&mut self, id: TransactId, decision: Decision) -> Sequence {
        let sequence = self.push(Mutation::Decision { id, decision: decision.clone() }, 128);
        if decision.places.is_empty() {
            self.transactions.unfinished.remove(&id);
        } else {
            self.transactions.unfinished.insert(id, decision.clone());
        }
        self.transactions.recent.insert(id, (sequence, Some(decision)));
        self.transactions.order.push_back((sequence, id));
        sequence
    }

    /// Evaluates all actions; none when one of them is to blame.
    fn evaluate_all(
        &self,
        writes: &[Write],
    ) -> Result<Result<Vec<KeyedEvaluation>, TransactAnswer>, PartitionError> {
        let (mut evaluated, mut blames) = (Vec::with_capacity(writes.len()), Vec::new());
        for write in writes {
            let key = write.key.encode().into_bytes();
            let blame = if self.transactions.holds(&key) {
                Some(Blame::Conflict)
            } else {
                match self.evaluate(write, &key)? {
                    Ok(evaluation) => {
                        evaluated.push((key, evaluation));
                        None
                    }
                    Err(WriteOutcome::ConditionFailed { old, .. }) => {
                        Some(Blame::ConditionFailed(old))
                    }
                    Err(WriteOutcome::Refused(refusal)) => Some(Blame::Refused(refusal)),
                    Err(WriteOutcome::Conflict | WriteOutcome::Done(_)) => Some(Blame::Conflict),
                }
            };
            blames.push(blame);
        }
        if blames.iter().any(Option::is_some) {
            return Ok(Err(TransactAnswer::Blamed(blames)));
        }
        Ok(Ok(evaluated))
    }

    /// Where a transaction cannot be served here now.
    fn rejection(&self, writes: &[Write], now_ms: u64) -> Option<Evaluated<TransactAnswer>> {
        if let Some(refusal) =
            writes.iter().find_map(|one| self.foreign(one.key.encode().as_bytes()))
        {
            return Some(refusal);
        }
        match self.marks.freeze {
            Some(freeze) => Some(Evaluated::Held(freeze)),
            None if self.is_over_limit(now_ms) => Some(Evaluated::OverLimit),
            None => (now_ms < self.transactions.refused_until_ms).then_some(Evaluated::Busy),
        }
    }

    fn single(
        &mut self,
        head: TransactRef,
        token: Option<Token>,
        is_recorded: bool,
        writes: &[Write],
        now_ms: u64,
    ) -> Result<Evaluated<TransactAnswer>, PartitionError> {
        if let Some(rejection) = self.rejection(writes, now_ms) {
            return Ok(rejection);
        }
        let evaluated = match self.evaluate_all(writes)? {
            Ok(evaluated) => evaluated,
            Err(blamed) => return Ok(self.answered(blamed)),
        };
        let mut done: Vec<Done> = Vec::with_capacity(evaluated.len());
        for ((key, evaluation), write) in evaluated.into_iter().zip(writes) {
            match (&write.action, &token) {
                (Action::Check, _) => done.push(evaluation.done),
                (_, Some(token)) if is_recorded => {
                    done.push(self.carry_out(key.clone(), evaluation.forced(), now_ms).0);
                    self.record_token(token, key, now_ms);
                }
                _ => done.push(self.carry_out(key, evaluation, now_ms).0),
            }
        }
        // Kept for its token; without one there is nothing that could ask.
        let mut sequence = (!self.open.is_empty()).then_some(self.sequence);
        if token.is_some() {
            let decision = Decision { committed: true, at_ms: now_ms, token, places: Vec::new() };
            sequence = Some(self.decide_transaction(head.id, decision));
        }
        let outcome = TransactAnswer::Done(done);
        Ok(match sequence {
            Some(sequence) => Evaluated::Write { outcome, sequence },
            None => self.answered(outcome),
        })
    }

    fn prepare(
        &mut self,
        head: TransactRef,
        token: Option<&Token>,
        writes: &[Write],
        now_ms: u64,
    ) -> Result<Evaluated<TransactAnswer>, PartitionError> {
        if let Some(rejection) = self.rejection(writes, now_ms) {
            return Ok(rejection);
        }
        let evaluated = match self.evaluate_all(writes)? {
            Ok(evaluated) => evaluated,
            Err(blamed) => return Ok(self.answered(blamed)),
        };
        let held_ms = self.commit_now(now_ms);
        let is_reserving = self.reserves_versions && self.marks.is_global();
        let (mut done, mut sequence) = (Vec::with_capacity(evaluated.len()), self.sequence);
        for ((key, evaluation), write) in evaluated.into_iter().zip(writes) {
            let reserves = is_reserving && !matches!(write.action, Action::Check);
            let version = reserves.then(|| self.stamp(evaluation.stored(), now_ms).hlc);
            self.last = version.unwrap_or(self.last);
            let intended = match write.action {
                Action::Check => Intended::Same,
                _ => Intended::Becomes(evaluation.becomes()),
            };
            let bytes = match &intended {
                Intended::Becomes(Some((image, _))) => image.len(),
                Intended::Becomes(None) | Intended::Same => 0,
            };
            let intent = Intent { head, intended, held_ms, version, token: token.cloned() };
            self.transactions.hold(key.clone(), intent.clone());
            sequence = self.push(Mutation::Intent { key, intent: Some(intent) }, bytes);
            done.push(evaluation.done);
        }
        Ok(Evaluated::Write { outcome: TransactAnswer::Held(done, held_ms), sequence })
    }

    fn commit(
        &mut self,
        head: TransactRef,
        token: Option<Token>,
        places: Vec<Place>,
        at_ms: u64,
    ) -> Result<Evaluated<TransactAnswer>, PartitionError> {
        if let Some(decision) = self.decision(head.id)? {
            let answer = if decision.committed {
                TransactAnswer::Committed(decision.at_ms)
            } else {
                TransactAnswer::Aborted
            };
            return Ok(self.answered(answer));
        }
        if let Some(token) = &token
            && let Some(before) = self.committed_by(token)?
        {
            return Ok(self.answered(before));
        }
        if self.transactions.is_closed {
            return Ok(self.answered(TransactAnswer::Aborted));
        }
        // Whoever asked before, and was told that it is aborted, may have been forgotten by then.
        if head.began_ms.saturating_add(COMMIT_MS_MAX) < at_ms {
            return Ok(self.answered(TransactAnswer::Aborted));
        }
        if self.is_over_limit(at_ms) {
            return Ok(Evaluated::OverLimit);
        }
        let decision = Decision { committed: true, at_ms, token, places };
        let sequence = self.decide_transaction(head.id, decision);
        Ok(Evaluated::Write { outcome: TransactAnswer::Committed(at_ms), sequence })
    }

    fn abort(
        &mut self,
        head: TransactRef,
        now_ms: u64,
    ) -> Result<Evaluated<TransactAnswer>, PartitionError> {
        match self.decision(head.id)? {
            Some(decision) if decision.committed => {
                Ok(self.answered(TransactAnswer::Committed(decision.at_ms)))
            }
            Some(_) => Ok(self.answered(TransactAnswer::Aborted)),
            None => {
                let (token, places) = (None, Vec::new());
                let decision = Decision { committed: false, at_ms: now_ms, token, places };
                let sequence = self.decide_transaction(head.id, decision);
                Ok(Evaluated::Write { outcome: TransactAnswer::Aborted, sequence })
            }
        }
    }

    fn close_transactions(&mut self) -> Evaluated<TransactAnswer> {
        let outcome = TransactAnswer::Closed {
            is_finished: self.transactions.unfinished.is_empty(),
            is_sealed: self.marks.seal.is_some(),
        };
        if std::mem::replace(&mut self.transactions.is_closed, true) {
            return self.answered(outcome);
        }
        // With this time, it never expires.
        let abort = Decision { committed: false, at_ms: u64::MAX, token: None, places: Vec::new() };
        Evaluated::Write { outcome, sequence: self.decide_transaction(ALL_UNDECIDED, abort) }
    }

    fn resolve(
        &mut self,
        id: TransactId,
        committed_ms: Option<u64>,
        now_ms: u64,
    ) -> Result<Evaluated<TransactAnswer>, PartitionError> {
        let held = self.transactions.intents.iter().filter(|(_, intent)| intent.head.id == id);
        let held: Vec<(Vec<u8>, Intent)> =
            held.map(|(key, intent)| (key.clone(), intent.clone())).collect();
        if held.is_empty() {
            return Ok(self.answered(TransactAnswer::Noted));
        }
        for (key, intent) in held {
            self.transactions.intents.remove(&key);
            if let Some(version) = intent.version {
                self.transactions.reservations.release(version, self.sequence);
            }
            if let Intended::Becomes(becomes) = intent.intended
                && let Some(committed_ms) = committed_ms
            {
                self.commit_now(committed_ms);
                let token = intent.token.filter(|_| self.marks.is_global());
                self.become_intended(
                    &key,
                    becomes,
                    intent.version,
                    token.as_ref(),
                    committed_ms,
                    now_ms,
                )?;
            }
            self.push(Mutation::Intent { key, intent: None }, 0);
        }
        let sequence = self.sequence;
        Ok(Evaluated::Write { outcome: TransactAnswer::Noted, sequence })
    }

    /// Writes what a transaction intended. The item is as it was when that was evaluated.
    fn become_intended(
        &mut self,
        key: &[u8],
        becomes: Option<(Image, u64)>,
        reserved: Option<Hlc>,
        token: Option<&Token>,
        committed_ms: u64,
        now_ms: u64,
    ) -> Result<(), PartitionError> {
        let (state, _) = self.current(key)?;
        let had = state.as_ref().filter(|state| state.image.is_some());
        let old = had.and_then(|state| state.image.clone());
        let (image, bytes) = becomes.map_or((None, 0), |(image, bytes)| (Some(image), bytes));
        if token.is_none() && old == image && (image.is_none() || !self.marks.is_global()) {
            return Ok(());
        }
        if self.needs_items() {
            let read = |image: &Option<Image>| {
                let item = image.as_deref().map(item_of).transpose();
                item.map_err(PartitionError::corrupt("item"))
            };
            let (before, after) = (read(&old)?, read(&image)?);
            let expiry = self.expiry_move(before.as_ref(), after.as_ref());
            self.move_expiry(key, expiry);
        }
        let version = match reserved {
            Some(hlc) => Version { hlc, region: self.spec.region },
            None => self.stamp(state.as_ref(), now_ms),
        };
        self.decide(ItemMutation {
            key: key.to_vec(),
            image,
            bytes,
            old_bytes: had.map(|state| state.bytes),
            old: old.filter(|_| self.keeps_old()),
            may_have_tombstone: state.as_ref().is_some_and(ItemState::is_tombstone),
            version,
            base: state.as_ref().map(ItemState::seen).unwrap_or_default(),
            origin: None,
            cause: Cause::Write,
            transacted_ms: Some(committed_ms),
            overtakes: None,
        });
        if let Some(token) = token {
            self.record_token(token, key.to_vec(), now_ms);
        }
        Ok(())
    }

    fn finish(&mut self, id: TransactId) -> Result<Evaluated<TransactAnswer>, PartitionError> {
        match self.decision(id)? {
            Some(decision) if !decision.places.is_empty() => {
                let decision = Decision { places: Vec::new(), ..decision };
                let sequence = self.decide_transaction(id, decision);
                Ok(Evaluated::Write { outcome: TransactAnswer::Noted, sequence })
            }
            Some(_) | None => Ok(self.answered(TransactAnswer::Noted)),
        }
    }

    pub(super) fn forget_decision(&mut self, id: TransactId, decision: Decision) -> Sequence {
        let token = decision.token.map(|token| token.token);
        let sequence = self.push(Mutation::Forget { id, token }, 64);
        self.transactions.recent.insert(id, (sequence, None));
        self.transactions.order.push_back((sequence, id));
        sequence
    }

    fn forget(
        &mut self,
        ids: &[TransactId],
        now_ms: u64,
    ) -> Result<Evaluated<TransactAnswer>, PartitionError> {
        let mut sequence = None;
        for id in ids {
            let Some(decision) = self.decision(*id)?.filter(|known| known.is_old(now_ms)) else {
                continue;
            };
            sequence = Some(self.forget_decision(*id, decision));
        }
        let outcome = TransactAnswer::Noted;
        Ok(match sequence {
            Some(sequence) => Evaluated::Write { outcome, sequence },
            None => self.answered(outcome),
        })
    }
}
