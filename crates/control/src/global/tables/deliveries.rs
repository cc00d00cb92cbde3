//! How far each region has delivered to its triggers and Kinesis destinations, kept outside that region.
//!
//! Positions mean nothing to a rebuilt replica, so the progress is a time: every write whose version is at most that old has
//! been delivered or superseded. The rebuilt replica skips those writes in its backfill, and delivers the rest.
//!
//! # Invariants
//!
//! - A record may lag behind the deliveries, which causes duplicates, but it is never ahead of them.
//! - The backlog of a replica that no longer exists is counted once.
//! - A table inherits progress only from the table that it replaced in a swap, and never beyond the time of that swap.
//!
//! Tested by `cluster_tests/regions/succession.rs` and `cluster_tests/delivery/swaps.rs` of `meridian-node`.

use crate::global::{CommandResult, Done, GlobalState, Refusal};
use crate::region::{Predecessor, SYSTEM_BACKUP_KEPT_MS, TableRecord};
use crate::stored;
use meridian_base::{RegionId, TableId};
use serde::{Deserialize, Serialize};

/// How long a record is kept without a report. A region that returns later is backfilled again.
const RECORDS_KEPT_MS: u64 = SYSTEM_BACKUP_KEPT_MS;

/// A table, with the id of a trigger or `None` for its Kinesis destination.
pub type DeliveryKey = (TableId, Option<u64>);

/// The delivery progress of one trigger or Kinesis destination of a table in one region.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Delivered {
    pub region: String,
    /// `None` for the Kinesis destination.
    pub trigger: Option<u64>,
    /// The name under which the consumer knows the table.
    pub table_name: String,
    /// When the reporting replica was created, which identifies it.
    pub replica_ms: u64,
    /// `None` if the table has no other replica from which it could be backfilled.
    pub version_ms: Option<u64>,
    /// The undelivered changes of a consumer that is paused or behind.
    pub backlog: u64,
    /// The total backlog of the replicas that no longer exist. `lost_ms` is when it last increased.
    pub lost: u64,
    pub lost_ms: u64,
    pub reported_ms: u64,
}

impl Delivered {
    /// Counts the backlog as lost.
    pub fn abandon(&mut self, at_ms: u64) {
        if self.backlog > 0 {
            self.lost += std::mem::take(&mut self.backlog);
            self.lost_ms = at_ms;
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryReport {
    #[serde(with = "stored::id")]
    pub region: RegionId,
    /// Triples of a table id, the record that the region has seen, and its replacement. A record that has changed since
    /// is not replaced.
    pub changes: Vec<(u64, Option<Delivered>, Option<Delivered>)>,
    pub at_ms: u64,
}

/// Lets the consumers of a name continue in the table that took the name over, in every region that had a replica of
/// its predecessor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgressInheritance {
    #[serde(with = "stored::id")]
    pub table: TableId,
    pub name: String,
    pub predecessor: Predecessor,
}

impl ProgressInheritance {
    /// Returns `None` unless the table got its name from a swap.
    pub fn of(table: &TableRecord) -> Option<Self> {
        let predecessor = table.predecessor?;
        Some(ProgressInheritance { table: table.id, name: table.name.clone(), predecessor })
    }
}

impl GlobalState {
    pub fn deliveries(&self) -> impl Iterator<Item = (TableId, &Delivered)> {
        self.deliveries.iter().flat_map(|(table, all)| all.iter().map(|it| (*table, it)))
    }

    pub fn delivery_progress(&self, key: DeliveryKey, region: &str) -> Option<&Delivered> {
        let (table, trigger) = key;
        self.deliveries.get(&table)?.iter().find(|it| it.trigger == trigger && it.region == region)
    }

    /// The time after which a table's deletes may be unknown to a consumer in another region, which would need their
    /// tombstones after a rebuild.
    pub fn undelivered_after_ms(&self, table: TableId, own: &str) -> Option<u64> {
        self.deliveries
            .get(&table)?
            .iter()
            .filter(|it| it.region != own)
            .filter_map(|it| it.version_ms)
            .min()
    }

    pub(in crate::global) fn record_deliveries(
        &mut self,
        report: &DeliveryReport,
    ) -> CommandResult {
        let region = self.region_numbered(report.region.number);
        let region = region
            .filter(|(name, it)| it.id == report.region && self.nodes_of(name).next().is_some());
        let region = region.ok_or(Refusal::RegionNotFound)?.0.clone();
        for (table, expected, next) in &report.changes {
            let Some(trigger) = expected.iter().chain(next).map(|it| it.trigger).next() else {
                continue;
            };
            let exists = trigger.is_none_or(|id| self.triggers.values().any(|it| it.id == id));
            if !exists
                || self.delivery_progress((TableId(*table), trigger), &region) != expected.as_ref()
            {
                continue;
            }
            let mut all = self.deliveries.remove(&TableId(*table)).unwrap_or_default();
            all.retain(|it| it.trigger != trigger || it.region != region);
            all.extend(next.clone());
            if !all.is_empty() {
                self.deliveries.insert(TableId(*table), all);
            }
        }
        self.retain_deliveries(|it| it.reported_ms.saturating_add(RECORDS_KEPT_MS) > report.at_ms);
        Ok(Done::Changed)
    }

    /// An inherited record expires with its original, and never replaces the table's own progress.
    pub(in crate::global) fn inherit_progress(
        &mut self,
        inheritance: &ProgressInheritance,
    ) -> CommandResult {
        let ProgressInheritance { table, name, predecessor } = inheritance;
        let mut all = self.deliveries.remove(table).unwrap_or_default();
        let earlier = self.deliveries.get(&predecessor.table).into_iter().flatten();
        for record in earlier.filter(|it| it.table_name == *name) {
            let Some(version_ms) = record.version_ms else { continue };
            if all.iter().any(|it| it.region == record.region && it.trigger == record.trigger) {
                continue;
            }
            all.push(Delivered {
                region: record.region.clone(),
                trigger: record.trigger,
                table_name: name.clone(),
                version_ms: Some(version_ms.min(predecessor.until_ms)),
                reported_ms: record.reported_ms,
                ..Delivered::default()
            });
        }
        if !all.is_empty() {
            self.deliveries.insert(*table, all);
        }
        Ok(Done::Changed)
    }

    pub(in crate::global) fn abandon_deliveries(&mut self, region: &str, at_ms: u64) {
        for table in Vec::from_iter(self.deliveries.keys().copied()) {
            let all = self.deliveries.get_mut(&table).into_iter().flatten();
            all.filter(|it| it.region == region).for_each(|it| it.abandon(at_ms));
        }
    }

    pub(in crate::global) fn retain_deliveries(&mut self, is_kept: impl Fn(&Delivered) -> bool) {
        let changed = self.deliveries.iter().filter(|(_, all)| !all.iter().all(&is_kept));
        for table in Vec::from_iter(changed.map(|(table, _)| *table)) {
            let mut all = self.deliveries.remove(&table).unwrap_or_default();
            all.retain(&is_kept);
            if !all.is_empty() {
                self.deliveries.insert(table, all);
            }
        }
    }
}
