//! Evaluates each kind of request, and decides what its response waits for.
//!
//! Tested by every simulation seed.

use super::steps::{Merge, Steps, Transaction};
use super::{Pipeline, State, UnfinishedWork, Work};
use crate::partitions::barrier::Urgency;
use meridian_base::closable_ms;
use meridian_partition::Evaluated;
use meridian_runtime as rt;

impl Pipeline {
    pub(super) fn evaluate(&mut self, work: Work) {
        debug_assert!(
            matches!(self.state, State::Leading { .. }),
            "a pipeline evaluated a request without an accepted `Begin`"
        );
        let now_ms = self.options.clock.now_ms();
        match work {
            Work::Write(write, reply) => {
                let evaluated = self.options.evaluator.write(&write, now_ms);
                self.settle(evaluated, reply);
            }
            Work::Replicated(changes, late, link, reply) => {
                self.evaluate_step(Steps::Merge(Merge::new(changes, late, link), reply));
            }
            Work::Transact(request, reply) => {
                self.evaluate_step(Steps::Transaction(Transaction::new(request), reply));
            }
            Work::Abandoned(began_ms, reply) => {
                let evaluator = &self.options.evaluator;
                let outcome = evaluator.abandoned_transactions(began_ms);
                let after = evaluator.last_unapplied_batch();
                if outcome.unfinished.is_empty() || after.is_none() {
                    return drop(reply.send(Ok(outcome)));
                }
                // A decision that is still in flight may be lost, so no participant may act on it yet.
                self.settle(Ok(Evaluated::ReadOnly { outcome, after }), reply);
            }
            Work::IndexBatch(batch, catalog, reply) => {
                let evaluated = self.evaluate_index_batch(batch, &catalog);
                self.settle(evaluated, reply);
            }
            Work::Settings(settings) => self.configure(settings),
            Work::Note(note, reply) => self.hold_note(note, reply),
            Work::ReleaseNotes => self.release_notes(),
            Work::Internal(order, reply) => {
                self.evaluate_notes();
                let evaluated = self.evaluate_internal_request(order, now_ms);
                self.settle(evaluated, reply);
            }
            Work::Close(reply) => {
                let closed = self.options.evaluator.close_timestamp(now_ms);
                let evaluated = Ok(Evaluated::ReadOnly { outcome: closed, after: None });
                self.settle_with(Urgency::Batched, evaluated, reply);
            }
            Work::CloseCommits(reply) => {
                let closed = self.options.evaluator.close_commit_time(closable_ms(now_ms));
                if self.options.group.spans_regions() {
                    // The clock of the next leader, in another region, may be further behind than the maximum skew.
                    self.options.evaluator.log_commit_time();
                    return self.responses.add(reply, closed);
                }
                let evaluated = Ok(Evaluated::ReadOnly { outcome: closed, after: None });
                self.settle_with(Urgency::Batched, evaluated, reply);
            }
            // The request was drained together with other work, so the pipeline is not idle.
            Work::Sleep(reply) => drop(reply.send(false)),
            Work::Flush(reply) => {
                let evaluator = &self.options.evaluator;
                let held = evaluator.abandoned_transactions(u64::MAX).held;
                let transactions = held.into_iter().map(|head| head.id).collect();
                let outcome = UnfinishedWork { transactions, has_parked: self.has_parked() };
                let after = evaluator.last_unapplied_batch();
                self.settle(Ok(Evaluated::ReadOnly { outcome, after }), reply);
            }
            Work::IsParked(_, reply) if !self.options.parked_hold.applies() => {
                drop(reply.send(Ok(false)))
            }
            Work::IsParked(keys, reply) => {
                let evaluator = &self.options.evaluator;
                let outcome = evaluator.parked_keys().any(|key| keys.contains(key));
                let after = evaluator.last_unapplied_batch();
                self.settle(Ok(Evaluated::ReadOnly { outcome, after }), reply);
            }
            Work::Guarded(guarded) => {
                let (guard, work) = *guarded;
                if let Some(ticket) = &guard.ticket {
                    debug_assert!(ticket.evaluated.get().is_none(), "a write was evaluated twice");
                    ticket.evaluated.get_or_init(rt::now);
                }
                let leading = match self.state {
                    State::Leading { term } => Some(term),
                    State::Following | State::Beginning { .. } => None,
                };
                match guard.check(leading, self.options.evaluator.marks()) {
                    Ok(()) => self.evaluate(work),
                    Err(refused) => work.refuse(refused),
                }
            }
        }
    }
}
