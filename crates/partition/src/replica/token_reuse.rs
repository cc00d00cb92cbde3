//! Detects the reuse of a token from the applied state, without waiting for the pipeline.
//!
//! Tested by `transact/tests/claims.rs`.

use crate::transact::{Decision, Token, TransactId};
use crate::{PartitionError, layout};
use meridian_base::PartitionId;
use meridian_storage::Engine;

impl Token {
    /// Whether a partition has an unexpired claim or decision of this token with other parameters.
    pub fn is_reused(
        &self,
        engine: &dyn Engine,
        partition: PartitionId,
        now_ms: u64,
    ) -> Result<bool, PartitionError> {
        for token in [self, &self.to_claim_token()] {
            let stored = engine.get(&layout::token_key(partition, &token.token))?;
            let Some(id) = stored.and_then(|bytes| bytes.try_into().ok()) else { continue };
            let key = layout::decision_key(partition, TransactId(u128::from_be_bytes(id)));
            let Some(bytes) = engine.get(&key)? else { continue };
            let decision = Decision::decode(&bytes).map_err(PartitionError::corrupt("decision"))?;
            if !decision.is_removable(now_ms) && decision.token.as_ref() != Some(token) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
