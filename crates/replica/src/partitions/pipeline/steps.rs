//! Requests whose items can exceed one command: the changes of another region, a prepare and a resolution. The pipeline
//! evaluates them in steps, and proposes a command after each.
//!
//! # Invariants
//!
//! - The response follows the last step, and the fence accepts no command of a step without those of the earlier ones.
//! - A change of leader can leave only the first steps applied. A merge or a resolution can then be repeated, and a
//!   transaction whose prepare is incomplete is never committed.
//!
//! Tested by `cluster_tests/tables/large_items.rs` of `meridian-node`, and by the seeds of the cluster simulation that
//! reduce the size of a step.

use super::{Pipeline, Reply};
use crate::refused::Refused;
use meridian_base::{Change, Sequence};
use meridian_partition::{
    Done, Evaluated, Evaluator, Link, PartitionError, Replicated, Transact, TransactResponse,
};
use meridian_runtime as rt;
use tokio::sync::oneshot;

/// The result of a request, or `None` if it needs another step.
type StepResult<T> = Result<Option<Evaluated<T>>, PartitionError>;

pub(super) enum Steps {
    Merge(Merge, Reply<Vec<Replicated>>),
    Transaction(Transaction, Reply<TransactResponse>),
}

impl Pipeline {
    /// Evaluates the next step of a request, and keeps the remainder for the next command.
    pub(super) fn evaluate_step(&mut self, steps: Steps) {
        debug_assert!(self.remainder.is_none(), "a request has overtaken an incomplete one");
        let now_ms = self.options.clock.now_ms();
        let evaluator = &mut self.options.evaluator;
        let remainder = match steps {
            Steps::Merge(mut merge, reply) => match merge.step(evaluator, now_ms).transpose() {
                Some(evaluated) => return self.settle(evaluated, reply),
                None => Steps::Merge(merge, reply),
            },
            Steps::Transaction(mut transaction, reply) => {
                let is_first_step = transaction.prepared.is_empty();
                match transaction.step(evaluator, now_ms).transpose() {
                    Some(evaluated) => return self.settle(evaluated, reply),
                    None if is_first_step && !transaction.prepared.is_empty() => {
                        Steps::Transaction(transaction, without_retries(reply))
                    }
                    None => Steps::Transaction(transaction, reply),
                }
            }
        };
        self.remainder = Some(Box::new(remainder));
    }

    pub(super) fn refuse_remainder(&mut self) {
        let Some(remainder) = self.remainder.take() else { return };
        match *remainder {
            Steps::Merge(_, reply) => drop(reply.send(Err(Refused::Retry))),
            Steps::Transaction(_, reply) => drop(reply.send(Err(Refused::Retry))),
        }
    }
}

/// Turns every refusal of a partly applied prepare into an unknown outcome, so that its coordinator releases the
/// intents. A repeated prepare would conflict with them.
fn without_retries(reply: Reply<TransactResponse>) -> Reply<TransactResponse> {
    let (sender, response) = oneshot::channel();
    rt::spawn(async move {
        let result = match response.await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(_)) | Err(_) => Err(Refused::Unknown),
        };
        let _ = reply.send(result);
    });
    sender
}

/// The changes of another region. Even a small one can add a large old image.
pub(super) struct Merge {
    remaining: std::vec::IntoIter<Change>,
    is_late: bool,
    link: Option<Link>,
    outcomes: Vec<Replicated>,
    /// The last batch on which the outcomes depend.
    after: Option<Sequence>,
}

impl Merge {
    pub(super) fn new(changes: Vec<Change>, is_late: bool, link: Option<Link>) -> Self {
        let outcomes = Vec::with_capacity(changes.len());
        Merge { remaining: changes.into_iter(), is_late, link, outcomes, after: None }
    }

    fn step(&mut self, evaluator: &mut Evaluator, now_ms: u64) -> StepResult<Vec<Replicated>> {
        while !evaluator.is_full()
            && let Some(change) = self.remaining.next()
        {
            match evaluator.evaluate_replicated_from(self.link, change, self.is_late, now_ms)? {
                Evaluated::Write { outcome, sequence } => {
                    self.outcomes.push(outcome);
                    self.after = self.after.max(Some(sequence));
                }
                Evaluated::ReadOnly { outcome, after } => {
                    self.outcomes.push(outcome);
                    self.after = self.after.max(after);
                }
                Evaluated::Frozen(freeze) => return Ok(Some(Evaluated::Frozen(freeze))),
                Evaluated::WrongPartition => return Ok(Some(Evaluated::WrongPartition)),
                Evaluated::Busy => return Ok(Some(Evaluated::Busy)),
                Evaluated::OverLimit => return Ok(Some(Evaluated::OverLimit)),
            }
        }
        if !self.remaining.as_slice().is_empty() {
            return Ok(None);
        }
        let outcome = std::mem::take(&mut self.outcomes);
        Ok(Some(Evaluated::ReadOnly { outcome, after: self.after }))
    }
}

/// A request of a transaction.
pub(super) struct Transaction {
    /// Without the actions that are prepared.
    request: Box<Transact>,
    /// The results of those actions.
    prepared: Vec<Done>,
}

impl Transaction {
    pub(super) fn new(request: Box<Transact>) -> Self {
        Transaction { request, prepared: Vec::new() }
    }

    fn step(&mut self, evaluator: &mut Evaluator, now_ms: u64) -> StepResult<TransactResponse> {
        let mut evaluated = evaluator.transact(&self.request, now_ms)?;
        let (Evaluated::Write { outcome, .. } | Evaluated::ReadOnly { outcome, .. }) =
            &mut evaluated
        else {
            return Ok(Some(evaluated));
        };
        match (&mut *self.request, outcome) {
            (Transact::Resolve(id, _), _) if evaluator.has_intents_of(*id) => return Ok(None),
            (
                Transact::Prepare(.., writes)
                | Transact::PrepareRecorded(.., writes)
                | Transact::PrepareShared(.., writes),
                TransactResponse::Prepared(done, _),
            ) => {
                writes.drain(..done.len());
                self.prepared.append(done);
                if !writes.is_empty() {
                    return Ok(None);
                }
                *done = std::mem::take(&mut self.prepared);
            }
            (_, TransactResponse::Cancelled(causes)) => {
                causes.splice(..0, std::iter::repeat_n(None, self.prepared.len()));
            }
            _ => {}
        }
        Ok(Some(evaluated))
    }
}
