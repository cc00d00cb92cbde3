//! Coordinates the transactions that this node's clients send.
//!
//! Each partition's part is implemented in `meridian_partition::transact`. The coordinator sends
//! the actions to their partitions, asks the home partition to commit, and asks all participants to
//! resolve. [`recovery`] completes transactions that a coordinator leaves unfinished.
//!
//! # Invariants
//!
//! - A transaction is reported as successful only once every partition has resolved it, so a later
//!   read sees all of its writes.
//! - A transaction that is reported as not applied is never applied later.
//! - A retry is not applied if any partition has a token record of an earlier attempt.
//!
//! Tested by `cluster_tests/tables/transact.rs`, `cluster_tests/regions/idempotency_tokens.rs` and
//! `cluster_tests/strong/transactions.rs`.

mod claim;
mod idempotency;
mod read;
mod recall;
mod recovery;
mod recovery_error;
mod scope;
mod token_expiry;

pub use recovery::Recovery;

use claim::Claim;
use futures_util::future::{join, join_all};
use idempotency::outcome_of_retry;
use meridian_api::backend::BackendError;
use meridian_api::transactions::transact::{
    CancelReason, TransactToken, TransactWrite, TransactWriteOutcome,
};
use meridian_base::TableId;
use meridian_base::boxed;
use meridian_control::region::TableRecord;
use meridian_partition::transact::{
    CancellationCause, Participant, Token, Transact, TransactId, TransactRef, TransactResponse,
};
use meridian_partition::{Action, Done, Write};
use meridian_replica::context::NodeContext;
use meridian_replica::errors::item_error;
use meridian_replica::items::Rerouting;
use meridian_replica::items::allowance::allowance_ms;
use meridian_replica::messages::items::{ItemRequest, ItemResponse};
use meridian_replica::refused::ItemError;
use meridian_routing::fencing::Tokens;
use meridian_runtime as rt;
use scope::{Scope, resolution_time};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The delay before a step is sent again.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The actions of a transaction by partition, each with its index in the request.
type Parts = BTreeMap<Participant, Vec<(usize, Write)>>;

/// The reason why an attempt ended without an outcome.
enum Failure {
    /// A partition was split, or has another placement. Nothing was applied, and the actions must be grouped again.
    Moved,
    /// A table is being moved, or has another write region. Nothing was applied.
    WriteRegion,
    Final(BackendError),
}

impl From<BackendError> for Failure {
    fn from(error: BackendError) -> Self {
        Failure::Final(error)
    }
}

impl From<ItemError> for Failure {
    fn from(error: ItemError) -> Self {
        match error {
            ItemError::Moved => Failure::Moved,
            ItemError::WriteRegion => Failure::WriteRegion,
            error => Failure::Final(item_error(error)),
        }
    }
}

fn random_id() -> TransactId {
    TransactId((u128::from(rt::random()) << 64) | u128::from(rt::random()))
}

fn unavailable_error() -> BackendError {
    BackendError::Unavailable { maybe_applied: false }
}

fn step_response(response: ItemResponse) -> Result<TransactResponse, ItemError> {
    match response {
        ItemResponse::Transact(response) => Ok(response),
        other => Err(other.unexpected_response_error()),
    }
}

fn participant_for_key(node: &NodeContext, table: TableId, key: &[u8]) -> Option<Participant> {
    let partition = node.items.route(&node.catalog(), table, key)?.id;
    Some(Participant { table, partition })
}

/// Sends a step to a partition.
pub async fn transact_at(
    node: &NodeContext,
    participant: Participant,
    step: Transact,
) -> Result<TransactResponse, ItemError> {
    let request = ItemRequest::Transact(Box::new(step));
    step_response(
        node.items.send_to_partition(participant.table, participant.partition, &request).await?,
    )
}

/// Coordinates the transactions of one node.
pub struct Coordinator {
    pub node: Arc<NodeContext>,
}

impl Coordinator {
    /// Applies all writes atomically, or none of them.
    #[boxed]
    pub async fn coordinate(
        &self,
        writes: Vec<TransactWrite>,
        token: Option<TransactToken>,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<TransactWriteOutcome, BackendError> {
        let tables: Vec<_> = writes.iter().map(|one| Arc::clone(&one.table)).collect();
        let Some(token) = token else {
            return self.run_transaction(&tables, writes, None, fencing_tokens).await;
        };
        let token = Token { token: token.token, fingerprint: token.fingerprint };
        self.run_with_token(&tables, writes, token, fencing_tokens).await
    }

    /// Repeats an attempt for as long as it fails because of a split, or because one of its tables is being moved,
    /// converted or reverted.
    async fn retry_while_rerouted<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        tables: &[Arc<TableRecord>],
        fencing_tokens: Option<&Tokens>,
        attempt: impl Fn(Scope) -> F,
    ) -> Result<T, BackendError> {
        let mut rerouting = Rerouting::default();
        let arrived = rt::now();
        loop {
            let scope = Scope::of(&self.node, tables)?;
            let is_served = self.node.items.serves_all(tables, fencing_tokens)?;
            let result = match scope {
                _ if !is_served => Err(Failure::WriteRegion),
                Some(scope) => attempt(scope).await,
                None => Err(Failure::Moved),
            };
            let waited = match result {
                Ok(outcome) => return Ok(outcome),
                Err(Failure::Final(error)) => return Err(error),
                Err(Failure::Moved) => rerouting.wait().await,
                Err(Failure::WriteRegion) => {
                    self.node
                        .items
                        .await_route(tables, &mut rerouting, arrived, fencing_tokens)
                        .await
                }
            };
            waited.map_err(item_error)?;
        }
    }

    async fn run_transaction(
        &self,
        tables: &[Arc<TableRecord>],
        writes: Vec<TransactWrite>,
        claim: Option<&Claim>,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<TransactWriteOutcome, BackendError> {
        self.retry_while_rerouted(tables, fencing_tokens, |scope| {
            self.attempt_transaction(&writes, scope, claim, fencing_tokens)
        })
        .await
    }

    async fn attempt_transaction(
        &self,
        writes: &[TransactWrite],
        scope: Scope,
        claim: Option<&Claim>,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<TransactWriteOutcome, Failure> {
        let count = writes.len();
        let mut parts = Parts::new();
        let mut home = None;
        for (index, one) in writes.iter().enumerate() {
            let key = one.write.key.encode().into_bytes();
            let participant = participant_for_key(&self.node, one.table.id, &key)
                .ok_or(BackendError::ResourceNotFound)?;
            home.get_or_insert(participant);
            parts.entry(participant).or_default().push((index, one.write.clone()));
        }
        let home = home.ok_or(BackendError::Internal)?;
        if let Some(claim) = claim {
            let (recalled, is_reused) = join(
                self.find_earlier_attempt(&claim.token, &parts),
                claim.is_reused_across_split(&self.node),
            )
            .await;
            if let Some(outcome) = recalled? {
                return Ok(outcome);
            }
            if is_reused? {
                return Ok(TransactWriteOutcome::ParameterMismatch);
            }
        }
        let token = claim.map(|claim| claim.token.clone());
        // Participants and recovery measure their timeouts from this time, so it includes the allowance.
        let began_ms = self.node.options.clock.now_ms() + allowance_ms(count);
        let allowance = Duration::from_millis(allowance_ms(count));
        let head = TransactRef { id: random_id(), home, began_ms };
        let deadline = rt::now() + scope.timeouts.total() + allowance;
        let transaction = Transaction {
            node: &self.node,
            scope,
            fencing_tokens,
            claim,
            head,
            count,
            allowance,
            deadline,
        };
        if parts.len() == 1 {
            if let Some(outcome) = transaction.commit_in_one_command(parts, token.clone()).await? {
                return Ok(outcome);
            }
            let actions = writes.iter().map(|one| one.write.clone()).enumerate().collect();
            parts = Parts::from([(home, actions)]);
        }
        transaction.commit_in_two_phases(parts, token).await
    }
}

/// A transaction that this node coordinates.
struct Transaction<'n> {
    node: &'n Arc<NodeContext>,
    scope: Scope,
    fencing_tokens: Option<&'n Tokens>,
    claim: Option<&'n Claim>,
    /// The transaction's id, home partition and start time.
    head: TransactRef,
    /// The number of actions.
    count: usize,
    /// The additional time for preparing many actions.
    allowance: Duration,
    deadline: rt::Instant,
}

impl Transaction<'_> {
    /// Only the first step carries the fencing tokens, because the later steps must complete when traffic moves.
    async fn send_first_step(
        &self,
        participant: Participant,
        step: Transact,
    ) -> Result<TransactResponse, ItemError> {
        let request = ItemRequest::Transact(Box::new(step));
        let response = self.node.items.send_to_partition_with_tokens(
            participant.table,
            participant.partition,
            &request,
            self.fencing_tokens,
        );
        step_response(response.await?)
    }

    /// Stores the token's claim. This runs concurrently with the commit, so it adds no round trip.
    async fn store_claim(&self) {
        if let Some(claim) = self.claim {
            claim.store(self.node, self.head.home).await;
        }
    }

    /// Commits a transaction whose actions are all on one partition. Returns `None` if its items are too large for one
    /// command, in which case it has had no effect.
    async fn commit_in_one_command(
        &self,
        parts: Parts,
        token: Option<Token>,
    ) -> Result<Option<TransactWriteOutcome>, Failure> {
        let (participant, actions) = parts.into_iter().next().ok_or(BackendError::Internal)?;
        let writes = actions.into_iter().map(|(_, write)| write).collect();
        let step = match token {
            Some(token) => Transact::SingleRecorded(self.head, token, writes),
            None => Transact::Single(self.head, None, writes),
        };
        let (response, ()) =
            join(self.send_first_step(participant, step), self.store_claim()).await;
        let outcome = match response? {
            TransactResponse::Aborted => return Ok(None),
            TransactResponse::Done(done) => TransactWriteOutcome::Done(done),
            TransactResponse::Cancelled(causes) => {
                TransactWriteOutcome::Cancelled(causes.into_iter().map(reason).collect())
            }
            response => outcome_if_retried(&response).ok_or(BackendError::Internal)?,
        };
        Ok(Some(outcome))
    }

    async fn commit_in_two_phases(
        mut self,
        parts: Parts,
        token: Option<Token>,
    ) -> Result<TransactWriteOutcome, Failure> {
        let participants: Vec<Participant> = parts.keys().copied().collect();
        debug_assert!(
            participants.contains(&self.head.home),
            "the home partition is not a participant"
        );
        let (done, prepared_ms) = match self.prepare(parts, token.as_ref()).await {
            Ok(held) => held,
            Err(outcome) => {
                self.release(&participants).await;
                return outcome;
            }
        };
        self.deadline += resolution_time(&done);
        rt::intercept(rt::Point::Progress("transaction prepared")).await;
        join(self.commit(participants, token, done, prepared_ms), self.store_claim()).await.0
    }

    /// Decides and resolves a transaction that every partition has prepared.
    async fn commit(
        &self,
        participants: Vec<Participant>,
        token: Option<Token>,
        done: Vec<Done>,
        prepared_ms: u64,
    ) -> Result<TransactWriteOutcome, Failure> {
        let commit = Transact::Commit(self.head, token, participants.clone(), prepared_ms);
        let (decision, if_aborted) = match self.decide(commit).await {
            // An earlier copy of the commit request may still arrive, and only a recorded abort
            // prevents it from taking effect.
            Err(BackendError::RpoLimit) => {
                (self.decide(Transact::Abort(self.head)).await?, BackendError::RpoLimit)
            }
            decision => (decision?, unavailable_error()),
        };
        let committed_ms = match decision {
            TransactResponse::Committed(at_ms) => at_ms,
            TransactResponse::Aborted => {
                self.release(&participants).await;
                return Err(if_aborted.into());
            }
            response => {
                self.release(&participants).await;
                return outcome_if_retried(&response).ok_or(BackendError::Internal.into());
            }
        };
        rt::intercept(rt::Point::Progress("transaction committed")).await;
        let resolved = participants
            .iter()
            .map(|participant| self.resolve_with_retries(*participant, committed_ms));
        let resolved = join_all(resolved).await;
        if !resolved.into_iter().all(|done| done) {
            return Err(BackendError::Timeout.into());
        }
        rt::intercept(rt::Point::Progress("transaction resolved")).await;
        self.finish().await;
        Ok(TransactWriteOutcome::Done(done))
    }

    /// Tells the home partition that the transaction is resolved. If this step fails, recovery repeats it.
    async fn finish(&self) {
        let node = Arc::clone(self.node);
        let head = self.head;
        let timeout = self.scope.timeouts.release();
        let finish = async move {
            let step = Transact::Finish(head.id);
            let _ = rt::timeout(timeout, transact_at(&node, head.home, step)).await;
        };
        if self.scope.placements.is_empty() {
            finish.await;
        } else {
            // The client need not wait for another round trip between regions.
            rt::spawn(finish);
        }
    }

    /// Makes every partition store its intents. Returns the effect of each action, and the time of the last prepare in
    /// ms since the Unix epoch. The error is the result of a transaction that must not be committed.
    async fn prepare(
        &self,
        parts: Parts,
        recorded: Option<&Token>,
    ) -> Result<(Vec<Done>, u64), Result<TransactWriteOutcome, Failure>> {
        debug_assert_eq!(
            parts.values().map(Vec::len).sum::<usize>(),
            self.count,
            "an action belongs to no partition, or to several"
        );
        let requests = parts.into_iter().map(|(participant, actions)| async move {
            let (indexes, writes): (Vec<usize>, Vec<Write>) = actions.into_iter().unzip();
            let has_writes = writes.iter().any(|write| !matches!(write.action, Action::Check));
            let step = match (self.scope.placements.get(&participant.table), recorded.cloned()) {
                (Some(placement), token) => {
                    Transact::PrepareShared(self.head, *placement, token, writes)
                }
                (None, Some(token)) => Transact::PrepareRecorded(self.head, token, writes),
                (None, None) => Transact::Prepare(self.head, writes),
            };
            let sent = self.send_first_step(participant, step);
            let timeout = self.scope.timeouts.prepare() + self.allowance;
            let response = match rt::timeout(timeout, sent).await {
                Ok(Ok(TransactResponse::Aborted)) => Err(ItemError::Moved),
                Ok(response) => response,
                Err(_) => Err(ItemError::Unavailable),
            };
            (indexes, has_writes, response)
        });
        let responses = join_all(requests).await;
        let mut errors = responses.iter().filter_map(|(.., response)| response.as_ref().err());
        if let Some(error) =
            errors.find(|it| matches!(it, ItemError::Moved | ItemError::WriteRegion))
        {
            return Err(Err(error.clone().into()));
        }
        let summaries =
            responses.iter().map(|(_, writes, response)| (*writes, response.as_ref().ok()));
        if let Some(outcome) = outcome_of_retry(&summaries.collect::<Vec<_>>()) {
            return Err(Ok(outcome));
        }
        let mut done: Vec<Done> = vec![Done::default(); self.count];
        let mut reasons: Vec<Option<CancelReason>> = vec![None; self.count];
        let hold =
            responses.iter().rev().find_map(|(.., response)| response.as_ref().err()?.hold());
        let mut failed: Option<BackendError> = None;
        let lacks_quorum =
            responses.iter().any(|(.., response)| matches!(response, Err(ItemError::NoQuorum)));
        let mut last_ms = 0;
        for (indexes, _, response) in responses {
            match response {
                Ok(TransactResponse::Prepared(list, prepared_ms)) => {
                    last_ms = prepared_ms.max(last_ms);
                    for (index, one) in indexes.into_iter().zip(list) {
                        done[index] = one;
                    }
                }
                Ok(TransactResponse::Cancelled(causes)) => {
                    for (index, cause) in indexes.into_iter().zip(causes) {
                        reasons[index] = reason(cause);
                    }
                }
                Ok(_) => failed = Some(BackendError::Internal),
                // Nothing has been committed, so the coordinator or recovery releases the intents.
                Err(ItemError::NoTable) => failed = Some(BackendError::ResourceNotFound),
                Err(ItemError::ShortOfDisk) => failed = Some(BackendError::ShortOfDisk),
                Err(ItemError::Overloaded) => failed = Some(BackendError::Overloaded),
                // This error makes the client retry in another region, so any other failure takes
                // precedence.
                Err(ItemError::RpoLimit) => failed = failed.or(Some(BackendError::RpoLimit)),
                Err(_) => failed = Some(unavailable_error()),
            }
        }
        if lacks_quorum {
            // This error makes a router resend the request to another region.
            failed = Some(BackendError::NoQuorum);
        }
        // A partition that did not respond may know that an earlier attempt was committed.
        let may_be_retry = recorded.is_some() && failed.is_some();
        if reasons.iter().any(Option::is_some) && !may_be_retry {
            return Err(Ok(TransactWriteOutcome::Cancelled(reasons)));
        }
        failed.map_or(Ok((done, last_ms)), |error| Err(Err(error.or_hold(hold).into())))
    }

    /// Asks the home partition to commit or abort, until it reports its decision, its RPO limit refuses the commit, or
    /// this region is cut off from it.
    async fn decide(&self, step: Transact) -> Result<TransactResponse, BackendError> {
        let mut is_first_attempt = true;
        loop {
            match transact_at(self.node, self.head.home, step.clone()).await {
                Ok(response) => return Ok(response),
                Err(ItemError::RpoLimit) => return Err(BackendError::RpoLimit),
                Err(ItemError::NoQuorum) if is_first_attempt => return Err(BackendError::NoQuorum),
                Err(error) if self.may_retry(&error) => rt::sleep(RETRY_INTERVAL).await,
                Err(_) => return Err(BackendError::Timeout),
            }
            is_first_attempt = false;
        }
    }

    /// A region without a quorum leaves the transaction to the recovery in the others, where the client can continue.
    fn may_retry(&self, error: &ItemError) -> bool {
        *error != ItemError::NoQuorum && rt::now() < self.deadline
    }

    /// Makes a partition apply its intents. Returns false if it does not do so before the deadline.
    async fn resolve_with_retries(&self, participant: Participant, committed_ms: u64) -> bool {
        loop {
            let step = Transact::Resolve(self.head.id, Some(committed_ms));
            match transact_at(self.node, participant, step).await {
                // A deleted table has nothing to resolve. A parent partition is sealed, and a strong table leaves a
                // region, only without intents.
                Ok(_) | Err(ItemError::NoTable | ItemError::Moved) => return true,
                Err(error) if self.may_retry(&error) => rt::sleep(RETRY_INTERVAL).await,
                Err(_) => return false,
            }
        }
    }

    /// Releases the intents of a transaction that this coordinator will not commit.
    async fn release(&self, participants: &[Participant]) {
        let steps = participants.iter().map(|participant| {
            transact_at(self.node, *participant, Transact::Resolve(self.head.id, None))
        });
        let _ = rt::timeout(self.scope.timeouts.release(), join_all(steps)).await;
    }
}

fn reason(cause: Option<CancellationCause>) -> Option<CancelReason> {
    cause.map(|cause| match cause {
        CancellationCause::ConditionFailed(old) => CancelReason::ConditionFailed(old),
        CancellationCause::Refused(refusal) => CancelReason::Refused(refusal),
        CancellationCause::Conflict => CancelReason::Conflict,
    })
}

/// The outcome for the client if a partition reports that the token was already committed.
fn outcome_if_retried(response: &TransactResponse) -> Option<TransactWriteOutcome> {
    outcome_of_retry(&[(true, Some(response))])
}
