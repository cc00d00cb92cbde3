//! Relays the changes that a lost region sent to this region to the other regions, which may not
//! have received them.
//!
//! # Invariants
//!
//! - Every change that the lost region had not announced as fully replicated is relayed, as is any
//!   that arrives later.
//! - A relayed change keeps its origin and version, so the lost region recognises it when it
//!   returns.
//!
//! Tested by `cluster_tests/regions/survivors.rs` of `meridian-node`.

use crate::context::Replication;
use crate::errors::ReplicatorError;
use crate::progress::RelayId;
use crate::replicator::copy::CopyPriority;
use crate::replicator::copy::{copy, send_with_retries};
use crate::replicator::{BACKOFF_MAX, BACKOFF_MIN, READ, Replicator, idempotency_tokens};
use futures_util::future::join_all;
use meridian_base::{Cause, Change, Position, TableId, boxed};
use meridian_control::global::{GlobalState, RegionRecord, RegionStatus};
use meridian_control::table::ReplicaStatus;
use meridian_partition::{ChangeRecord, has_parked_from};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::tasks::attempts::Retries;
use std::collections::{BTreeMap, BTreeSet};

/// Sends one partition's changes of a lost region to another region.
pub struct Relay {
    /// The replicator for the target region. The relay uses only its functions for sending.
    pub replicator: Replicator,
    /// The number of the lost region.
    pub lost: u16,
}

impl Relay {
    /// Runs until it is dropped.
    pub async fn run(self) {
        debug_assert_ne!(
            self.lost, self.replicator.target.number,
            "changes are relayed to their origin"
        );
        let about = format!("{} of region {}", self.replicator.target.name, self.lost);
        let report = self.replicator.hosted.tasks.begin("relay to", about);
        let mut retries = Retries::new(report, BACKOFF_MIN, BACKOFF_MAX);
        loop {
            let Err(error) = retries.attempt(self.attempt()).await;
            tracing::debug!(partition = %self.replicator.hosted.spec.partition, lost = self.lost,
                region = self.replicator.target.name, why = %error, "relaying the changes of a lost region failed; retrying");
            retries.wait().await;
        }
    }

    async fn attempt(&self) -> Result<!, ReplicatorError> {
        let hosted = &self.replicator.hosted;
        // The parent delivers the token records on which these changes may depend.
        self.replicator.await_parent().await?;
        let mut position = hosted.position();
        let mut after = *position.borrow_and_update();
        let stable_timestamp_of = self.replicator.replication.stable_timestamp_of(
            &hosted.spec,
            &hosted.replica.marks(),
            self.lost,
        );
        let may_be_missing = |change: &Change| {
            self.is_from_lost_region(change) && change.version.hlc > stable_timestamp_of
        };
        copy(&self.replicator, CopyPriority::Normal, may_be_missing).await?;
        loop {
            after = self.follow(after).await?;
            let progress = &self.replicator.replication.regions.replication_progress;
            progress.record_relayed(
                hosted.spec.partition,
                (self.lost, self.replicator.target.number),
                after,
            );
            position.changed().await.map_err(|_| ReplicatorError::ReplicaClosed)?;
        }
    }

    fn is_from_lost_region(&self, change: &Change) -> bool {
        change.version.region.number == self.lost
    }

    /// Sends the lost region's changes after a position, and returns the end of the change log.
    async fn follow(&self, mut after: Position) -> Result<Position, ReplicatorError> {
        let hosted = &self.replicator.hosted;
        loop {
            // This fails if the log is trimmed beyond `after`. Only the lost region's cursor retains the log, and that
            // cursor advances if the region is still running.
            let page = hosted.read_after(after, READ)?;
            if page.records.is_empty() {
                return Ok(after);
            }
            let replicated = page.records.into_iter().filter(|one| one.cause == Cause::Replicated);
            let changes = replicated.map(ChangeRecord::into_change);
            let changes: Vec<Change> =
                changes.filter(|one| self.is_from_lost_region(one)).collect();
            if !changes.is_empty() {
                idempotency_tokens::deliver_upto(&self.replicator, page.upto).await?;
                send_with_retries(&self.replicator, changes, Vec::new()).await;
            }
            debug_assert!(page.upto > after, "a relay read changes without advancing");
            after = page.upto;
        }
    }
}

/// The regions that have or are creating a replica of a table.
fn replica_regions(
    global: &GlobalState,
    table: TableId,
) -> impl Iterator<Item = (&str, &RegionRecord)> {
    let replicas = global.table_by_id(table).into_iter().flat_map(|table| &table.replicas);
    replicas
        .filter(|(_, it)| matches!(it.status, ReplicaStatus::Creating | ReplicaStatus::Active))
        .filter_map(|(name, _)| Some((name.as_str(), global.regions().get(name)?)))
}

/// The regions with a replica of a table, other than `lost`, that are not Lost, with their numbers.
fn survivors<'g>(global: &'g GlobalState, table: TableId, lost: &str) -> Vec<(&'g str, u16)> {
    let surviving = replica_regions(global, table)
        .filter(|(name, region)| *name != lost && region.status != RegionStatus::Lost);
    surviving.map(|(name, region)| (name, region.id.number)).collect()
}

/// A second Lost region that shares a table with `lost` and a third region. It takes no part in the relay.
pub fn absent_from_relay<'g>(global: &'g GlobalState, lost: &str) -> Option<&'g str> {
    global.tables_of(lost).find_map(|(_, table, _)| {
        let others: Vec<_> =
            replica_regions(global, table.table).filter(|(name, _)| *name != lost).collect();
        let absent = others.iter().find(|(_, region)| region.status == RegionStatus::Lost);
        absent.filter(|_| others.len() > 1).map(|(name, _)| *name)
    })
}

impl Replication {
    /// The survivors of `lost` that do not respond, and so cannot exchange that region's changes with another survivor.
    pub fn silent_survivors<'g>(&self, global: &'g GlobalState, lost: &str) -> BTreeSet<&'g str> {
        let of_tables = global.tables_of(lost).map(|(_, it, _)| survivors(global, it.table, lost));
        let relaying = of_tables.filter(|regions| regions.len() > 1).flatten();
        relaying.map(|(name, _)| name).filter(|name| !self.node.is_region_alive(name)).collect()
    }

    /// The relays of a partition that have nothing left to deliver. A handover does not wait for this, because a Lost
    /// region that keeps writing would prevent it.
    pub(crate) fn drained_relays(&self, hosted: &HostedPartition) -> Vec<RelayId> {
        let engine = hosted.engine.as_ref();
        let partition = hosted.spec.partition;
        let mut relays = self.regions.replication_progress.relays_of(partition);
        relays.retain(|(lost, _), upto| {
            // A parked change moves into the change log, which is therefore read second.
            if has_parked_from(engine, partition, *lost).unwrap_or(true) {
                return false;
            }
            let end = hosted.replica.state().0.position;
            hosted.read_after(*upto, READ).is_ok_and(|page| {
                let mut changes = page.records.into_iter().map(ChangeRecord::into_change);
                page.upto >= end && changes.all(|it| it.version.region.number != *lost)
            })
        });
        relays.into_keys().collect()
    }

    /// Whether every surviving region has the changes that any of them received from a lost region, according to their
    /// nodes.
    #[boxed]
    pub async fn survivors_have_same_changes(&self, global: &GlobalState, lost: &str) -> bool {
        let Some(number) = global.regions().get(lost).map(|region| region.id.number) else {
            return true;
        };
        let tables = global.tables_of(lost).map(|(_, table, _)| table.table);
        let shared: BTreeMap<TableId, Vec<(&str, u16)>> =
            tables.map(|table| (table, survivors(global, table, lost))).collect();
        let of_region = |name: &str| {
            let others = shared.iter().filter(|(_, regions)| {
                regions.len() > 1 && regions.iter().any(|(region, _)| *region == name)
            });
            others.map(|(table, regions)| (*table, regions.clone())).collect::<Vec<_>>()
        };
        let asked = global.regions().keys().map(|name| (name, of_region(name)));
        let asked = asked.filter(|(_, tables)| !tables.is_empty());
        let have_sent = asked.map(async |(name, tables)| {
            let status = self.status_of_region(name).await;
            tables.iter().all(|(table, regions)| {
                let partitions = status.partitions.iter().filter(|(_, of)| *of == table);
                let mut partitions = partitions.map(|(id, _)| status.led.get(id)).peekable();
                let others = regions.iter().filter(|(region, _)| region != name);
                let others: Vec<(u16, u16)> = others.map(|(_, to)| (number, *to)).collect();
                partitions.peek().is_some()
                    && partitions.all(|led| {
                        led.is_some_and(|led| {
                            !led.is_sealed && others.iter().all(|one| led.relayed.contains(one))
                        })
                    })
            })
        });
        join_all(have_sent).await.into_iter().all(|sent| sent)
    }
}
