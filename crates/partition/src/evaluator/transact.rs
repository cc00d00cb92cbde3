//! Evaluates the steps of transactions.
//!
//! # Invariants
//!
//! - The evaluator's intents and decisions include those in unapplied batches.
//! - Writes, expiry and replicated changes do not modify an item that has an intent.
//!
//! Tested by `transact/tests.rs`.

mod placement;
mod resolution;

use super::reservations::Reservations;
use super::write::Evaluation;
use super::{ATOMIC_STEPS_MAX, Evaluated, Evaluator};
use crate::PartitionError;
use crate::command::Mutation;
use crate::layout;
use crate::request::{Action, Done, Write, WriteOutcome};
use crate::transact::{
    Abandoned, COMMIT_MS_MAX, CancellationCause, Decision, IntendedWrite, Intent, Participant,
    Token, Transact, TransactId, TransactRef, TransactResponse, Unfinished,
};
use meridian_base::Sequence;
use meridian_storage::Control;
use std::collections::{BTreeMap, VecDeque};

/// The id under which [`Transact::Close`] stores its abort.
const ALL_UNDECIDED: TransactId = TransactId(u128::MAX);

/// An item's encoded key, and the effect of an action on that item.
type KeyedEvaluation = (Vec<u8>, Evaluation);

/// Whether a single-partition transaction stores a token record with each write.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TokenRecords {
    Store,
    Omit,
}

/// The partition's transaction state, including unapplied mutations.
#[derive(Default)]
pub(super) struct Transactions {
    intents: BTreeMap<Vec<u8>, Intent>,
    pub(super) reservations: Reservations,
    /// Decisions that are not applied yet. `None` marks a removed decision.
    recent: BTreeMap<TransactId, (Sequence, Option<Decision>)>,
    order: VecDeque<(Sequence, TransactId)>,
    /// Committed transactions that are not known to be resolved on all participants.
    unfinished: BTreeMap<TransactId, Decision>,
    /// New transactions are refused until this time, because the partition is about to be frozen or sealed.
    pub(super) refused_until_ms: u64,
    /// Whether [`ALL_UNDECIDED`] has a decision.
    pub(super) is_closed: bool,
}

impl Transactions {
    fn insert_intent(&mut self, key: Vec<u8>, intent: Intent) {
        if let Some(version) = intent.version {
            self.reservations.reserve(version);
        }
        self.intents.insert(key, intent);
    }

    pub(super) fn has_intent(&self, key: &[u8]) -> bool {
        self.intents.contains_key(key)
    }

    /// The earliest time at which one of the current intents was prepared, ms. Their commit times are not known yet.
    pub(super) fn oldest_prepare_ms(&self) -> Option<u64> {
        self.intents.values().map(|intent| intent.prepared_ms).min()
    }

    pub(super) fn has_no_intents(&self) -> bool {
        self.intents.is_empty()
    }

    pub(super) fn record_applied(&mut self, upto: Sequence) {
        self.reservations.record_applied(upto);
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
    /// Reads the intents and the unfinished decisions from the engine.
    pub(super) fn load_transactions(&self) -> Result<Transactions, PartitionError> {
        let mut transactions = Transactions::default();
        let mut scan_error = None;
        self.engine.scan(layout::intents(self.spec.partition), &mut |key, value| {
            match Intent::decode(value) {
                Ok(intent) => {
                    transactions.insert_intent(layout::encoded_key_of(key).to_vec(), intent);
                    Control::Continue(())
                }
                Err(source) => {
                    scan_error = Some(source);
                    Control::Break(())
                }
            }
        })?;
        if let Some(source) = scan_error {
            return Err(PartitionError::Corrupt { what: "intent", source });
        }
        self.engine.scan(layout::decisions(self.spec.partition), &mut |key, value| match (
            layout::transaction_id_of(key),
            Decision::decode(value),
        ) {
            (Some(id), Ok(decision)) => {
                transactions.is_closed |= id == ALL_UNDECIDED;
                if !decision.participants.is_empty() {
                    transactions.unfinished.insert(id, decision);
                }
                Control::Continue(())
            }
            (None, Ok(_)) => Control::Continue(()),
            (_, Err(source)) => {
                scan_error = Some(source);
                Control::Break(())
            }
        })?;
        match scan_error {
            Some(source) => Err(PartitionError::Corrupt { what: "decision", source }),
            None => Ok(transactions),
        }
    }

    /// Evaluates a request of a transaction.
    ///
    /// Large items can end a prepare or a resolution early. [`TransactResponse::Prepared`] then covers only the first
    /// actions, or [`Evaluator::has_intents_of`] still holds, and the caller continues in the next batch.
    pub fn transact(
        &mut self,
        step: &Transact,
        now_ms: u64,
    ) -> Result<Evaluated<TransactResponse>, PartitionError> {
        if let Transact::SingleRecorded(.., writes)
        | Transact::PrepareRecorded(.., writes)
        | Transact::PrepareShared(.., writes) = step
            && let Some(refusal) =
                writes.first().and_then(|write| self.refusal_for_key(write.key.encode().as_bytes()))
        {
            // Checking a token record reads its item.
            return Ok(refusal);
        }
        match step {
            Transact::Recall(token, keys) => {
                let response = match self.response_for_committed_token(token)? {
                    Some(earlier) => earlier,
                    None => TransactResponse::Records(self.token_records_of(token, keys, now_ms)?),
                };
                Ok(self.read_only_response(response))
            }
            Transact::Single(transaction, token, writes) => {
                if let Some(token) = token
                    && let Some(earlier) = self.response_for_committed_token(token)?
                {
                    return Ok(self.read_only_response(earlier));
                }
                let records = TokenRecords::Omit;
                self.execute_single_partition(*transaction, token.clone(), records, writes, now_ms)
            }
            Transact::SingleRecorded(transaction, token, writes) => {
                if let Some(earlier) = self.earlier_attempt(token, writes, now_ms)? {
                    return Ok(self.read_only_response(earlier));
                }
                let records =
                    if self.marks.is_global() { TokenRecords::Store } else { TokenRecords::Omit };
                let token = Some(token.clone());
                self.execute_single_partition(*transaction, token, records, writes, now_ms)
            }
            Transact::Prepare(..) | Transact::PrepareRecorded(..)
                if self.marks.placement.is_shared =>
            {
                Ok(self.read_only_response(TransactResponse::Aborted))
            }
            Transact::PrepareShared(transaction, placement, token, writes) => {
                self.prepare_shared(*transaction, *placement, token.as_ref(), writes, now_ms)
            }
            Transact::Prepare(transaction, writes) => {
                self.prepare(*transaction, None, writes, now_ms)
            }
            Transact::PrepareRecorded(transaction, token, writes) => {
                match self.earlier_attempt(token, writes, now_ms)? {
                    Some(earlier) => Ok(self.read_only_response(earlier)),
                    None => self.prepare(*transaction, Some(token), writes, now_ms),
                }
            }
            Transact::Commit(transaction, token, participants, prepared_ms) => {
                let at_ms = now_ms.max(*prepared_ms);
                self.commit(*transaction, token.clone(), participants.clone(), at_ms)
            }
            Transact::Abort(transaction) => self.abort(*transaction, now_ms),
            Transact::Resolve(id, committed_ms) => self.resolve(*id, *committed_ms, now_ms),
            Transact::Close => Ok(self.close_transactions()),
            Transact::Place(placement) => Ok(self.place(*placement, now_ms)),
            Transact::ListDecisions(after) => self.list_decisions(*after),
            Transact::StoreDecisions(records) => self.store_decisions(records.clone(), now_ms),
            Transact::Finish(id) => self.finish(*id),
            Transact::Forget(ids) => self.forget(ids, now_ms),
            Transact::ListTokenRecords(after) => self.list_token_records(after.as_ref()),
            Transact::Claim(id, token) => self.claim(*id, token, now_ms),
            Transact::Release(id) => self.release_claim(*id),
            Transact::StoreTokenRecords(records) => {
                self.store_token_records(records.clone(), now_ms)
            }
            Transact::DropTokenRecords(entries) => self.drop_token_records(entries.clone(), now_ms),
        }
    }

    /// Whether a transaction holds any item of this partition.
    pub fn has_intents_of(&self, id: TransactId) -> bool {
        self.transactions.intents.values().any(|intent| intent.transaction.id == id)
    }

    /// Returns the transactions that need recovery: those that began before `before_ms` and still have intents here,
    /// and those that were committed here before that time and are not resolved on all participants.
    pub fn abandoned_transactions(&self, before_ms: u64) -> Abandoned {
        let old = self
            .transactions
            .intents
            .values()
            .filter(|intent| intent.transaction.began_ms < before_ms);
        let large = old.clone().filter(|intent| intent.is_large());
        let large = large.map(|intent| intent.transaction.id).collect();
        let prepared: BTreeMap<TransactId, TransactRef> =
            old.map(|intent| (intent.transaction.id, intent.transaction)).collect();
        let old =
            self.transactions.unfinished.iter().filter(|(_, decision)| decision.at_ms < before_ms);
        let unfinished = old.map(|(id, decision)| {
            let id = *id;
            let at_ms = decision.at_ms;
            let participants = decision.participants.clone();
            Unfinished { id, at_ms, participants }
        });
        let unfinished = unfinished.collect();
        Abandoned { held: prepared.into_values().collect(), large, unfinished }
    }

    pub(super) fn read_only_response(
        &self,
        outcome: TransactResponse,
    ) -> Evaluated<TransactResponse> {
        Evaluated::ReadOnly { outcome, after: self.last_unapplied_batch() }
    }

    /// Returns the decision that this partition has for a transaction.
    pub(super) fn decision(&self, id: TransactId) -> Result<Option<Decision>, PartitionError> {
        if let Some((_, decision)) = self.transactions.recent.get(&id) {
            return Ok(decision.clone());
        }
        let bytes = self.engine.get(&layout::decision_key(self.spec.partition, id))?;
        let decision = bytes.map(|bytes| Decision::decode(&bytes)).transpose();
        decision.map_err(PartitionError::corrupt("decision"))
    }

    /// The decision that has this token, with any parameters.
    pub(super) fn decision_for_token(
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

    /// Returns the response to a token with which a transaction has already committed.
    fn response_for_committed_token(
        &self,
        token: &Token,
    ) -> Result<Option<TransactResponse>, PartitionError> {
        let Some((_, decision)) = self.decision_for_token(token)? else { return Ok(None) };
        let same = decision.token.as_ref().is_some_and(|known| known == token);
        Ok(Some(if same {
            TransactResponse::AlreadyCommitted { is_resolved: decision.participants.is_empty() }
        } else {
            TransactResponse::ParameterMismatch
        }))
    }

    /// Returns the response to a token that an earlier attempt has used, in this region or another one.
    fn earlier_attempt(
        &self,
        token: &Token,
        writes: &[Write],
        now_ms: u64,
    ) -> Result<Option<TransactResponse>, PartitionError> {
        if let Some(earlier) = self.response_for_committed_token(token)? {
            return Ok(Some(earlier));
        }
        if let Some(earlier) = self.recorded_attempt(token, writes, now_ms)? {
            return Ok(Some(earlier));
        }
        // The coordinator of an attempt that holds these items may still commit it.
        let is_in_progress = writes.iter().any(|write| self.is_held_with(token, write));
        Ok(is_in_progress.then_some(TransactResponse::EarlierAttempt { has_all_writes: false }))
    }

    fn is_held_with(&self, token: &Token, write: &Write) -> bool {
        let intent = self.transactions.intents.get(write.key.encode().as_bytes());
        intent.is_some_and(|intent| intent.token.as_ref() == Some(token))
    }

    pub(super) fn push_decision(&mut self, id: TransactId, decision: Decision) -> Sequence {
        let sequence = self.push(Mutation::Decision { id, decision: decision.clone() }, 128);
        if decision.participants.is_empty() {
            self.transactions.unfinished.remove(&id);
        } else {
            self.transactions.unfinished.insert(id, decision.clone());
        }
        self.transactions.recent.insert(id, (sequence, Some(decision)));
        self.transactions.order.push_back((sequence, id));
        sequence
    }

    /// Evaluates actions until their sizes reach `bytes_max`. If one fails, all are evaluated, and the inner error lists
    /// the cause for each.
    fn evaluate_actions(
        &self,
        writes: &[Write],
        bytes_max: usize,
        bytes_of: impl Fn(&Write, &Evaluation) -> usize,
    ) -> Result<Result<Vec<KeyedEvaluation>, TransactResponse>, PartitionError> {
        let mut evaluated = Vec::with_capacity(writes.len());
        let mut reasons = Vec::new();
        let mut bytes = 0;
        let mut is_cancelled = false;
        for write in writes {
            if bytes >= bytes_max && !is_cancelled {
                break;
            }
            let key = write.key.encode().into_bytes();
            let reason = if self.transactions.has_intent(&key) {
                Some(CancellationCause::Conflict)
            } else {
                match self.evaluate(write, &key)? {
                    Ok(_) if is_cancelled => None,
                    Ok(evaluation) => {
                        bytes += bytes_of(write, &evaluation);
                        evaluated.push((key, evaluation));
                        None
                    }
                    Err(WriteOutcome::ConditionFailed { old, .. }) => {
                        Some(CancellationCause::ConditionFailed(old))
                    }
                    Err(WriteOutcome::Refused(refusal)) => {
                        Some(CancellationCause::Refused(refusal))
                    }
                    Err(WriteOutcome::Conflict | WriteOutcome::Done(_)) => {
                        Some(CancellationCause::Conflict)
                    }
                }
            };
            is_cancelled |= reason.is_some();
            reasons.push(reason);
        }
        if is_cancelled {
            return Ok(Err(TransactResponse::Cancelled(reasons)));
        }
        Ok(Ok(evaluated))
    }

    /// Returns the refusal if the partition cannot serve these writes now.
    fn refusal_for_writes(
        &self,
        writes: &[Write],
        now_ms: u64,
    ) -> Option<Evaluated<TransactResponse>> {
        if let Some(refusal) =
            writes.iter().find_map(|write| self.refusal_for_key(write.key.encode().as_bytes()))
        {
            return Some(refusal);
        }
        match self.marks.freeze {
            Some(freeze) => Some(Evaluated::Frozen(freeze)),
            None if self.is_over_limit(now_ms) => Some(Evaluated::OverLimit),
            None if now_ms < self.transactions.refused_until_ms => Some(Evaluated::Busy),
            None => None,
        }
    }

    fn execute_single_partition(
        &mut self,
        transaction: TransactRef,
        token: Option<Token>,
        records: TokenRecords,
        writes: &[Write],
        now_ms: u64,
    ) -> Result<Evaluated<TransactResponse>, PartitionError> {
        if let Some(rejection) = self.refusal_for_writes(writes, now_ms) {
            return Ok(rejection);
        }
        let logged_bytes = |write: &Write, evaluation: &Evaluation| match write.action {
            Action::Check => 0,
            _ if self.keeps_old_images() => {
                evaluation.old_image_bytes() + evaluation.new_image_bytes()
            }
            _ => evaluation.new_image_bytes(),
        };
        let bytes_max = ATOMIC_STEPS_MAX * self.step_bytes;
        let evaluated = match self.evaluate_actions(writes, bytes_max, logged_bytes)? {
            Ok(evaluated) => evaluated,
            Err(cancellation) => return Ok(self.read_only_response(cancellation)),
        };
        if evaluated.len() < writes.len() {
            return Ok(self.read_only_response(TransactResponse::Aborted));
        }
        let mut done: Vec<Done> = Vec::with_capacity(evaluated.len());
        for ((key, evaluation), write) in evaluated.into_iter().zip(writes) {
            match (&write.action, &token) {
                (Action::Check, _) => done.push(evaluation.done),
                (_, Some(token)) if records == TokenRecords::Store => {
                    done.push(
                        self.push_write(key.clone(), evaluation.with_forced_write(), now_ms).0,
                    );
                    self.record_token(token, key, now_ms);
                }
                _ => done.push(self.push_write(key, evaluation, now_ms).0),
            }
        }
        // The decision is stored only if there is a token, because nothing else could look it up.
        let mut sequence = (!self.open.is_empty()).then_some(self.sequence);
        if token.is_some() {
            let decision =
                Decision { committed: true, at_ms: now_ms, token, participants: Vec::new() };
            sequence = Some(self.push_decision(transaction.id, decision));
        }
        let outcome = TransactResponse::Done(done);
        Ok(match sequence {
            Some(sequence) => Evaluated::Write { outcome, sequence },
            None => self.read_only_response(outcome),
        })
    }

    fn prepare(
        &mut self,
        transaction: TransactRef,
        token: Option<&Token>,
        writes: &[Write],
        now_ms: u64,
    ) -> Result<Evaluated<TransactResponse>, PartitionError> {
        if let Some(rejection) = self.refusal_for_writes(writes, now_ms) {
            return Ok(rejection);
        }
        // A step is also bounded by what it reads, because the pipeline does nothing else meanwhile.
        let touched_bytes = |_: &Write, evaluation: &Evaluation| {
            evaluation.old_image_bytes() + evaluation.new_image_bytes()
        };
        let evaluated = match self.evaluate_actions(writes, self.step_bytes, touched_bytes)? {
            Ok(evaluated) => evaluated,
            Err(cancellation) => return Ok(self.read_only_response(cancellation)),
        };
        let prepared_ms = self.assign_commit_ms(now_ms);
        let is_reserving = self.marks.is_global();
        let mut done = Vec::with_capacity(evaluated.len());
        let mut sequence = self.sequence;
        for ((key, evaluation), write) in evaluated.into_iter().zip(writes) {
            let reserves = is_reserving && !matches!(write.action, Action::Check);
            let version = reserves.then(|| self.next_version(evaluation.stored(), now_ms).hlc);
            self.last = version.unwrap_or(self.last);
            let intended = match write.action {
                Action::Check => IntendedWrite::Unchanged,
                _ => IntendedWrite::NewState(evaluation.new_item()),
            };
            let intent =
                Intent { transaction, intended, prepared_ms, version, token: token.cloned() };
            self.transactions.insert_intent(key.clone(), intent.clone());
            sequence = self.push(Mutation::Intent { key, intent: Some(intent) }, 0);
            done.push(evaluation.done);
        }
        Ok(Evaluated::Write { outcome: TransactResponse::Prepared(done, prepared_ms), sequence })
    }

    fn commit(
        &mut self,
        transaction: TransactRef,
        token: Option<Token>,
        participants: Vec<Participant>,
        at_ms: u64,
    ) -> Result<Evaluated<TransactResponse>, PartitionError> {
        if let Some(decision) = self.decision(transaction.id)? {
            let response = if decision.committed {
                TransactResponse::Committed(decision.at_ms)
            } else {
                TransactResponse::Aborted
            };
            return Ok(self.read_only_response(response));
        }
        if let Some(token) = &token
            && let Some(earlier) = self.response_for_committed_token(token)?
        {
            return Ok(self.read_only_response(earlier));
        }
        if self.transactions.is_closed {
            return Ok(self.read_only_response(TransactResponse::Aborted));
        }
        // An earlier abort of such an old transaction may have been reported, and its decision removed since.
        if transaction.began_ms.saturating_add(COMMIT_MS_MAX) < at_ms {
            return Ok(self.read_only_response(TransactResponse::Aborted));
        }
        if self.is_over_limit(at_ms) {
            return Ok(Evaluated::OverLimit);
        }
        let decision = Decision { committed: true, at_ms, token, participants };
        let sequence = self.push_decision(transaction.id, decision);
        Ok(Evaluated::Write { outcome: TransactResponse::Committed(at_ms), sequence })
    }

    fn abort(
        &mut self,
        transaction: TransactRef,
        now_ms: u64,
    ) -> Result<Evaluated<TransactResponse>, PartitionError> {
        match self.decision(transaction.id)? {
            Some(decision) if decision.committed => {
                Ok(self.read_only_response(TransactResponse::Committed(decision.at_ms)))
            }
            Some(_) => Ok(self.read_only_response(TransactResponse::Aborted)),
            None => {
                let token = None;
                let participants = Vec::new();
                let decision = Decision { committed: false, at_ms: now_ms, token, participants };
                let sequence = self.push_decision(transaction.id, decision);
                Ok(Evaluated::Write { outcome: TransactResponse::Aborted, sequence })
            }
        }
    }

    fn close_transactions(&mut self) -> Evaluated<TransactResponse> {
        let outcome = TransactResponse::Closed {
            is_finished: self.transactions.unfinished.is_empty(),
            is_sealed: self.marks.seal.is_some(),
        };
        if std::mem::replace(&mut self.transactions.is_closed, true) {
            return self.read_only_response(outcome);
        }
        // This time prevents the decision from expiring.
        let abort =
            Decision { committed: false, at_ms: u64::MAX, token: None, participants: Vec::new() };
        Evaluated::Write { outcome, sequence: self.push_decision(ALL_UNDECIDED, abort) }
    }
}
