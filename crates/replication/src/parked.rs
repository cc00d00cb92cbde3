//! Parked changes, whose versions are ahead of the receiver's clock, and the planned moves that depend on them.
//!
//! # Invariants
//!
//! - A batch is acknowledged only when all its changes are merged. Every proof that is based on acknowledged positions
//!   therefore waits for parked changes. The checks here only explain that wait, and prevent a timeout from overriding
//!   it.
//!
//! Tested by `cluster_tests/faults/clock_steps.rs` of `meridian-node`, and by the simulation's `clock-steps`.

use crate::context::Replication;
use crate::errors::ReceiveError;
use futures_util::future::join_all;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{Dropped, TableState};
use meridian_base::limits::CLOCK_AHEAD_MS_MAX;
use meridian_base::{TableId, boxed};
use meridian_control::global::{Command, RegionStatus};
use meridian_control::table::ReplicaStatus;
use meridian_control::time::iso_label;
use meridian_geo::ReplicationBatch;
use meridian_partition::first_parked;
use meridian_replica::errors::admin_result;
use meridian_replica::messages::regions::ParkedStatus;
use meridian_runtime as rt;
use std::fmt;
use std::time::Duration;

/// How long the receiver holds a batch before it rejects it. A longer silence would make the origin's changes late.
const HOLD_MAX: Duration = Duration::from_secs(1);
/// A planned move waits for changes that are due within this time, and is otherwise refused.
const MOVE_WAIT_MS_MAX: u64 = 5_000;

/// The changes of a table that one region cannot deliver to another yet.
#[derive(Debug, Clone)]
pub struct ParkedChanges {
    pub table: TableId,
    table_name: String,
    pub origin: String,
    pub target: String,
    /// Whether one of the two regions is Lost, so that no proof waits for it.
    pub involves_lost_region: bool,
    remaining_ms: u64,
    due_ms: u64,
}

impl ParkedChanges {
    pub fn involves(&self, region: &str) -> bool {
        self.origin == region || self.target == region
    }

    pub fn is_due_soon(&self) -> bool {
        self.remaining_ms <= MOVE_WAIT_MS_MAX
    }
}

/// Explains why a move is refused.
impl fmt::Display for ParkedChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ParkedChanges { table_name, origin, target, .. } = self;
        let due = iso_label(self.due_ms);
        write!(
            f,
            "{target} cannot merge the latest writes of {origin} to table {table_name} until {due}Z, because their \
             versions are ahead of its clock. Check the clocks, and repeat the command after that time or replace the \
             table; see docs/operations/clocks.md"
        )
    }
}

/// The time at which a version can be merged.
fn due_ms(version_ms: u64) -> u64 {
    version_ms.saturating_sub(CLOCK_AHEAD_MS_MAX)
}

impl Replication {
    /// Returns once the changes of a batch can be merged. Fails after [`HOLD_MAX`], and the sender then keeps them.
    pub(crate) async fn hold_until_due(
        &self,
        batch: &ReplicationBatch,
    ) -> Result<(), ReceiveError> {
        let newest_ms = batch.changes.iter().map(|change| change.version.hlc.ms()).max();
        let due_ms = due_ms(newest_ms.unwrap_or(0));
        let now_ms = self.node.options.clock.now_ms();
        if due_ms <= now_ms {
            return Ok(());
        }
        let remaining = Duration::from_millis(due_ms - now_ms);
        if remaining <= HOLD_MAX {
            rt::sleep(remaining).await;
            return Ok(());
        }
        let sender = (batch.table, batch.region.number, batch.partition);
        self.regions.rejected_batches.record(sender, due_ms, now_ms);
        rt::sleep(HOLD_MAX).await;
        Err(ReceiveError::AheadOfReceiver { ahead_ms: due_ms - now_ms })
    }

    /// The batches that this node has rejected, and the changes that its leaders have stored as parked. The sender
    /// may have an acknowledgement of such stored changes.
    pub(crate) fn parked_here(&self) -> Vec<ParkedStatus> {
        let now_ms = self.node.options.clock.now_ms();
        let mut parked = self.regions.rejected_batches.list(now_ms);
        let catalog = self.node.catalog();
        parked.retain(|it| {
            let table = TableId(it.table);
            catalog.table_by_id(table).is_some() && self.regions.is_replica(table, it.origin)
        });
        for hosted in self.node.hosting.partitions() {
            if !hosted.parked_hold.has_parked() {
                continue;
            }
            // The pipeline reports a record that cannot be read.
            let Ok(Some(first)) = first_parked(hosted.engine.as_ref(), hosted.spec.partition)
            else {
                continue;
            };
            let remaining_ms = due_ms(first.hlc.ms()).saturating_sub(now_ms);
            if Duration::from_millis(remaining_ms) > HOLD_MAX {
                parked.push(ParkedStatus {
                    table: hosted.spec.table.0,
                    origin: first.region.number,
                    delay_ms: remaining_ms,
                    remaining_ms,
                });
            }
        }
        parked
    }

    /// The changes that are parked between the regions that respond, sorted by descending due time.
    #[boxed]
    pub(crate) async fn parked_changes(&self) -> Vec<ParkedChanges> {
        rt::planted!(ParkedChangeAcknowledged, return Vec::new());
        let global = self.node.control.global_state();
        let targets = global.regions().keys().filter(|name| self.node.is_region_alive(name));
        let statuses = targets.map(|name| async move { (name, self.status_of_region(name).await) });
        let statuses = join_all(statuses.collect::<Vec<_>>()).await;
        let is_lost = |name: &str| {
            global.regions().get(name).is_some_and(|region| region.status == RegionStatus::Lost)
        };
        let now_ms = self.node.options.clock.now_ms();
        let mut all = Vec::new();
        for (target, status) in statuses {
            for parked in status.parked {
                let origin = self.node.region_name(parked.origin);
                if !self.node.is_region_alive(&origin) {
                    continue;
                }
                let table = TableId(parked.table);
                all.push(ParkedChanges {
                    table,
                    table_name: self.node.table_name(table),
                    involves_lost_region: is_lost(&origin) || is_lost(target),
                    origin,
                    target: target.clone(),
                    remaining_ms: parked.remaining_ms,
                    due_ms: now_ms.saturating_add(parked.remaining_ms),
                });
            }
        }
        all.sort_by_key(|parked| std::cmp::Reverse(parked.remaining_ms));
        all
    }

    /// Waits for the parked changes that concern a move, or returns those that are not due soon.
    pub(crate) async fn await_parked(
        &self,
        concerns_move: impl Fn(&ParkedChanges) -> bool + Send,
    ) -> Result<(), ParkedChanges> {
        let all = self.parked_changes().await;
        let Some(last) = all.into_iter().find(concerns_move) else { return Ok(()) };
        if !last.is_due_soon() {
            return Err(last);
        }
        rt::sleep(Duration::from_millis(last.remaining_ms)).await;
        Ok(())
    }

    /// Completes the removal of this region's replica of a table, although that loses its parked changes. Returns `None`
    /// if no removal waits for such changes.
    #[boxed]
    pub async fn discard_parked(&self, name: &str) -> Result<Option<Dropped>, AdminError> {
        let own = self.regions.own_name();
        let global = self.node.control.global_state();
        let Some(table) = global.tables().get(name) else { return Ok(None) };
        if table.status_in(own) != Some(ReplicaStatus::Deleting) {
            return Ok(None);
        }
        let parked = self.parked_changes().await;
        if !parked.iter().any(|it| it.table == table.table && it.origin == own && !it.is_due_soon())
        {
            return Ok(None);
        }
        let drained = Command::ReplicaDrained { name: name.to_owned(), region: own.to_owned() };
        admin_result(self.node.control.global(&global.if_table_unchanged(name, drained)).await)?;
        tracing::warn!(
            table = name,
            event = "deletion_forced",
            "the removal of a replica was forced; its writes that have not reached every other replica are lost"
        );
        Ok(Some(Dropped { table: name.to_owned(), status: TableState::Deleting }))
    }
}
