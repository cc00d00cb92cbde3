//! Enforces the handover fences and write regions of the catalog on a partition's leader.
//!
//! # Invariants
//!
//! - A leader serves a request with fencing tokens only after it has confirmed its catalog in its term. Its
//!   predecessor may have reported a position under a fence that this node has not applied yet.
//! - A write is checked when it is evaluated, and a strong read after it has read, because a fence can arrive while
//!   either waits.
//!
//! Tested by `cluster_tests/regions/handover.rs` of `meridian-node`, and by the simulation's counters.

use crate::control::control_client::ControlClient;
use crate::currency::CurrencyGate;
use crate::messages::items::ItemRequest;
use crate::partitions::guard::{FenceGuard, Guard, HOLD_MAX, RouteGuard, is_incomplete};
use crate::partitions::hosting::HostedPartition;
use crate::partitions::parked_hold::Keys;
use crate::partitions::pipeline::{InternalRequest, UnfinishedWork, Work};
use crate::refused::Refused;
use meridian_base::Position;
use meridian_control::table::ReplicaStatus;
use meridian_partition::ExpiryEntry;
use meridian_routing::fencing::{Hold, Tokens};
use meridian_runtime as rt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long one request waits for the confirmation before it is retried.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Counts the times that a node served traffic without the protection of a handover.
pub fn override_counter() -> metrics::Counter {
    metrics::counter!("meridian_handover_overrides_total")
}

impl HostedPartition {
    /// The condition for serving a request with these fencing tokens. Fails unless this replica leads.
    pub async fn guard(
        &self,
        control: &ControlClient,
        tokens: Tokens,
    ) -> Result<FenceGuard, Refused> {
        let not_leader = || Refused::NotLeader { hint: self.group.leader() };
        let term = self.group.leader_term().ok_or_else(not_leader)?;
        if !self.catalog_confirmation.is_confirmed_in(term) {
            Box::pin(rt::timeout(CONFIRM_TIMEOUT, self.confirm_catalog(control, term)))
                .await
                .map_err(|_| Refused::Retry)??;
        }
        Ok(FenceGuard { term, tokens, catalog: control.watch_catalog() })
    }

    /// The condition for serving a write or strong read of a global table. Fails if this region does not serve the
    /// request.
    pub fn route_guard(
        &self,
        control: &ControlClient,
        tokens: Option<&Tokens>,
    ) -> Result<Option<RouteGuard>, Refused> {
        let catalog = control.watch_catalog();
        let id = self.spec.table;
        let known = Arc::clone(&catalog.borrow());
        let epoch = match known.table_by_id(id).and_then(|it| Some((it, it.write_region()?))) {
            Some((table, writer)) => {
                let token = tokens.and_then(|it| it.table_token(&table.name));
                if !writer.admits(known.region_name(), token) || is_incomplete(&known, table) {
                    return Err(Refused::Moving(Hold::Table));
                }
                // A replica that is being removed only forwards, because it may never have been complete.
                if table.replica_status(known.region_name()) == Some(ReplicaStatus::Deleting)
                    && self.replica.marks().freeze.is_none()
                {
                    return Err(Refused::Retry);
                }
                writer.epoch
            }
            None if self.replica.marks().is_global() => 0,
            None => return Ok(None),
        };
        Ok(Some(RouteGuard { table: id, epoch, catalog }))
    }

    /// Deletes expired items, unless the table's writes belong to another region, or this region is not current.
    pub async fn expire(
        &self,
        control: &ControlClient,
        currency: &Arc<CurrencyGate>,
        due: Vec<ExpiryEntry>,
    ) -> Result<bool, Refused> {
        let guard = Guard {
            route: self.route_guard(control, None)?,
            background: Some((Arc::clone(currency), self.spec.table)),
            ..Guard::default()
        };
        self.ask(|reply| Work::Internal(InternalRequest::Expire(due), reply).guarded(Some(guard)))
            .await
    }

    async fn confirm_catalog(&self, control: &ControlClient, term: u64) -> Result<(), Refused> {
        let mut pending = self.catalog_confirmation.pending.lock().await;
        if self.catalog_confirmation.is_confirmed_in(term) {
            return Ok(());
        }
        // This wakes a majority, so no later liveness round finds the partition asleep.
        self.barrier.pass().await?;
        let since = pending.filter(|(of, _)| *of == term).map_or_else(rt::now, |(_, since)| since);
        *pending = Some((term, since));
        if since.elapsed() >= HOLD_MAX {
            override_counter().increment(1);
            tracing::warn!(event = "handover_overridden", partition = %self.spec.partition,
                "the region group does not respond; the partition serves requests without checking for a handover");
        } else if !control.confirm_catalog().await {
            return Err(Refused::Retry);
        }
        self.catalog_confirmation.confirmed.store(term + 1, Ordering::Release);
        Ok(())
    }

    /// Makes the sender retry a request for an item that has a parked change.
    pub(crate) async fn check_parked(&self, request: &ItemRequest) -> Result<(), Refused> {
        let Some(keys) = Keys::of(request) else { return Ok(()) };
        if !self.ask(|reply| Work::IsParked(Box::new(keys), reply)).await? {
            return Ok(());
        }
        if self.parked_hold.record_refusal() {
            override_counter().increment(1);
            tracing::warn!(event = "handover_overridden", partition = %self.spec.partition,
                "another region's clock is ahead; its latest writes are invisible here, and will overwrite newer ones");
        }
        Err(Refused::Retry)
    }

    /// Returns once everything that was evaluated before the call is applied, if this replica still leads.
    pub async fn flush(&self) -> Result<UnfinishedWork, Refused> {
        self.ask(Work::Flush).await
    }

    /// A position after which the change log has no write that a fence in this node's catalog refuses. A handover
    /// waits for the changes up to there, so they wait for no tick.
    pub async fn fenced_position(&self) -> Result<Position, Refused> {
        let mut earlier = self.flush().await?.transactions;
        while !earlier.is_empty() {
            rt::sleep(POLL_INTERVAL).await;
            let held = self.flush().await?.transactions;
            earlier.retain(|id| held.contains(id));
        }
        let position = self.replica.state().0.position;
        self.pacing.replicators.hurry(position);
        Ok(position)
    }
}
