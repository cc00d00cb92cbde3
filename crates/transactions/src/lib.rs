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
//! Tested by `cluster_tests/tables/transact.rs` and `cluster_tests/regions/idempotency_tokens.rs`.

mod claim;
mod idempotency;
mod read;
mod recall;
mod recovery;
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
use meridian_control::feature_level::Feature;
use meridian_control::region::TableRecord;
use meridian_partition::transact::{
    Blame, Place, Token, Transact, TransactAnswer, TransactId, TransactRef,
};
use meridian_partition::{Action, Done, Write};
use meridian_replica::context::NodeContext;
use meridian_replica::errors::item_error;
use meridian_replica::items::Rerouting;
use meridian_replica::messages::items::{ItemAnswer, ItemRequest};
use meridian_replica::refused::ItemError;
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

/// How long a transaction may take in all.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for locating and holding the items of a transaction, after which it is abandoned.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long letting items go may hold an answer back; recovery does what is left.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(500);
/// Before a step is sent again.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The actions of a transaction on one partition, with their numbers in the request.
type Parts = BTreeMap<Place, Vec<(usize, Write)>>;

/// Why an attempt has no outcome.
enum Failure {
    /// A partition was split. Nothing was applied, and the actions must be grouped again.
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

fn unavailable() -> BackendError {
    BackendError::Unavailable { maybe_applied: false }
}

fn answer_to_step(answer: ItemAnswer) -> Result<TransactAnswer, ItemError> {
    match answer {
        ItemAnswer::Transact(answer) => Ok(answer),
        other => Err(other.unexpected()),
    }
}

/// Sends a step to a partition.
pub async fn transact_at(
    node: &NodeContext,
    place: Place,
    step: Transact,
) -> Result<TransactAnswer, ItemError> {
    let request = ItemRequest::Transact(Box::new(step));
    answer_to_step(node.items.at_partition(place.table, place.partition, &request).await?)
}

/// Coordinates the transactions of one node.
pub struct Coordinator {
    pub node: Arc<NodeContext>,
}

impl Deref for Coordinator {
    type Target = NodeContext;

    fn deref(&self) -> &NodeContext {
        &self.node
    }
}

impl Coordinator {
    /// Does all of some writes, or none.
    #[boxed]
    pub async fn coordinate(
        &self,
        writes: Vec<TransactWrite>,
        token: Option<TransactToken>,
    ) -> Result<TransactWriteOutcome, BackendError> {
        let Some(token) = token else { return self.run_transaction(writes, None).await };
        let token = Token { token: token.token, fingerprint: token.fingerprint };
        self.run_with_token(writes, token).await
    }

    /// Repeats an attempt for as long as it meets a split, or a move of one of its tables.
    async fn across_moves<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        tables: &[Arc<TableRecord>],
        attempt: impl Fn() -> F,
    ) -> Result<T, BackendError> {
        let (mut rerouting, arrived) = (Rerouting::default(), rt::now());
        loop {
            let is_served = self.items.serves_all(tables)?;
            let waited = match if is_served { attempt().await } else { Err(Failure::WriteRegion) } {
                Ok(outcome) => return Ok(outcome),
                Err(Failure::Final(error)) => return Err(error),
                Err(Failure::Moved) => rerouting.wait().await,
                Err(Failure::WriteRegion) => {
                    self.items.await_route(tables, &mut rerouting, arrived).await
                }
            };
            waited.map_err(item_error)?;
        }
    }

    fn place_of(&self, table: TableId, key: &[u8]) -> Option<Place> {
        let partition = self.items.route(&self.catalog(), table, key)?.id;
        Some(Place { table, partition })
    }

    async fn run_transaction(
        &self,
        writes: Vec<TransactWrite>,
        claim: Option<&Claim>,
    ) -> Result<TransactWriteOutcome, BackendError> {
        let tables: Vec<_> = writes.iter().map(|one| Arc::clone(&one.table)).collect();
        self.across_moves(&tables, || self.attempt_transaction(&writes, claim)).await
    }

    async fn attempt_transaction(
        &self,
        writes: &[TransactWrite],
        claim: Option<&Claim>,
    ) -> Result<TransactWriteOutcome, Failure> {
        let count = writes.len();
        let (mut parts, mut home) = (Parts::new(), None);
        for (number, one) in writes.iter().enumerate() {
            let key = one.write.key.encode().into_bytes();
            let place = self.place_of(one.table.id, &key).ok_or(BackendError::ResourceNotFound)?;
            home.get_or_insert(place);
            parts.entry(place).or_default().push((number, one.write.clone()));
        }
        let home = home.ok_or(BackendError::Internal)?;
        if let Some(claim) = claim {
            let (recalled, is_reused) =
                join(self.recall(&claim.token, &parts), claim.is_reused_across_split(self)).await;
            if let Some(outcome) = recalled? {
                return Ok(outcome);
            }
            if is_reused? {
                return Ok(TransactWriteOutcome::OtherParameters);
            }
        }
        let token = claim.map(|claim| claim.token.clone());
        let began_ms = self.options.clock.now_ms();
        let head = TransactRef { id: random_id(), home, began_ms };
        let records_token = self.feature_level().allows(Feature::TokenRecords);
        let deadline = rt::now() + TIMEOUT;
        let transaction = Transaction { node: self, claim, head, count, records_token, deadline };
        if parts.len() == 1 {
            return transaction.single(parts, token).await;
        }
        transaction.in_two_phases(parts, token).await
    }
}

/// A transaction that this node coordinates.
struct Transaction<'n> {
    node: &'n Coordinator,
    claim: Option<&'n Claim>,
    head: TransactRef,
    /// How many actions it has.
    count: usize,
    /// Whether the feature level allows token records.
    records_token: bool,
    deadline: rt::Instant,
}

impl Transaction<'_> {
    /// Runs alongside the step that commits, so that it adds no round.
    async fn store_claim(&self) {
        if let Some(claim) = self.claim {
            claim.store(self.node, self.head.home).await;
        }
    }

    /// All actions are on one partition.
    async fn single(
        self,
        parts: Parts,
        token: Option<Token>,
    ) -> Result<TransactWriteOutcome, Failure> {
        let (place, actions) = parts.into_iter().next().ok_or(BackendError::Internal)?;
        let writes = actions.into_iter().map(|(_, write)| write).collect();
        let step = match token {
            Some(token) if self.records_token => Transact::SingleRecorded(self.head, token, writes),
            token => Transact::Single(self.head, token, writes),
        };
        let (answer, ()) = join(transact_at(self.node, place, step), self.store_claim()).await;
        match answer? {
            TransactAnswer::Done(done) => Ok(TransactWriteOutcome::Done(done)),
            TransactAnswer::Blamed(blames) => {
                Ok(TransactWriteOutcome::Cancelled(blames.into_iter().map(reason).collect()))
            }
            answer => done_before(&answer).ok_or(BackendError::Internal.into()),
        }
    }

    async fn in_two_phases(
        self,
        parts: Parts,
        token: Option<Token>,
    ) -> Result<TransactWriteOutcome, Failure> {
        let places: Vec<Place> = parts.keys().copied().collect();
        let recorded = token.as_ref().filter(|_| self.records_token);
        let (done, held_ms) = match self.prepare(parts, recorded).await {
            Ok(held) => held,
            Err(outcome) => {
                self.release(&places).await;
                return outcome;
            }
        };
        rt::intercept(rt::Point::Progress("transaction prepared")).await;
        join(self.commit(places, token, done, held_ms), self.store_claim()).await.0
    }

    /// Decides and resolves a transaction that every partition has prepared.
    async fn commit(
        &self,
        places: Vec<Place>,
        token: Option<Token>,
        done: Vec<Done>,
        held_ms: u64,
    ) -> Result<TransactWriteOutcome, Failure> {
        let commit = Transact::Commit(self.head, token, places.clone(), held_ms);
        let (decision, if_aborted) = match self.decide(commit).await {
            // An earlier copy of the commit may still arrive, so only a recorded abort rules it out.
            Err(BackendError::RpoLimit) => {
                (self.decide(Transact::Abort(self.head)).await?, BackendError::RpoLimit)
            }
            decision => (decision?, unavailable()),
        };
        let committed_ms = match decision {
            TransactAnswer::Committed(at_ms) => at_ms,
            TransactAnswer::Aborted => {
                self.release(&places).await;
                return Err(if_aborted.into());
            }
            answer => {
                self.release(&places).await;
                return done_before(&answer).ok_or(BackendError::Internal.into());
            }
        };
        rt::intercept(rt::Point::Progress("transaction committed")).await;
        let resolved = places.iter().map(|place| self.resolve_with_retries(*place, committed_ms));
        let resolved = join_all(resolved).await;
        if !resolved.into_iter().all(|done| done) {
            return Err(BackendError::Timeout.into());
        }
        rt::intercept(rt::Point::Progress("transaction resolved")).await;
        let finish = Transact::Finish(self.head.id);
        // Recovery does it otherwise.
        let _ = rt::timeout(RELEASE_TIMEOUT, transact_at(self.node, self.head.home, finish)).await;
        Ok(TransactWriteOutcome::Done(done))
    }

    /// Has every partition hold its items: what each action does, and since when the last one holds
    /// them, ms since the epoch. Or tells why not.
    async fn prepare(
        &self,
        parts: Parts,
        recorded: Option<&Token>,
    ) -> Result<(Vec<Done>, u64), Result<TransactWriteOutcome, Failure>> {
        let asked = parts.into_iter().map(|(place, actions)| async move {
            let (numbers, writes): (Vec<usize>, Vec<Write>) = actions.into_iter().unzip();
            let has_writes = writes.iter().any(|write| !matches!(write.action, Action::Check));
            let step = match recorded {
                Some(token) => Transact::PrepareRecorded(self.head, token.clone(), writes),
                None => Transact::Prepare(self.head, writes),
            };
            let answer = rt::timeout(PREPARE_TIMEOUT, transact_at(self.node, place, step)).await;
            (numbers, has_writes, answer.unwrap_or(Err(ItemError::Unavailable)))
        });
        let answers = join_all(asked).await;
        let mut errors = answers.iter().filter_map(|(.., answer)| answer.as_ref().err());
        if let Some(error) =
            errors.find(|it| matches!(it, ItemError::Moved | ItemError::WriteRegion))
        {
            return Err(Err(error.clone().into()));
        }
        let responses = answers.iter().map(|(_, writes, answer)| (*writes, answer.as_ref().ok()));
        if let Some(outcome) = outcome_of_retry(&responses.collect::<Vec<_>>()) {
            return Err(Ok(outcome));
        }
        let mut done: Vec<Done> = vec![Done::default(); self.count];
        let mut reasons: Vec<Option<CancelReason>> = vec![None; self.count];
        let (mut failed, mut last_ms) = (None, 0);
        for (numbers, _, answer) in answers {
            match answer {
                Ok(TransactAnswer::Held(list, held_ms)) => {
                    last_ms = held_ms.max(last_ms);
                    for (number, one) in numbers.into_iter().zip(list) {
                        done[number] = one;
                    }
                }
                Ok(TransactAnswer::Blamed(blames)) => {
                    for (number, blame) in numbers.into_iter().zip(blames) {
                        reasons[number] = reason(blame);
                    }
                }
                Ok(_) => failed = Some(BackendError::Internal),
                // Nothing is committed: whatever is held is let go, here or by recovery.
                Err(ItemError::NoTable) => failed = Some(BackendError::ResourceNotFound),
                Err(ItemError::ShortOfDisk) => failed = Some(BackendError::ShortOfDisk),
                Err(ItemError::Overloaded) => failed = Some(BackendError::Overloaded),
                // It invites a retry in another region, so any other failure takes precedence.
                Err(ItemError::RpoLimit) => failed = failed.or(Some(BackendError::RpoLimit)),
                Err(_) => failed = Some(unavailable()),
            }
        }
        // A partition that did not respond may know that an earlier attempt was committed.
        let may_be_retry = recorded.is_some() && failed.is_some();
        if reasons.iter().any(Option::is_some) && !may_be_retry {
            return Err(Ok(TransactWriteOutcome::Cancelled(reasons)));
        }
        failed.map_or(Ok((done, last_ms)), |error| Err(Err(error.into())))
    }

    /// Asks the home to commit or abort, until it reports its decision or its RPO limit refuses the commit.
    async fn decide(&self, step: Transact) -> Result<TransactAnswer, BackendError> {
        loop {
            match transact_at(self.node, self.head.home, step.clone()).await {
                Ok(answer) => return Ok(answer),
                Err(ItemError::RpoLimit) => return Err(BackendError::RpoLimit),
                Err(_) if rt::now() < self.deadline => rt::sleep(RETRY_INTERVAL).await,
                Err(_) => return Err(BackendError::Timeout),
            }
        }
    }

    /// Has a partition do what it holds; false when it does not in time.
    async fn resolve_with_retries(&self, place: Place, committed_ms: u64) -> bool {
        loop {
            let step = Transact::Resolve(self.head.id, Some(committed_ms));
            match transact_at(self.node, place, step).await {
                // A table that is gone needs nothing, and a parent was sealed only without intents.
                Ok(_) | Err(ItemError::NoTable | ItemError::Moved) => return true,
                Err(_) if rt::now() < self.deadline => rt::sleep(RETRY_INTERVAL).await,
                Err(_) => return false,
            }
        }
    }

    /// Lets go of what is held: this coordinator will not commit.
    async fn release(&self, places: &[Place]) {
        let steps = places
            .iter()
            .map(|place| transact_at(self.node, *place, Transact::Resolve(self.head.id, None)));
        let _ = rt::timeout(RELEASE_TIMEOUT, join_all(steps)).await;
    }
}

fn reason(blame: Option<Blame>) -> Option<CancelReason> {
    blame.map(|blame| match blame {
        Blame::ConditionFailed(old) => CancelReason::ConditionFailed(old),
        Blame::Refused(refusal) => CancelReason::Refused(refusal),
        Blame::Conflict => CancelReason::Conflict,
    })
}

/// What a token that was committed before means for its client.
fn done_before(answer: &TransactAnswer) -> Option<TransactWriteOutcome> {
    outcome_of_retry(&[(true, Some(answer))])
}
