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

use super::answer_to_step;
use super::token_expiry::{Remaining, TokenExpiry};
use async_trait::async_trait;
use futures_util::FutureExt;
use futures_util::future::join_all;
use meridian_partition::layout;
use meridian_partition::transact::{
    Decision, Place, Transact, TransactAnswer, TransactRef, Unfinished,
};
use meridian_replica::context::NodeContext;
use meridian_replica::messages::items::ItemRequest;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::refused::ItemError;
use meridian_replica::tasks::leader_tasks::{LeaderTask, Next};
use meridian_runtime as rt;
use meridian_storage::{Control, Range};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Polling interval.
const INTERVAL: Duration = Duration::from_millis(500);
/// How long a coordinator has before other nodes finish its work, in ms. This exceeds its timeout
/// for preparing the items.
const COORDINATOR_TIMEOUT_MS: u64 = 3_500;
/// The same of a transaction that is committed: nothing can go wrong with it any more.
const COMMITTED_TIMEOUT_MS: u64 = 1_500;
/// How long after a step the partition is scanned for work that the coordinator left unfinished.
/// This exceeds every coordinator timeout.
const BUSY: Duration = Duration::from_secs(6);
/// Interval between searches for decisions to forget.
const FORGET_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum decisions scanned in one search, and forgotten in one step.
const SEARCH_MAX: usize = 20_000;
const FORGET_MAX: usize = 1_000;

/// Finishes what coordinators left behind in a partition.
pub struct Recovery {
    node: Arc<NodeContext>,
    hosted: Arc<HostedPartition>,
    steps: watch::Receiver<u64>,
    term: Option<u64>,
    busy_until: rt::Instant,
    forget_at: rt::Instant,
    /// Where the search for decisions to forget goes on.
    after: Option<Vec<u8>>,
    /// Whether there may be decisions.
    has_decisions: bool,
    /// Whether a step arrived since the last search, which may therefore miss what the step stores.
    has_new_steps: bool,
    token_expiry: TokenExpiry,
    token_records: Remaining,
}

impl Recovery {
    /// Finishes what coordinators left behind in a partition.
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
        }
    }

    /// Does what is due; true when something is left.
    async fn finish_all(&mut self) -> Result<bool, String> {
        let now_ms = self.node.options.clock.now_ms();
        // Whatever is held keeps this awake, also what a wrong clock dated in the future.
        let left = self.hosted.abandoned(u64::MAX).await.map_err(|e| e.to_string())?;
        let is_left = !left.unfinished.is_empty() || !left.held.is_empty();
        // A deletion waits for these, including those that a wrong clock dated in the future.
        let is_closing =
            self.node.catalog().table_by_id(self.hosted.spec.table).is_some_and(|it| it.is_closing);
        let before =
            if is_closing { u64::MAX } else { now_ms.saturating_sub(COMMITTED_TIMEOUT_MS) };
        let mut attempts = Vec::new();
        for unfinished in left.unfinished.iter().filter(|one| one.at_ms < before) {
            attempts.push(self.finish(unfinished).boxed());
        }
        let before = now_ms.saturating_sub(COORDINATOR_TIMEOUT_MS);
        for head in left.held.iter().filter(|head| head.began_ms < before) {
            attempts.push(self.settle(*head).boxed());
        }
        // An intent holds back the closed timestamp, so an unreachable partition must not delay other transactions.
        join_all(attempts).await.into_iter().collect::<Result<(), String>>()?;
        if self.has_expiring() && rt::now() >= self.forget_at {
            self.forget_at = rt::now() + FORGET_INTERVAL;
            let has_backlog = self.forget(now_ms).await?;
            self.has_decisions |= std::mem::take(&mut self.has_new_steps);
            self.token_records = self.token_expiry.step(&self.hosted, now_ms).await?;
            // Removal has to keep up with any rate of transactions.
            if has_backlog || self.token_records == Remaining::Backlog {
                self.forget_at = rt::now();
            }
        }
        Ok(is_left)
    }

    /// Whether there may be decisions or token records.
    fn has_expiring(&self) -> bool {
        self.has_decisions || self.token_records != Remaining::Nothing
    }

    /// Sends a step to a partition that another node has named, and that this node's catalog may not show yet.
    async fn send(&self, to: Place, step: Transact) -> Result<TransactAnswer, ItemError> {
        let request = ItemRequest::Transact(Box::new(step));
        answer_to_step(
            self.node.items.at_partition_confirmed(to.table, to.partition, &request).await?,
        )
    }

    /// Resolves the intents of a transaction that was committed here.
    async fn finish(&self, committed: &Unfinished) -> Result<(), String> {
        let id = committed.id;
        for place in &committed.places {
            let step = Transact::Resolve(id, Some(committed.at_ms));
            match self.send(*place, step).await {
                Ok(_) | Err(ItemError::NoTable | ItemError::Moved) => {}
                Err(error) => return Err(error.to_string()),
            }
        }
        let finished = self.hosted.transact(Transact::Finish(id)).await;
        finished.map(|_| ()).map_err(|e| e.to_string())
    }

    /// Resolves this partition's intents as the home partition has decided. An undecided transaction is aborted.
    async fn settle(&self, head: TransactRef) -> Result<(), String> {
        let committed_ms = match self.send(head.home, Transact::Abort(head)).await {
            Ok(TransactAnswer::Committed(at_ms)) => Some(at_ms),
            Ok(TransactAnswer::Aborted) => None,
            Ok(other) => return Err(format!("no decision: {other:?}")),
            // Parents are removed only after their committed transactions are resolved everywhere. From feature
            // level 3 so are tables, unless an operator forces their deletion.
            Err(ItemError::NoTable | ItemError::Moved) => None,
            Err(error) => return Err(error.to_string()),
        };
        tracing::info!(partition = %self.hosted.spec.partition, committed_ms,
            event = "transaction_recovered", "resolving an abandoned transaction");
        let resolved = self.hosted.transact(Transact::Resolve(head.id, committed_ms)).await;
        resolved.map(|_| ()).map_err(|e| e.to_string())
    }

    /// Forgets some decisions that nobody can ask for any more; true when it reached the limit of one step.
    async fn forget(&mut self, now_ms: u64) -> Result<bool, String> {
        let (engine, partition) = (Arc::clone(&self.hosted.engine), self.hosted.spec.partition);
        let after = self.after.clone();
        let searched = rt::blocking(move || {
            let whole = layout::decisions(partition);
            let range = match after {
                None => whole,
                Some(after) => Range { start: Bound::Excluded(after), ..whole },
            };
            let (mut old, mut next, mut read) = (Vec::new(), None, 0usize);
            let scanned = engine.scan(range, &mut |key, value| {
                // What cannot be read stays; the evaluator tells of it.
                if let Ok(decision) = Decision::decode(value)
                    && decision.is_old(now_ms)
                {
                    old.extend(layout::decided_of(key));
                }
                read += 1;
                if read < SEARCH_MAX && old.len() < FORGET_MAX {
                    return Control::Continue(());
                }
                next = Some(key.to_vec());
                Control::Break(())
            });
            scanned.map(|()| (old, next, read)).map_err(|e| e.to_string())
        });
        let began_at_first = self.after.is_none();
        let (old, next, read) = searched.await?;
        // What is decided from now on wakes this.
        self.has_decisions = !began_at_first || next.is_some() || read > 0;
        self.after = next;
        let is_full = old.len() >= FORGET_MAX;
        if !old.is_empty() {
            let forgotten = self.hosted.transact(Transact::Forget(old)).await;
            forgotten.map_err(|e| e.to_string())?;
        }
        Ok(is_full)
    }
}

#[async_trait]
impl LeaderTask for Recovery {
    fn name(&self) -> &'static str {
        "transactions"
    }

    fn follows_state(&self) -> bool {
        false
    }

    async fn tick(&mut self, term: Option<u64>) -> Result<Next, String> {
        let has_stepped = self.steps.has_changed().unwrap_or(false);
        self.has_new_steps |= has_stepped;
        if has_stepped || term != self.term {
            self.steps.mark_unchanged();
            self.term = term;
            self.busy_until = rt::now() + BUSY;
            self.has_decisions = true;
        }
        if term.is_none() {
            return Ok(None);
        }
        let is_left = self.finish_all().await?;
        let is_busy = is_left || rt::now() < self.busy_until;
        Ok(if is_busy { Some(INTERVAL) } else { self.has_expiring().then_some(FORGET_INTERVAL) })
    }

    async fn woken(&mut self) {
        if self.steps.changed().await.is_err() {
            std::future::pending().await
        }
        // The next scan sees the change.
        self.steps.mark_changed();
    }
}
