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

use super::recall::not_applied_error;
use super::scope::{Scope, Timeouts};
use super::{
    Coordinator, Failure, RETRY_INTERVAL, participant_for_key, random_id, transact_at,
    unavailable_error,
};
use futures_util::future::join_all;
use meridian_api::backend::BackendError;
use meridian_api::transactions::transact::{TransactWrite, TransactWriteOutcome};
use meridian_base::TableId;
use meridian_control::region::TableRecord;
use meridian_model::{AttributeValue, partition_prefix};
use meridian_partition::transact::{Participant, Token, Transact, TransactId, TransactResponse};
use meridian_replica::context::NodeContext;
use meridian_replica::errors::item_error;
use meridian_replica::idempotency_tokens::{TokenPhase, TokenResponse, TokenUse, recent_ancestors};
use meridian_replica::messages::items::{ItemRequest, ItemResponse};
use meridian_replica::refused::ItemError;
use meridian_routing::fencing::Tokens;
use meridian_runtime as rt;
use std::sync::{Arc, Mutex};

/// One request's reservation of a `ClientRequestToken`.
pub(super) struct Claim {
    pub(super) token: Token,
    table: TableId,
    /// The encoded key to which the token hashes.
    key: Vec<u8>,
    id: TransactId,
    timeouts: Timeouts,
    /// The partition that may have stored the claim, once a store has been attempted.
    participant: Mutex<Option<Participant>>,
}

impl Coordinator {
    pub(super) async fn run_with_token(
        &self,
        tables: &[Arc<TableRecord>],
        writes: Vec<TransactWrite>,
        token: Token,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<TransactWriteOutcome, BackendError> {
        let timeouts = Scope::of(&self.node, tables)?.unwrap_or_default().timeouts;
        let table = writes.first().ok_or_else(unavailable_error)?.table.id;
        let key = partition_prefix(&AttributeValue::S(token.token.clone()));
        let claim =
            Claim { token, table, key, id: random_id(), timeouts, participant: Mutex::new(None) };
        match claim.report_phase(&self.node, TokenPhase::Begins).await? {
            TokenResponse::Free => {}
            TokenResponse::InProgress => return Ok(TransactWriteOutcome::InProgress),
            TokenResponse::ParameterMismatch => return Ok(TransactWriteOutcome::ParameterMismatch),
        }
        let outcome = self.run_transaction(tables, writes, Some(&claim), fencing_tokens).await;
        let phase = match &outcome {
            Ok(TransactWriteOutcome::Cancelled(_) | TransactWriteOutcome::ParameterMismatch)
            | Err(
                BackendError::Unavailable { maybe_applied: false }
                | BackendError::Hold(_)
                | BackendError::ShortOfDisk
                | BackendError::Overloaded
                | BackendError::RpoLimit
                | BackendError::NoQuorum
                | BackendError::IncompatibleTables(_)
                | BackendError::WriteRegion { .. },
            ) => TokenPhase::Failed,
            Ok(_) | Err(_) => TokenPhase::Done,
        };
        // Errors are ignored, because both the stored claim and the keeper's in-memory record
        // expire.
        if let Some(participant) = claim.participant().filter(|_| phase == TokenPhase::Failed) {
            let release = transact_at(&self.node, participant, Transact::Release(claim.id));
            let _ = rt::timeout(timeouts.release(), release).await;
        }
        let _ = rt::timeout(timeouts.release(), claim.report_phase(&self.node, phase)).await;
        outcome
    }
}

impl Claim {
    fn participant(&self) -> Option<Participant> {
        *self.participant.lock().expect("the lock is not poisoned")
    }

    fn set_participant(&self, participant: Participant) {
        *self.participant.lock().expect("the lock is not poisoned") = Some(participant);
    }

    async fn report_phase(
        &self,
        node: &NodeContext,
        phase: TokenPhase,
    ) -> Result<TokenResponse, BackendError> {
        let request = ItemRequest::Token(TokenUse { token: self.token.clone(), phase });
        match node.items.send_by_key(self.table, &self.key, &request).await.map_err(item_error)? {
            ItemResponse::Token(response) => Ok(response),
            _ => Err(BackendError::Internal),
        }
    }

    /// Whether an ancestor of the keeper has stored the token with other parameters.
    pub(super) async fn is_reused_across_split(&self, node: &NodeContext) -> Result<bool, Failure> {
        let catalog = node.catalog();
        let mut requests = Vec::new();
        let keeper = node.items.route(&catalog, self.table, &self.key).ok_or(ItemError::NoTable)?;
        for partition in recent_ancestors(catalog.state(), keeper, node.options.clock.now_ms()) {
            let participant = Participant { table: self.table, partition };
            for token in [self.token.clone(), self.token.to_claim_token()] {
                requests.push(transact_at(node, participant, Transact::Recall(token, Vec::new())));
            }
        }
        for response in join_all(requests).await {
            match response {
                Ok(TransactResponse::ParameterMismatch) => return Ok(true),
                // A parent partition is removed only after its claims have expired.
                Ok(_) | Err(ItemError::Moved) => {}
                Err(error) => return Err(not_applied_error(error)),
            }
        }
        Ok(false)
    }

    /// Stores the claim, unless the keeper is the transaction's home partition, whose decision
    /// already includes the token. A failure does not affect the transaction, which may have been
    /// applied by then.
    pub(super) async fn store(&self, node: &NodeContext, home: Participant) {
        let attempts = async {
            while let Some(participant) =
                participant_for_key(node, self.table, &self.key).filter(|it| *it != home)
            {
                self.set_participant(participant);
                match transact_at(node, participant, Transact::Claim(self.id, self.token.clone()))
                    .await
                {
                    // Repeating a claim is harmless.
                    Err(ItemError::Moved | ItemError::Unknown) => rt::sleep(RETRY_INTERVAL).await,
                    Ok(_) | Err(_) => break,
                }
            }
        };
        let _ = rt::timeout(self.timeouts.prepare(), attempts).await;
    }
}
