//! Reads items from an open replica.
//!
//! # Invariants
//!
//! - A strong read begins under a read lease or after a ReadIndex round, and a lease is checked again afterwards.

use crate::partitions::hosting::HostedPartition;
use crate::partitions::range_reads::time_read;
use crate::partitions::vector_caches::Source;
use crate::refused::Refused;
use meridian_api::backend::Consistency;
use meridian_model::Key;
use meridian_partition::read::StampedItem;
use meridian_partition::transact::Token;
use meridian_partition::{Get, GetOutcome, Page, PageRequest, PartitionError, read};
use meridian_runtime as rt;
use std::sync::Arc;

/// What entitles a replica to serve a read.
#[derive(Clone, Copy)]
enum Confirmed {
    /// A quorum has confirmed the leader, or the read is eventually consistent.
    Unconditionally,
    /// The lease must still hold when the read has its view.
    ByLease,
}

fn broken_replica_error(error: &PartitionError) -> Refused {
    Refused::Broken(error.to_string())
}

impl HostedPartition {
    /// Waits until a read may use the engine.
    async fn confirm_read(&self, consistency: Consistency) -> Result<Confirmed, Refused> {
        if consistency == Consistency::Eventual {
            self.refresh_for_read().await?;
            return Ok(Confirmed::Unconditionally);
        }
        let confirmed = if self.group.read_lease_covers_read() {
            metrics::counter!("meridian_lease_reads_total").increment(1);
            Confirmed::ByLease
        } else {
            let began = rt::now();
            self.barrier.pass().await?;
            meridian_api::timing::add(|phases| phases.raft += began.elapsed());
            Confirmed::Unconditionally
        };
        let freeze = self.replica.marks().freeze;
        freeze.map_or(Ok(confirmed), |freeze| Err(Refused::Frozen(freeze)))
    }

    /// Checks that the replica was still entitled to serve a read. Call it after the read, or after opening its view.
    fn check_view(&self, confirmed: Confirmed) -> Result<(), Refused> {
        self.replica.check_access()?;
        match confirmed {
            Confirmed::ByLease if !self.group.holds_read_lease() => Err(Refused::Retry),
            Confirmed::ByLease | Confirmed::Unconditionally => Ok(()),
        }
    }

    /// Reads one item. A strong read requires the leader; any other returns what this replica has applied.
    pub async fn get(&self, get: &Get, consistency: Consistency) -> Result<GetOutcome, Refused> {
        let confirmed = self.confirm_read(consistency).await?;
        self.replica.check_access()?;
        let (found, _) = time_read(|| read::get(self.engine.as_ref(), &self.spec, get));
        self.check_view(confirmed)?;
        found.map_err(|e| broken_replica_error(&e))
    }

    pub async fn page(
        &self,
        request: &PageRequest,
        consistency: Consistency,
    ) -> Result<Page, Refused> {
        let confirmed = self.confirm_read(consistency).await?;
        let open = || {
            self.replica.check_access()?;
            let view = self.engine.view().map_err(|e| Refused::Broken(e.to_string()))?;
            self.check_view(confirmed).map(|()| view)
        };
        self.range_reads.page(&self.admission, open, &self.spec, request).await
    }

    /// Whether this leader has stored an idempotency token with different parameters. Only a new leader waits for a
    /// quorum, so a leader that has been deposed without knowing it misses the claims of its successor.
    pub(crate) async fn is_token_reused(
        &self,
        token: &Token,
        now_ms: u64,
    ) -> Result<bool, Refused> {
        if self.group.last_applied().map(|(term, _)| term) != self.group.leader_term() {
            self.barrier.pass().await?;
        }
        if self.replica.marks().seal.is_some() {
            return Err(Refused::WrongPartition);
        }
        self.replica.check_access()?;
        let is_reused = token.is_reused(self.engine.as_ref(), self.spec.partition, now_ms);
        is_reused.map_err(|e| broken_replica_error(&e))
    }

    pub(crate) fn vector_source(&self) -> Source {
        let spec = self.spec.clone();
        let engine = Arc::clone(&self.engine);
        Source { spec, engine, open: Some(self.replica.clone()), position: self.replica.end() }
    }

    /// Reads items for a transaction, if this replica leads, each with a stamp.
    pub async fn read_stamped(&self, keys: &[Key]) -> Result<Vec<StampedItem>, Refused> {
        let confirmed = self.confirm_read(Consistency::Strong).await?;
        let term = self.group.leader_term().unwrap_or(0);
        let engine = Arc::clone(&self.engine);
        let (last_delete, view) =
            self.replica.inspect(move |replica| (replica.last_delete(), engine.view())).await;
        let view = view.map_err(|e| Refused::Broken(e.to_string()))?;
        self.check_view(confirmed)?;
        keys.iter()
            .map(|key| {
                StampedItem::read(view.as_ref(), &self.spec, key, term, last_delete)
                    .map_err(|e| broken_replica_error(&e))
            })
            .collect()
    }
}
