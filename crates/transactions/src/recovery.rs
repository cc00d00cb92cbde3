//! Completes transactions that their coordinators left unfinished. It runs on the leaders of the
//! affected partitions.
//!
//! # Invariants
//!
//! - An intent is resolved only after the transaction's home partition has decided, and according
//!   to that decision.
//! - A decision is forgotten only when it is old and resolved everywhere.
//! - A partition without transactions is not scanned.
//!
//! Tested by `cluster_tests/tables/transact.rs` of `meridian-node`.

use super::recovery_error::RecoveryError;
use super::step_response;
use super::token_expiry::{Remaining, TokenExpiry};
use async_trait::async_trait;
use futures_util::FutureExt;
use futures_util::future::join_all;
use meridian_partition::layout;
use meridian_partition::transact::{
    Abandoned, Decision, Participant, Transact, TransactId, TransactRef, TransactResponse,
    Unfinished,
};
use meridian_replica::context::NodeContext;
use meridian_replica::items::allowance::ALLOWANCE_MAX;
use meridian_replica::messages::items::ItemRequest;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::refused::ItemError;
use meridian_replica::tasks::leader_tasks::{LeaderTask, NextTick};
use meridian_runtime as rt;
use meridian_storage::{Control, Range};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Polling interval.
const INTERVAL: Duration = Duration::from_millis(500);
/// Polling interval while a strong partition has an unfinished transaction. It adds to the RTO after a region's loss.
const STRONG_INTERVAL: Duration = Duration::from_millis(100);
/// How long a coordinator has before other nodes finish its work, in ms. This exceeds its timeout
/// for preparing the items. Strong tables use `StrongReplica::abandoned_after`.
const COORDINATOR_TIMEOUT_MS: u64 = 3_500;
/// How long a coordinator has to resolve a committed transaction, in ms. This is shorter than
/// `COORDINATOR_TIMEOUT_MS`, because recovery can no longer change the outcome.
const COMMITTED_TIMEOUT_MS: u64 = 1_500;
/// How long after a step the partition is scanned for work that the coordinator left unfinished.
/// The scans continue for as long as a transaction is unfinished.
const SCAN_PERIOD: Duration = Duration::from_secs(6);
/// Interval between searches for decisions to forget.
const FORGET_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum decisions scanned in one search, and forgotten in one step.
const SEARCH_MAX: usize = 20_000;
const FORGET_MAX: usize = 1_000;

/// Completes the transactions that coordinators have abandoned in a partition.
pub struct Recovery {
    node: Arc<NodeContext>,
    hosted: Arc<HostedPartition>,
    steps: watch::Receiver<u64>,
    term: Option<u64>,
    busy_until: rt::Instant,
    forget_at: rt::Instant,
    /// The key after which the search for expired decisions continues.
    after: Option<Vec<u8>>,
    /// Whether the partition may still store decisions, which must be removed when they expire.
    has_decisions: bool,
    /// Whether a transaction step arrived since the last search for expired decisions. That search
    /// may have missed the step's decision.
    has_new_steps: bool,
    token_expiry: TokenExpiry,
    token_records: Remaining,
    /// When this task first saw each transaction that has intents here.
    held_since: BTreeMap<TransactId, rt::Instant>,
}

impl Recovery {
    pub fn new(node: &Arc<NodeContext>, hosted: &Arc<HostedPartition>) -> Self {
        Recovery {
            node: Arc::clone(node),
            hosted: Arc::clone(hosted),
            steps: hosted.transactions.subscribe(),
            term: None,
            busy_until: rt::now(),
            forget_at: rt::now(),
            after: None,
            has_decisions: true,
            has_new_steps: false,
            token_expiry: TokenExpiry::default(),
            token_records: Remaining::Unexpired,
            held_since: BTreeMap::new(),
        }
    }

    fn coordinator_timeout_ms(&self) -> u64 {
        let Some(strong) = &self.hosted.strong else { return COORDINATOR_TIMEOUT_MS };
        let timeout = strong.abandoned_after(&self.node.control.global_state());
        u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX)
    }

    /// Whether a node that may have coordinated a transaction here has recently been silent for `timeout`.
    fn has_lost_node(&self, timeout: Duration) -> bool {
        let global = self.node.control.global_state();
        let catalog = self.node.catalog();
        let recently = timeout..timeout.saturating_add(ALLOWANCE_MAX);
        global.nodes().keys().any(|id| {
            let may_coordinate = self.hosted.strong.is_some() || catalog.node(*id).is_some();
            may_coordinate
                && *id != self.node.id()
                && self.node.peers.link(*id).silent.is_some_and(|it| recently.contains(&it))
        })
    }

    /// Selects the transactions whose coordinators have run out of time. Only one with large items gets the allowance that
    /// its start time includes. An intent does not name its coordinator, so the loss of any node ends the allowance.
    fn overdue(&mut self, abandoned: &Abandoned, now_ms: u64, timeout_ms: u64) -> Vec<TransactRef> {
        let timeout = Duration::from_millis(timeout_ms);
        let before_ms = now_ms.saturating_sub(timeout_ms);
        let known = std::mem::take(&mut self.held_since);
        let mut overdue = Vec::new();
        for transaction in &abandoned.held {
            let since = known.get(&transaction.id).copied().unwrap_or_else(rt::now);
            self.held_since.insert(transaction.id, since);
            let has_allowance =
                || abandoned.large.contains(&transaction.id) && !self.has_lost_node(timeout);
            let mut began_ms = transaction.began_ms;
            if since.elapsed() > timeout && !has_allowance() {
                began_ms = began_ms.saturating_sub(ALLOWANCE_MAX.as_millis() as u64);
            }
            if began_ms < before_ms {
                overdue.push(*transaction);
            }
        }
        overdue
    }

    /// Completes overdue transactions and removes expired records. Returns whether any transaction was unfinished.
    async fn finish_all(&mut self) -> Result<bool, RecoveryError> {
        let now_ms = self.node.options.clock.now_ms();
        // Any intent keeps this task polling, including one that a wrong clock has dated in the future.
        let abandoned = self.hosted.abandoned_transactions(u64::MAX).await?;
        let has_unfinished = !abandoned.unfinished.is_empty() || !abandoned.held.is_empty();
        // The deletion of a table waits for its committed transactions, including those dated in the future.
        let table = self.hosted.spec.table;
        let is_closing = self.node.catalog().table_by_id(table).is_some_and(|it| it.is_closing);
        let timeout_ms = self.coordinator_timeout_ms();
        let committed_timeout_ms = COMMITTED_TIMEOUT_MS.min(timeout_ms);
        let before =
            if is_closing { u64::MAX } else { now_ms.saturating_sub(committed_timeout_ms) };
        let overdue = self.overdue(&abandoned, now_ms, timeout_ms);
        let mut attempts = Vec::new();
        for unfinished in abandoned.unfinished.iter().filter(|one| one.at_ms < before) {
            attempts.push(self.finish(unfinished).boxed());
        }
        for transaction in overdue {
            attempts.push(self.resolve_intents(transaction).boxed());
        }
        // An intent holds back the closed timestamp, so an unreachable partition must not delay other transactions.
        join_all(attempts).await.into_iter().collect::<Result<(), RecoveryError>>()?;
        // The step wakes this task, and cannot succeed before the partition is drained.
        if !has_unfinished {
            self.end_obsolete_placement().await?;
        }
        if self.has_expiring_records() && rt::now() >= self.forget_at {
            self.forget_at = rt::now() + FORGET_INTERVAL;
            let has_backlog = self.forget(now_ms).await?;
            self.has_decisions |= std::mem::take(&mut self.has_new_steps);
            self.token_records = self.token_expiry.step(&self.hosted, now_ms).await?;
            // Removal has to keep up with any rate of transactions.
            if has_backlog || self.token_records == Remaining::Backlog {
                self.forget_at = rt::now();
            }
        }
        Ok(has_unfinished)
    }

    /// Returns a partition to its region's transactions if its table's reversal has not done so, which stored marks
    /// from the time of an upgrade can show.
    async fn end_obsolete_placement(&self) -> Result<(), RecoveryError> {
        let placement = self.hosted.replica.marks().placement;
        let is_regional = || {
            let catalog = self.node.catalog();
            catalog.table_by_id(self.hosted.spec.table).is_some_and(|it| it.strong().is_none())
        };
        if placement.is_shared
            && is_regional()
            && self.node.control.confirm_catalog().await
            && is_regional()
        {
            self.hosted.transact(Transact::Place(placement.to_regional())).await?;
        }
        Ok(())
    }

    /// Whether there may be decisions or token records.
    fn has_expiring_records(&self) -> bool {
        self.has_decisions || self.token_records != Remaining::Nothing
    }

    /// Sends a step to a partition that another node has named, and that this node's catalog may not show yet.
    async fn send(&self, to: Participant, step: Transact) -> Result<TransactResponse, ItemError> {
        let request = ItemRequest::Transact(Box::new(step));
        let table = self.node.catalog().table_by_id(self.hosted.spec.table).cloned();
        let shared = table.as_ref().and_then(|table| table.strong().and(table.global.as_ref()));
        let items = &self.node.items;
        let response = match shared {
            Some(shared) => items.send_through_any_region(shared, to, &request).await,
            None => items.send_to_partition_confirmed(to.table, to.partition, &request).await,
        };
        step_response(response?)
    }

    /// Resolves the intents of a transaction that was committed here.
    async fn finish(&self, committed: &Unfinished) -> Result<(), RecoveryError> {
        let id = committed.id;
        let resolve =
            |to: &Participant| self.send(*to, Transact::Resolve(id, Some(committed.at_ms)));
        let steps = Vec::from_iter(committed.participants.iter().map(resolve));
        for response in join_all(steps).await {
            match response {
                Ok(_) | Err(ItemError::NoTable | ItemError::Moved) => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.hosted.transact(Transact::Finish(id)).await?;
        Ok(())
    }

    /// Resolves this partition's intents as the home partition has decided. An undecided transaction is aborted.
    async fn resolve_intents(&self, transaction: TransactRef) -> Result<(), RecoveryError> {
        let committed_ms = match self.send(transaction.home, Transact::Abort(transaction)).await {
            Ok(TransactResponse::Committed(at_ms)) => Some(at_ms),
            Ok(TransactResponse::Aborted) => None,
            Ok(other) => return Err(RecoveryError::NoDecision(Box::new(other))),
            // The home partition no longer exists, so the transaction counts as aborted. A parent
            // partition is removed only after its committed transactions are resolved everywhere.
            // The same holds for a table, unless an operator forces its deletion, and for a
            // strong table that leaves its regions.
            Err(ItemError::NoTable | ItemError::Moved) => None,
            Err(error) => return Err(error.into()),
        };
        tracing::info!(partition = %self.hosted.spec.partition, committed_ms,
            event = "transaction_recovered", "resolving an abandoned transaction");
        self.hosted.transact(Transact::Resolve(transaction.id, committed_ms)).await?;
        Ok(())
    }

    /// Removes some of the decisions that have expired. Returns true if it reached the limit of one step.
    async fn forget(&mut self, now_ms: u64) -> Result<bool, RecoveryError> {
        let engine = Arc::clone(&self.hosted.engine);
        let partition = self.hosted.spec.partition;
        let after = self.after.clone();
        let searched = rt::blocking(move || {
            let whole = layout::decisions(partition);
            let range = match after {
                None => whole,
                Some(after) => Range { start: Bound::Excluded(after), ..whole },
            };
            let mut old = Vec::new();
            let mut next = None;
            let mut read = 0usize;
            let scanned = engine.scan(range, &mut |key, value| {
                // A decision that cannot be decoded is kept; the evaluator reports it.
                if let Ok(decision) = Decision::decode(value)
                    && decision.is_removable(now_ms)
                {
                    old.extend(layout::transaction_id_of(key));
                }
                read += 1;
                if read < SEARCH_MAX && old.len() < FORGET_MAX {
                    return Control::Continue(());
                }
                next = Some(key.to_vec());
                Control::Break(())
            });
            scanned.map(|()| (old, next, read))
        });
        let began_at_first = self.after.is_none();
        let (old, next, read) = searched.await?;
        // If a decision is stored later, its step wakes this task.
        self.has_decisions = !began_at_first || next.is_some() || read > 0;
        self.after = next;
        let is_full = old.len() >= FORGET_MAX;
        if !old.is_empty() {
            self.hosted.transact(Transact::Forget(old)).await?;
        }
        Ok(is_full)
    }
}

#[async_trait]
impl LeaderTask for Recovery {
    /// An unresolved transaction blocks its items, and its outcome does not depend on the global state.
    fn needs_global_state(&self) -> bool {
        false
    }

    fn name(&self) -> &'static str {
        "transactions"
    }

    fn follows_state(&self) -> bool {
        false
    }

    async fn tick(&mut self, term: Option<u64>) -> Result<NextTick, String> {
        let has_stepped = self.steps.has_changed().unwrap_or(false);
        self.has_new_steps |= has_stepped;
        if has_stepped || term != self.term {
            self.steps.mark_unchanged();
            self.term = term;
            self.busy_until = rt::now() + SCAN_PERIOD;
            self.has_decisions = true;
        }
        if term.is_none() {
            return Ok(None);
        }
        let has_unfinished = self.finish_all().await.map_err(|error| error.to_string())?;
        if has_unfinished && self.hosted.strong.is_some() {
            return Ok(Some(STRONG_INTERVAL));
        }
        let is_busy = has_unfinished || rt::now() < self.busy_until;
        Ok(if is_busy {
            Some(INTERVAL)
        } else {
            self.has_expiring_records().then_some(FORGET_INTERVAL)
        })
    }

    async fn woken(&mut self) {
        if self.steps.changed().await.is_err() {
            std::future::pending().await
        }
        // `changed` consumed the notification, so restore it for the next `tick`.
        self.steps.mark_changed();
    }
}
