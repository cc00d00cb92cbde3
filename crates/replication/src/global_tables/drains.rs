//! Drains the transactions of a table whose placement changes: before other regions join a conversion, and before they
//! delete their copies in a reversal. The region's leader runs each drain in the background.
//!
//! # Invariants
//!
//! - When a table's partitions are published, they have no transaction with a table that is not strong, and they know
//!   every unexpired token of their ancestors, which the other regions cannot ask.
//! - When a reversal ends, the table has no transaction with a strong table, and accepts none.
//!
//! Tested by `cluster_tests/strong/transactions.rs` of `meridian-node`.

use futures_util::future::join_all;
use meridian_base::{PartitionId, TableId};
use meridian_control::global::GlobalState;
use meridian_control::region::{PartitionRecord, RegionState};
use meridian_control::strong::Phase;
use meridian_partition::transact::{Placement, Transact, TransactResponse};
use meridian_replica::context::NodeContext;
use meridian_replica::idempotency_tokens::recent_ancestors;
use meridian_replica::messages::items::{ItemRequest, ItemResponse};
use meridian_replica::partitions::strong::placement_of;
use meridian_replica::refused::ItemError;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

/// How long one attempt waits for the transactions of a partition.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How often a partition is asked whether it is drained.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The delay after a failed attempt.
const BACKOFF: Duration = Duration::from_millis(500);

/// The drains that this node has begun, by table.
#[derive(Default)]
pub(crate) struct Drains(Mutex<BTreeMap<TableId, Attempt>>);

struct Attempt {
    drain: Drain,
    /// Closed once the attempt has ended.
    succeeded: watch::Receiver<bool>,
}

/// A table's next placement, and the partitions that the catalog showed when the attempt began.
#[derive(Clone, PartialEq, Eq)]
struct Drain {
    table: TableId,
    placement: Placement,
    active: Vec<PartitionId>,
    retired: Vec<PartitionId>,
}

#[derive(Debug, thiserror::Error)]
enum DrainError {
    #[error("partition {0} has a transaction that waits for an unavailable partition")]
    Unresolved(PartitionId),
    #[error("partition {0} has split")]
    Split(PartitionId),
    #[error("partition {0} cannot be asked: {1}")]
    Failed(PartitionId, ItemError),
    #[error("partition {0} sent a response that does not match the request")]
    UnexpectedResponse(PartitionId),
}

impl Drains {
    /// Whether the home region may publish a table's partitions. If not, this begins or continues the drain.
    pub(super) fn allow_publishing(
        &self,
        node: &Arc<NodeContext>,
        global: &GlobalState,
        state: &RegionState,
        id: TableId,
    ) -> bool {
        // No region joins a conversion that was cancelled.
        let recorded = global.strong_table(id).and_then(|table| table.strong.as_ref());
        let is_cancelled = recorded.is_some_and(|strong| strong.phase != Phase::Shared);
        is_cancelled || self.is_drained(node, state, id, |shared| shared)
    }

    /// The tables whose reversal the keeper may end, among those whose groups have left the other regions. This begins
    /// or continues the drains of the rest. A drain stops a table's transactions with strong tables, so the tables that
    /// are reverted together wait for each other.
    pub(super) fn ready_to_end(
        &self,
        node: &Arc<NodeContext>,
        state: &RegionState,
        regional: &BTreeSet<TableId>,
    ) -> BTreeSet<TableId> {
        rt::planted!(ReversalWithoutDrain, return regional.clone());
        let strong_of = |id: TableId| state.table_by_id(id)?.strong();
        let is_returning = |id: &TableId| {
            let keeper = strong_of(*id).and_then(|strong| strong.phase.keeper());
            keeper == Some(state.name()) && !regional.contains(id)
        };
        let is_ready = |id: &TableId| {
            strong_of(*id).is_some_and(|strong| !strong.together.iter().any(is_returning))
                && self.is_drained(node, state, *id, Placement::to_regional)
        };
        regional.iter().copied().filter(is_ready).collect()
    }

    fn is_drained(
        &self,
        node: &Arc<NodeContext>,
        state: &RegionState,
        id: TableId,
        next_placement: fn(Placement) -> Placement,
    ) -> bool {
        let Some(table) = state.table_by_id(id) else { return false };
        let Some(strong) = table.strong().filter(|_| !table.has_split_in_progress()) else {
            return false;
        };
        let drain = Drain {
            table: id,
            placement: next_placement(placement_of(strong)),
            active: table.partitions.clone(),
            retired: table.retired_partitions().collect(),
        };
        let mut attempts = self.0.lock().expect("the lock is not poisoned");
        attempts.retain(|id, _| state.table_by_id(*id).is_some_and(|it| it.strong().is_some()));
        if let Some(attempt) = attempts.get(&id).filter(|attempt| attempt.drain == drain) {
            let is_running = attempt.succeeded.has_changed().is_ok();
            let has_succeeded = *attempt.succeeded.borrow();
            if is_running || has_succeeded {
                return has_succeeded;
            }
        }
        attempts.insert(id, drain.start(Arc::clone(node)));
        false
    }
}

impl Drain {
    fn start(self, node: Arc<NodeContext>) -> Attempt {
        let (success, succeeded) = watch::channel(false);
        let attempt = Attempt { drain: self.clone(), succeeded };
        rt::spawn(async move {
            match node.until_stopped(self.run(&node)).await {
                Some(Ok(())) => _ = success.send_replace(true),
                Some(Err(error)) => {
                    tracing::warn!(table = node.table_name(self.table), why = %error,
                        "a change of consistency waits for the table's transactions; retrying");
                    rt::sleep(BACKOFF).await;
                }
                None => {}
            }
        });
        attempt
    }

    async fn run(&self, node: &NodeContext) -> Result<(), DrainError> {
        let partitions = self.active.iter().chain(&self.retired);
        let placed = Vec::from_iter(partitions.map(|id| self.place(node, *id)));
        join_all(placed).await.into_iter().collect::<Result<(), _>>()?;
        if !self.placement.is_shared {
            return Ok(());
        }
        let catalog = node.catalog();
        let now_ms = node.options.clock.now_ms();
        let mut descendants: BTreeMap<PartitionId, Vec<&PartitionRecord>> = BTreeMap::new();
        for id in &self.active {
            let record = catalog.partition(*id).ok_or(DrainError::Split(*id))?;
            for ancestor in recent_ancestors(catalog.state(), record, now_ms) {
                descendants.entry(ancestor).or_default().push(record);
            }
        }
        for (ancestor, descendants) in &descendants {
            self.copy(node, *ancestor, descendants, Transact::ListDecisions(None)).await?;
            // A table has token records if it was replicated asynchronously until recently.
            self.copy(node, *ancestor, descendants, Transact::ListTokenRecords(None)).await?;
        }
        Ok(())
    }

    async fn place(&self, node: &NodeContext, id: PartitionId) -> Result<(), DrainError> {
        let deadline = rt::now() + TIMEOUT;
        loop {
            let response = self.send(node, id, Transact::Place(self.placement)).await?;
            let TransactResponse::Closed { is_finished, is_sealed } = response else {
                return Err(DrainError::UnexpectedResponse(id));
            };
            if is_sealed && self.active.contains(&id) {
                // Its children have inherited the earlier placement.
                return Err(DrainError::Split(id));
            }
            if is_finished {
                return Ok(());
            }
            if rt::now() >= deadline {
                return Err(DrainError::Unresolved(id));
            }
            rt::sleep(POLL_INTERVAL).await;
        }
    }

    /// Copies an ancestor's decisions or token records to its descendants. `list` requests the first page.
    async fn copy(
        &self,
        node: &NodeContext,
        ancestor: PartitionId,
        descendants: &[&PartitionRecord],
        mut list: Transact,
    ) -> Result<(), DrainError> {
        loop {
            let mut stores = Vec::new();
            list = match self.send(node, ancestor, list).await? {
                TransactResponse::Decisions(page) => {
                    let Some(last) = page.last() else { return Ok(()) };
                    // A decision names no key, so every descendant gets a copy.
                    stores.resize(descendants.len(), Transact::StoreDecisions(page.clone()));
                    Transact::ListDecisions(Some(last.id))
                }
                TransactResponse::Records(page) => {
                    let Some(last) = page.last() else { return Ok(()) };
                    for descendant in descendants {
                        let mut records = page.clone();
                        records.retain(|record| descendant.range.contains(&record.key));
                        stores.push(Transact::StoreTokenRecords(records));
                    }
                    Transact::ListTokenRecords(Some(last.clone()))
                }
                _ => return Err(DrainError::UnexpectedResponse(ancestor)),
            };
            for (descendant, store) in descendants.iter().zip(stores) {
                self.send(node, descendant.id, store).await?;
            }
        }
    }

    async fn send(
        &self,
        node: &NodeContext,
        id: PartitionId,
        step: Transact,
    ) -> Result<TransactResponse, DrainError> {
        let request = ItemRequest::Transact(Box::new(step));
        match node.items.send_to_partition(self.table, id, &request).await {
            Ok(ItemResponse::Transact(response)) => Ok(response),
            Ok(_) => Err(DrainError::UnexpectedResponse(id)),
            Err(error) => Err(DrainError::Failed(id, error)),
        }
    }
}
