//! Looks for an earlier attempt of a transaction in the ancestors of its partitions. A sealed parent keeps its
//! decisions and token records until they expire, and never gains another committed one.
//!
//! Tested by `cluster_tests/splits` of `meridian-node`.

use super::{Failure, Parts, done_before};
use crate::Coordinator;
use crate::transact_at;
use futures_util::future::join_all;
use meridian_api::transactions::transact::TransactWriteOutcome;
use meridian_partition::transact::{Place, Token, Transact, TransactAnswer};
use meridian_replica::idempotency_tokens::recent_ancestors;
use meridian_replica::refused::ItemError;
use meridian_runtime as rt;

impl Coordinator {
    /// The outcome if an ancestor has the token's decision. Token records of ancestors are stored in the current
    /// partitions, which then treat them as their own.
    pub(super) async fn recall(
        &self,
        token: &Token,
        parts: &Parts,
    ) -> Result<Option<TransactWriteOutcome>, Failure> {
        if rt::is_planted(rt::Planted::ForgottenToken) {
            return Ok(None);
        }
        let (catalog, now_ms) = (self.catalog(), self.options.clock.now_ms());
        let mut asked = Vec::new();
        for (place, actions) in parts {
            let record = catalog.partition(place.partition).ok_or(Failure::Moved)?;
            for ancestor in recent_ancestors(catalog.state(), record, now_ms) {
                let keys =
                    actions.iter().map(|(_, write)| write.key.encode().into_bytes()).collect();
                let at = Place { partition: ancestor, ..*place };
                asked.push(async move {
                    (*place, transact_at(self, at, Transact::Recall(token.clone(), keys)).await)
                });
            }
        }
        for (place, answer) in join_all(asked).await {
            match answer {
                // A parent is removed only after everything has expired.
                Err(ItemError::Moved) => {}
                Ok(TransactAnswer::Records(records)) if records.is_empty() => {}
                Ok(TransactAnswer::Records(records)) => {
                    transact_at(self, place, Transact::StoreTokenRecords(records))
                        .await
                        .map_err(not_applied)?;
                }
                Ok(decided) => return Ok(done_before(&decided)),
                Err(error) => return Err(not_applied(error)),
            }
        }
        Ok(None)
    }
}

/// Whatever became of a step here, this attempt has not written anything.
pub(super) fn not_applied(error: ItemError) -> Failure {
    if error == ItemError::Unknown { ItemError::Unavailable.into() } else { error.into() }
}
