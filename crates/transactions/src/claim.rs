//! Admits a transaction with a client's token, and detects reuse of the token with other parameters.
//!
//! The token hashes to one partition of the first action's table, its *keeper*. The keeper's leader admits a request
//! from its memory and its applied state, which needs no commit. The claim is stored while the transaction commits.
//!
//! # Invariants
//!
//! - A claim is released only if no request with it can have been applied.
//! - Success is reported only once the claim is stored, unless the keeper is unavailable.
//!
//! Tested by `cluster_tests/tables/transact_tokens.rs` of `meridian-node`.

use super::recall::not_applied;
use super::{
    Coordinator, Failure, PREPARE_TIMEOUT, RELEASE_TIMEOUT, RETRY_INTERVAL, random_id, transact_at,
    unavailable,
};
use futures_util::future::join_all;
use meridian_api::backend::BackendError;
use meridian_api::transactions::transact::{TransactWrite, TransactWriteOutcome};
use meridian_base::TableId;
use meridian_control::feature_level::Feature;
use meridian_model::{AttributeValue, partition_prefix};
use meridian_partition::transact::{Place, Token, Transact, TransactAnswer, TransactId};
use meridian_replica::errors::item_error;
use meridian_replica::idempotency_tokens::{TokenAnswer, TokenPhase, TokenUse, recent_ancestors};
use meridian_replica::messages::items::{ItemAnswer, ItemRequest};
use meridian_replica::refused::ItemError;
use meridian_runtime as rt;
use std::sync::Mutex;

/// One request's use of a token.
pub(super) struct Claim {
    pub(super) token: Token,
    table: TableId,
    /// The encoded key to which the token hashes.
    key: Vec<u8>,
    id: TransactId,
    /// The partition that may have stored the claim.
    place: Mutex<Option<Place>>,
}

impl Coordinator {
    pub(super) async fn run_with_token(
        &self,
        writes: Vec<TransactWrite>,
        token: Token,
    ) -> Result<TransactWriteOutcome, BackendError> {
        let table = writes.first().ok_or_else(unavailable)?.table.id;
        let key = partition_prefix(&AttributeValue::S(token.token.clone()));
        let claim = Claim { token, table, key, id: random_id(), place: Mutex::new(None) };
        match claim.note(self, TokenPhase::Begins).await? {
            TokenAnswer::Free => {}
            TokenAnswer::UnderWay => return Ok(TransactWriteOutcome::InProgress),
            TokenAnswer::OtherParameters => return Ok(TransactWriteOutcome::OtherParameters),
        }
        let outcome = self.run_transaction(writes, Some(&claim)).await;
        let phase = match &outcome {
            Ok(TransactWriteOutcome::Cancelled(_) | TransactWriteOutcome::OtherParameters)
            | Err(
                BackendError::Unavailable { maybe_applied: false }
                | BackendError::ShortOfDisk
                | BackendError::Overloaded
                | BackendError::RpoLimit
                | BackendError::NoQuorum
                | BackendError::WriteRegion { .. },
            ) => TokenPhase::Failed,
            Ok(_) | Err(_) => TokenPhase::Done,
        };
        // What is not released or noted expires.
        if let Some(place) = claim.place().filter(|_| phase == TokenPhase::Failed) {
            let release = transact_at(self, place, Transact::Release(claim.id));
            let _ = rt::timeout(RELEASE_TIMEOUT, release).await;
        }
        let _ = rt::timeout(RELEASE_TIMEOUT, claim.note(self, phase)).await;
        outcome
    }
}

impl Claim {
    fn place(&self) -> Option<Place> {
        *self.place.lock().expect("no holder panics")
    }

    fn set_place(&self, place: Place) {
        *self.place.lock().expect("no holder panics") = Some(place);
    }

    async fn note(
        &self,
        node: &Coordinator,
        phase: TokenPhase,
    ) -> Result<TokenAnswer, BackendError> {
        let request = ItemRequest::Token(TokenUse { token: self.token.clone(), phase });
        match node.items.at_key(self.table, &self.key, &request).await.map_err(item_error)? {
            ItemAnswer::Token(answer) => Ok(answer),
            _ => Err(BackendError::Internal),
        }
    }

    /// Whether an ancestor of the keeper has stored the token with other parameters.
    pub(super) async fn is_reused_across_split(&self, node: &Coordinator) -> Result<bool, Failure> {
        if !node.feature_level().allows(Feature::DurableTokens) {
            return Ok(false);
        }
        let (catalog, mut asked) = (node.catalog(), Vec::new());
        let keeper = node.items.route(&catalog, self.table, &self.key).ok_or(ItemError::NoTable)?;
        for partition in recent_ancestors(catalog.state(), keeper, node.options.clock.now_ms()) {
            let place = Place { table: self.table, partition };
            for token in [self.token.clone(), self.token.of_claim()] {
                asked.push(transact_at(node, place, Transact::Recall(token, Vec::new())));
            }
        }
        for answer in join_all(asked).await {
            match answer {
                Ok(TransactAnswer::OtherParameters) => return Ok(true),
                // A parent is removed only after its claims have expired.
                Ok(_) | Err(ItemError::Moved) => {}
                Err(error) => return Err(not_applied(error)),
            }
        }
        Ok(false)
    }

    /// Stores the claim, unless the keeper is the transaction's home, whose decision has the token. A failure does not
    /// affect the transaction, which may have been applied by then.
    pub(super) async fn store(&self, node: &Coordinator, home: Place) {
        if !node.feature_level().allows(Feature::DurableTokens) {
            return;
        }
        let attempts = async {
            while let Some(place) = node.place_of(self.table, &self.key).filter(|it| *it != home) {
                self.set_place(place);
                match transact_at(node, place, Transact::Claim(self.id, self.token.clone())).await {
                    // Repeating a claim is harmless.
                    Err(ItemError::Moved | ItemError::Unknown) => rt::sleep(RETRY_INTERVAL).await,
                    Ok(_) | Err(_) => break,
                }
            }
        };
        let _ = rt::timeout(PREPARE_TIMEOUT, attempts).await;
    }
}
