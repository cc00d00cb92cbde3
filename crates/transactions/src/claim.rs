//! Admits a transaction with a client's token, and detects reuse of the token with other parameters.
//!
//! The token hashes to one partition of the first action's table. That partition stores a claim before the
//! transaction begins, and its leader remembers whether a request is in progress.
//!
//! # Invariants
//!
//! - A claim is released only if no request with it can have been applied.
//!
//! Tested by `cluster_tests/tables/transact_tokens.rs` of `meridian-node`.

use super::{
    Coordinator, PREPARE_TIMEOUT, RELEASE_TIMEOUT, RETRY_INTERVAL, random_id, transact_at,
    unavailable,
};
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

/// One request's use of a token.
struct Claim<'a> {
    node: &'a Coordinator,
    token: &'a Token,
    table: TableId,
    /// The encoded key to which the token hashes.
    key: Vec<u8>,
    id: TransactId,
    /// The partition that may have stored the claim.
    place: Option<Place>,
}

impl Coordinator {
    pub(super) async fn run_with_token(
        &self,
        writes: Vec<TransactWrite>,
        token: Token,
    ) -> Result<TransactWriteOutcome, BackendError> {
        let table = writes.first().ok_or_else(unavailable)?.table.id;
        let key = partition_prefix(&AttributeValue::S(token.token.clone()));
        let mut claim =
            Claim { node: self, token: &token, table, key, id: random_id(), place: None };
        match claim.note(TokenPhase::Begins).await? {
            TokenAnswer::Free => {}
            TokenAnswer::UnderWay => return Ok(TransactWriteOutcome::InProgress),
            TokenAnswer::OtherParameters => return Ok(TransactWriteOutcome::OtherParameters),
        }
        let outcome = match claim.store().await {
            Ok(true) => self.run_transaction(writes, Some(token.clone())).await,
            Ok(false) => Ok(TransactWriteOutcome::OtherParameters),
            Err(error) => Err(item_error(error)),
        };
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
        if let Some(place) = claim.place.filter(|_| phase == TokenPhase::Failed) {
            let _ =
                rt::timeout(RELEASE_TIMEOUT, transact_at(self, place, Transact::Release(claim.id)))
                    .await;
        }
        let _ = rt::timeout(RELEASE_TIMEOUT, claim.note(phase)).await;
        outcome
    }
}

impl Claim<'_> {
    async fn note(&self, phase: TokenPhase) -> Result<TokenAnswer, BackendError> {
        let request = ItemRequest::Token(TokenUse { token: self.token.clone(), phase });
        match self.node.items.at_key(self.table, &self.key, &request).await.map_err(item_error)? {
            ItemAnswer::Token(answer) => Ok(answer),
            _ => Err(BackendError::Internal),
        }
    }

    /// Returns false if the token is claimed with other parameters. No error leaves the transaction's outcome unknown.
    async fn store(&mut self) -> Result<bool, ItemError> {
        if !self.node.feature_level().allows(Feature::DurableTokens) {
            return Ok(true);
        }
        let attempts = async {
            loop {
                match self.attempt().await {
                    // Repeating a claim is harmless.
                    Err(ItemError::Moved | ItemError::Unknown) => rt::sleep(RETRY_INTERVAL).await,
                    result => return result,
                }
            }
        };
        rt::timeout(PREPARE_TIMEOUT, attempts).await.unwrap_or(Err(ItemError::Unavailable))
    }

    async fn attempt(&mut self) -> Result<bool, ItemError> {
        let (node, catalog) = (self.node, self.node.catalog());
        let record = node.items.route(&catalog, self.table, &self.key).ok_or(ItemError::NoTable)?;
        let place = Place { table: self.table, partition: record.id };
        for partition in recent_ancestors(catalog.state(), record, node.options.clock.now_ms()) {
            let recall = Transact::Recall(self.token.of_claim(), Vec::new());
            match transact_at(node, Place { partition, ..place }, recall).await {
                Ok(TransactAnswer::OtherParameters) => return Ok(false),
                // A parent is removed only after its claims have expired.
                Ok(_) | Err(ItemError::Moved) => {}
                Err(error) => return Err(error),
            }
        }
        self.place = Some(place);
        let answer = transact_at(node, place, Transact::Claim(self.id, self.token.clone())).await?;
        Ok(answer != TransactAnswer::OtherParameters)
    }
}
