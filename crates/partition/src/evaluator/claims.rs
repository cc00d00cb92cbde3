//! Claims: the parameters with which a client's token was used, kept in the partition to which the token hashes.
//!
//! A claim is stored as a finished decision under [`Token::of_claim`], so it expires and is recalled from a parent like
//! any other. It is marked as committed if it has renewed an earlier claim, whose request may have been applied.
//!
//! Tested by `transact/tests/claims.rs`.

use super::{Evaluated, Evaluator};
use crate::PartitionError;
use crate::transact::{Decision, Token, TransactAnswer, TransactId};

impl Evaluator {
    pub(super) fn claim(
        &mut self,
        id: TransactId,
        token: &Token,
        now_ms: u64,
    ) -> Result<Evaluated<TransactAnswer>, PartitionError> {
        if let Some(refusal) = self.foreign(&self.spec.range.start) {
            return Ok(refusal);
        }
        let (token, mut is_renewal) = (token.of_claim(), false);
        if let Some((earlier_id, earlier)) = self.decision_of(&token)? {
            if earlier_id == id {
                return Ok(self.answered(TransactAnswer::Noted));
            }
            is_renewal = !earlier.is_old(now_ms);
            if is_renewal && earlier.token.as_ref() != Some(&token) {
                return Ok(self.answered(TransactAnswer::OtherParameters));
            }
            self.forget_decision(earlier_id, earlier);
        }
        let claim = Decision {
            committed: is_renewal,
            at_ms: now_ms,
            token: Some(token),
            places: Vec::new(),
        };
        let sequence = self.decide_transaction(id, claim);
        Ok(Evaluated::Write { outcome: TransactAnswer::Noted, sequence })
    }

    pub(super) fn release_claim(
        &mut self,
        id: TransactId,
    ) -> Result<Evaluated<TransactAnswer>, PartitionError> {
        let outcome = TransactAnswer::Noted;
        Ok(match self.decision(id)?.filter(|claim| !claim.committed) {
            Some(claim) => Evaluated::Write { outcome, sequence: self.forget_decision(id, claim) },
            None => self.answered(outcome),
        })
    }
}
