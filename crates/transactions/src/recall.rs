//! Looks for an earlier attempt of a transaction in the ancestors of its partitions. A sealed
//! parent keeps its decisions and token records until they expire, and commits no further
//! transactions.
//!
//! Tested by `cluster_tests/splits` of `meridian-node`.

use super::{Failure, Parts, outcome_if_retried};
use crate::Coordinator;
use crate::transact_at;
use futures_util::future::join_all;
use meridian_api::transactions::transact::TransactWriteOutcome;
use meridian_partition::transact::{Participant, Token, Transact, TransactResponse};
use meridian_replica::idempotency_tokens::recent_ancestors;
use meridian_replica::refused::ItemError;
use meridian_runtime as rt;

impl Coordinator {
    /// Returns the earlier attempt's outcome if an ancestor partition has a decision for the token.
    /// Token records found in ancestors are copied to the current partitions.
    pub(super) async fn find_earlier_attempt(
        &self,
        token: &Token,
        parts: &Parts,
    ) -> Result<Option<TransactWriteOutcome>, Failure> {
        rt::planted!(ForgottenToken, return Ok(None));
        let catalog = self.node.catalog();
        let now_ms = self.node.options.clock.now_ms();
        let mut requests = Vec::new();
        for (participant, actions) in parts {
            let record = catalog.partition(participant.partition).ok_or(Failure::Moved)?;
            for ancestor in recent_ancestors(catalog.state(), record, now_ms) {
                let keys =
                    actions.iter().map(|(_, write)| write.key.encode().into_bytes()).collect();
                let at = Participant { partition: ancestor, ..*participant };
                requests.push(async move {
                    (
                        *participant,
                        transact_at(&self.node, at, Transact::Recall(token.clone(), keys)).await,
                    )
                });
            }
        }
        for (participant, response) in join_all(requests).await {
            match response {
                // A parent partition is removed only after its decisions and token records have
                // expired.
                Err(ItemError::Moved) => {}
                Ok(TransactResponse::Records(records)) if records.is_empty() => {}
                Ok(TransactResponse::Records(records)) => {
                    transact_at(&self.node, participant, Transact::StoreTokenRecords(records))
                        .await
                        .map_err(not_applied_error)?;
                }
                Ok(decided) => return Ok(outcome_if_retried(&decided)),
                Err(error) => return Err(not_applied_error(error)),
            }
        }
        Ok(None)
    }
}

/// Reports an unknown outcome of a lookup as not applied, because the attempt has not written any item yet.
pub(super) fn not_applied_error(error: ItemError) -> Failure {
    if error == ItemError::Unknown { ItemError::Unavailable.into() } else { error.into() }
}
