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
use crate::progress::RelayId;
use crate::replicator::copy::{copy, send_with_retries};
use crate::replicator::{BACKOFF_MAX, BACKOFF_MIN, READ, Replicator, idempotency_tokens};
use futures_util::future::join_all;
use meridian_base::{Cause, Change, Position, TableId, boxed};
use meridian_control::global::{GlobalState, RegionRecord, RegionStatus};
use meridian_control::table::ReplicaStatus;
use meridian_partition::{ChangeRecord, ChangesPage, Consumer, has_parked_from};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::tasks::attempts::Retries;
use std::collections::BTreeMap;
use std::convert::Infallible;

/// Sends one partition's changes of a lost region to another region.
pub struct Relay {
    /// What would send this region's own changes there.
    pub feed: Replicator,
    /// The number of the lost region.
    pub lost: u16,
}

impl Relay {
    /// Runs until it is dropped.
    pub async fn run(self) {
        let about = format!("{} of region {}", self.feed.target.name, self.lost);
        let report = self.feed.hosted.tasks.begin("relay to", about);
        let mut retries = Retries::new(report, BACKOFF_MIN, BACKOFF_MAX);
        loop {
            let Err(why) = retries.attempt(self.attempt()).await;
            tracing::debug!(partition = %self.feed.hosted.spec.partition, lost = self.lost,
                region = self.feed.target.name, %why, "relaying the changes of a lost region failed; retrying");
            retries.wait().await;
        }
    }

    async fn attempt(&self) -> Result<Infallible, String> {
        let hosted = &self.feed.hosted;
        // The parent delivers the token records on which these changes may depend.
        self.feed.node.await_parent(hosted, Consumer::Region(self.feed.target.number)).await?;
        let mut position = hosted.position();
        let mut after = *position.borrow_and_update();
        let everywhere =
            self.feed.node.everywhere(&hosted.spec, &hosted.replica.marks(), self.lost);
        let is_news = |change: &Change| self.is_of_lost(change) && change.version.hlc > everywhere;
        copy(&self.feed, false, is_news).await?;
        loop {
            after = self.follow(after).await?;
            let progress = &self.feed.node.regions.replication_progress;
            progress.relayed(hosted.spec.partition, (self.lost, self.feed.target.number), after);
            position.changed().await.map_err(|_| "the replica is closed".to_owned())?;
        }
    }

    fn is_of_lost(&self, change: &Change) -> bool {
        change.version.region.number == self.lost
    }

    /// Sends the lost region's changes after a position, and returns the end of the change log.
    async fn follow(&self, mut after: Position) -> Result<Position, String> {
        let hosted = &self.feed.hosted;
        loop {
            let page = read_complete(hosted, after)?;
            if page.records.is_empty() {
                return Ok(after);
            }
            let replicated = page.records.into_iter().filter(|one| one.cause == Cause::Replicated);
            let changes = replicated.map(ChangeRecord::into_change);
            let changes: Vec<Change> = changes.filter(|one| self.is_of_lost(one)).collect();
            if !changes.is_empty() {
                idempotency_tokens::deliver_upto(&self.feed, page.upto).await?;
                send_with_retries(&self.feed, changes, Vec::new()).await;
            }
            after = page.upto;
        }
    }
}

/// Fails if the log is trimmed beyond `after`. Only the lost region's cursor retains it, and advances if that still runs.
fn read_complete(hosted: &HostedPartition, after: Position) -> Result<ChangesPage, String> {
    hosted.read_after(after, READ).map_err(|error| error.to_string())
}

/// The regions that have or are creating a replica of a table.
fn holders(global: &GlobalState, table: TableId) -> impl Iterator<Item = (&str, &RegionRecord)> {
    let replicas = global.table_by_id(table).into_iter().flat_map(|table| &table.replicas);
    replicas
        .filter(|(_, it)| matches!(it.status, ReplicaStatus::Creating | ReplicaStatus::Active))
        .filter_map(|(name, _)| Some((name.as_str(), global.regions().get(name)?)))
}

/// Those of them, other than `lost`, that are not Lost, with their numbers.
fn survivors<'g>(global: &'g GlobalState, table: TableId, lost: &str) -> Vec<(&'g str, u16)> {
    let living = holders(global, table)
        .filter(|(name, region)| *name != lost && region.status != RegionStatus::Lost);
    living.map(|(name, region)| (name, region.id.number)).collect()
}

/// A second Lost region that shares a table with `lost` and a third region. It takes no part in the relay.
pub fn absent_from_relay<'g>(global: &'g GlobalState, lost: &str) -> Option<&'g str> {
    global.tables_of(lost).find_map(|(_, table, _)| {
        let others: Vec<_> =
            holders(global, table.table).filter(|(name, _)| *name != lost).collect();
        let absent = others.iter().find(|(_, region)| region.status == RegionStatus::Lost);
        absent.filter(|_| others.len() > 1).map(|(name, _)| *name)
    })
}

impl Replication {
    /// The relays of a partition that have nothing left to deliver. A handover does not wait for this, because a Lost
    /// region that keeps writing would prevent it.
    pub(crate) fn drained_relays(&self, hosted: &HostedPartition) -> Vec<RelayId> {
        let (engine, partition) = (hosted.engine.as_ref(), hosted.spec.partition);
        let mut relays = self.regions.replication_progress.relays_of(partition);
        relays.retain(|(lost, _), upto| {
            // A parked change moves into the change log, which is therefore read second.
            if has_parked_from(engine, partition, *lost).unwrap_or(true) {
                return false;
            }
            let end = hosted.replica.state().0.position;
            read_complete(hosted, *upto).is_ok_and(|page| {
                let mut changes = page.records.into_iter().map(ChangeRecord::into_change);
                page.upto >= end && changes.all(|it| it.version.region.number != *lost)
            })
        });
        relays.into_keys().collect()
    }

    /// Whether each region has what any of them received of a lost one, as far as their nodes say.
    #[boxed]
    pub async fn survivors_are_equal(&self, global: &GlobalState, lost: &str) -> bool {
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
            let status = self.standing_of(name).await;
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
