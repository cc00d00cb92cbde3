//! Claims: the parameters with which a client's token was used, kept in the partition to which the token hashes.
//!
//! A claim is stored as a finished decision under [`Token::to_claim_token`], so it expires, and is looked up in a
//! parent partition, like any other decision. A claim is marked as committed if it has renewed an earlier claim, whose
//! request may have been applied.
//!
//! Tested by `transact/tests/claims.rs`.

use super::{Evaluated, Evaluator};
use crate::PartitionError;
use crate::transact::{Decision, Token, TransactId, TransactResponse};

impl Evaluator {
    pub(super) fn claim(
        &mut self,
        id: TransactId,
        token: &Token,
        now_ms: u64,
    ) -> Result<Evaluated<TransactResponse>, PartitionError> {
        if let Some(refusal) = self.refusal_for_key(&self.spec.range.start) {
            return Ok(refusal);
        }
        let token = token.to_claim_token();
        let mut is_renewal = false;
        if let Some((earlier_id, earlier)) = self.decision_for_token(&token)? {
            if earlier_id == id {
                return Ok(self.read_only_response(TransactResponse::Acknowledged));
            }
            is_renewal = !earlier.is_removable(now_ms);
            if is_renewal && earlier.token.as_ref() != Some(&token) {
                return Ok(self.read_only_response(TransactResponse::ParameterMismatch));
            }
            self.forget_decision(earlier_id, earlier);
        }
        let claim = Decision {
            committed: is_renewal,
            at_ms: now_ms,
            token: Some(token),
            participants: Vec::new(),
        };
        let sequence = self.push_decision(id, claim);
        Ok(Evaluated::Write { outcome: TransactResponse::Acknowledged, sequence })
    }

    pub(super) fn release_claim(
        &mut self,
        id: TransactId,
    ) -> Result<Evaluated<TransactResponse>, PartitionError> {
        let outcome = TransactResponse::Acknowledged;
        Ok(match self.decision(id)?.filter(|claim| !claim.committed) {
            Some(claim) => Evaluated::Write { outcome, sequence: self.forget_decision(id, claim) },
            None => self.read_only_response(outcome),
        })
    }
}
