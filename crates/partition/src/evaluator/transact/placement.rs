//! The steps of transactions on strong tables: the change of a partition's placement, the prepare that names one, and
//! the copy of an ancestor's decisions.
//!
//! # Invariants
//!
//! - The placement changes only while the partition has no intent and no unfinished decision.
//! - A transaction is prepared only in its own placement.
//!
//! Tested by `transact/tests/placement.rs`.

use crate::command::Note;
use crate::evaluator::{Evaluated, Evaluator};
use crate::request::Write;
use crate::transact::{
    Decision, DecisionRecord, Placement, Token, TransactId, TransactRef, TransactResponse,
};
use crate::{PartitionError, layout};
use meridian_storage::Control;
use std::ops::Bound;

/// How long a partition refuses new transactions for a drain, unless the request is repeated.
const DRAIN_TIMEOUT_MS: u64 = 1_000;
/// The maximum number of decisions in one response.
const PAGE_DECISIONS_MAX: usize = 500;

type Outcome = Result<Evaluated<TransactResponse>, PartitionError>;

impl Evaluator {
    /// Records a placement if the partition is drained, and otherwise refuses new transactions for a while.
    fn drain_for(&mut self, placement: Placement, now_ms: u64) {
        if self.transactions.has_no_intents() && self.transactions.unfinished.is_empty() {
            self.refuse_transactions(0);
            self.push_note(Note::Placement(placement));
        } else {
            self.refuse_transactions(now_ms + DRAIN_TIMEOUT_MS);
        }
    }

    pub(super) fn place(
        &mut self,
        placement: Placement,
        now_ms: u64,
    ) -> Evaluated<TransactResponse> {
        let current = self.marks.placement;
        // A wrong clock can give a later conversion an earlier time.
        let is_next_conversion = !current.is_shared && placement.since_ms != current.since_ms;
        if placement.is_newer_than(current) || is_next_conversion {
            self.drain_for(placement, now_ms);
        }
        self.read_only_response(TransactResponse::Closed {
            is_finished: self.marks.placement == placement,
            is_sealed: self.marks.seal.is_some(),
        })
    }

    pub(super) fn prepare_shared(
        &mut self,
        transaction: TransactRef,
        placement: Placement,
        token: Option<&Token>,
        writes: &[Write],
        now_ms: u64,
    ) -> Outcome {
        if placement.is_newer_than(self.marks.placement) {
            self.drain_for(placement, now_ms);
            if self.marks.placement != placement {
                return Ok(Evaluated::Busy);
            }
        }
        if self.marks.placement != placement {
            return Ok(self.read_only_response(TransactResponse::Aborted));
        }
        if let Some(token) = token
            && let Some(earlier) = self.earlier_attempt(token, writes, now_ms)?
        {
            return Ok(self.read_only_response(earlier));
        }
        self.prepare(transaction, token, writes, now_ms)
    }

    /// The decisions that follow `after`, once none of them can change any more.
    pub(super) fn list_decisions(&self, after: Option<TransactId>) -> Outcome {
        let is_sealed = matches!(
            self.refusal_for_key::<()>(&self.spec.range.start),
            Some(Evaluated::WrongPartition)
        );
        let is_settled =
            self.transactions.unfinished.is_empty() && self.transactions.recent.is_empty();
        if !is_sealed || !is_settled {
            return Ok(Evaluated::Busy);
        }
        let mut range = layout::decisions(self.spec.partition);
        if let Some(id) = after {
            range.start = Bound::Excluded(layout::decision_key(self.spec.partition, id));
        }
        let mut records = Vec::new();
        self.engine.scan(range, &mut |key, value| {
            if let Some(id) = layout::transaction_id_of(key) {
                records
                    .push(Decision::decode(value).map(|decision| DecisionRecord { id, decision }));
            }
            if records.len() < PAGE_DECISIONS_MAX {
                Control::Continue(())
            } else {
                Control::Break(())
            }
        })?;
        let records: Result<_, _> = records.into_iter().collect();
        let records = records.map_err(PartitionError::corrupt("decision"))?;
        Ok(self.read_only_response(TransactResponse::Decisions(records)))
    }

    /// Stores the unexpired decisions and claims whose tokens are new here.
    pub(super) fn store_decisions(&mut self, records: Vec<DecisionRecord>, now_ms: u64) -> Outcome {
        if let Some(refusal) = self.refusal_for_key(&self.spec.range.start) {
            return Ok(refusal);
        }
        for DecisionRecord { id, decision } in records {
            let Some(token) = &decision.token else { continue };
            if !decision.is_removable(now_ms) && self.decision_for_token(token)?.is_none() {
                self.push_decision(id, decision);
            }
        }
        Ok(self.read_only_response(TransactResponse::Acknowledged))
    }
}
