//! Finds out how far this region has the writes that other regions have acknowledged, so that a backup or a restore
//! point either contains them or records that it may lack them.
//!
//! # Invariants
//!
//! - A write region counts as complete only while it is current, or can confirm that it still is the write region.
//! - A global state that is older than the catalog proves nothing, because it may lack the table's writers.
//!
//! Tested by `cluster_tests/backup/currency.rs` of `meridian-node`.

use crate::context::Replication;
use crate::progress::ALL_TABLES;
use crate::replication_status::RegionReplicationStatus;
use meridian_base::{CLOCK_SKEW_MS_MAX, TableId, boxed, is_ahead_of_clock};
use meridian_control::global::RegionStatus;
use meridian_control::region::{BackupRecord, TableRecord};
use meridian_control::table::TableStatus;
use meridian_geo::ReceivedTimestamps;
use meridian_runtime as rt;
use std::ops::RangeInclusive;
use std::time::Duration;

/// Enough for the closed timestamps of idle and sleeping partitions, and less than a router waits for a response.
const TIMEOUT: Duration = Duration::from_secs(3);
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How far this region has the other regions' writes to a table.
pub struct ReceivedWrites {
    /// `None` if no other region writes to the table.
    pub upto_ms: Option<u64>,
    /// The epoch in which this region is the write region, if that is confirmed.
    pub write_epoch: Option<u64>,
}

impl Replication {
    /// Returns the time up to which this region has the other regions' writes to a table: at least that of the call, unless
    /// the wait has timed out. Returns `None` if no other region writes to it.
    #[boxed]
    pub async fn await_earlier_writes(&self, table: &TableRecord) -> Option<u64> {
        let now_ms = self.node.options.clock.now_ms();
        let deadline = rt::now() + TIMEOUT;
        // The move to a write region has proven that it has all earlier writes.
        if self.confirmed_write_epochs(&[table]).await.iter().any(Option::is_some) {
            return None;
        }
        if self.awaited_writers(table.id).is_some_and(|writers| writers.is_empty()) {
            return None;
        }
        loop {
            let status = self.status_of_live_nodes(table.id..=table.id).await;
            let received_ms = self.received_from_all_ms(table, &status, now_ms)?;
            if received_ms > now_ms || rt::now() >= deadline {
                return Some(received_ms);
            }
            rt::sleep(POLL_INTERVAL).await;
        }
    }

    /// Like [`Replication::await_earlier_writes`], for each of several tables and without waiting.
    #[boxed]
    pub async fn received_writes(&self, tables: &[&TableRecord]) -> Vec<ReceivedWrites> {
        let now_ms = self.node.options.clock.now_ms();
        let epochs = self.confirmed_write_epochs(tables).await;
        let status = self.status_of_live_nodes(ALL_TABLES).await;
        let mut all = Vec::new();
        for (table, write_epoch) in tables.iter().zip(epochs) {
            let upto_ms = match write_epoch {
                Some(_) => None,
                None => self.received_from_all_ms(table, &status, now_ms),
            };
            all.push(ReceivedWrites { upto_ms, write_epoch });
        }
        all
    }

    /// Returns the time up to which this region has the writes of `region` to a table, once that time is after `until_ms`
    /// or no more writes are expected, or [`BackupRecord::WAIT_MS_MAX`] has passed since. Returns `None` until then.
    #[boxed]
    pub async fn settled_writes_ms(
        &self,
        table: &TableRecord,
        region: &str,
        until_ms: u64,
    ) -> Option<u64> {
        let global = self.node.control.global_state();
        let Some(record) = global.regions().get(region) else {
            return Some(table.created_ms.min(until_ms));
        };
        let writer = record.id.number;
        let may_write =
            self.has_outdated_record(table.id) || self.regions.writers(table.id).contains(&writer);
        let has_replica =
            global.table_by_id(table.id).is_some_and(|it| it.replicas.contains_key(region));
        if !may_write && has_replica && record.status == RegionStatus::Evacuated {
            // The evacuation has proven that all its writes have arrived.
            return Some(until_ms + 1);
        }
        let status = self.status_of_live_nodes(table.id..=table.id).await;
        let received_ms = self.received_ms(table, &[writer], &status, until_ms)?;
        let is_expected = may_write && table.status != TableStatus::Deleting;
        let waited_ms = self.node.options.clock.now_ms().saturating_sub(until_ms);
        let is_overdue = waited_ms >= BackupRecord::WAIT_MS_MAX;
        (received_ms > until_ms || !is_expected || is_overdue).then_some(received_ms)
    }

    /// The table's write region, if that is another region and is not Lost.
    pub fn remote_write_region(&self, table: TableId) -> Option<String> {
        let global = self.node.control.global_state();
        let region = global.table_by_id(table)?.write_region.region.as_ref()?;
        let is_lost = global.regions().get(region)?.status == RegionStatus::Lost;
        (!is_lost && region != self.regions.own_name()).then(|| region.clone())
    }

    /// For each table, the epoch in which this region is its write region. A region with a gap may have been replaced
    /// without knowing it, so it must confirm the global state first.
    async fn confirmed_write_epochs(&self, tables: &[&TableRecord]) -> Vec<Option<u64>> {
        let epochs = || {
            let global = self.node.control.global_state();
            let own = self.regions.own_name();
            Vec::from_iter(tables.iter().map(|table| {
                let write_region = &global.table_by_id(table.id)?.write_region;
                (write_region.is(own) && !self.has_outdated_record(table.id))
                    .then_some(write_region.epoch)
            }))
        };
        let has_gap = self.node.items.currency.assessment().open_gaps().next().is_some();
        if has_gap && epochs().iter().any(Option::is_some) {
            let confirmed = rt::timeout(CONFIRM_TIMEOUT, self.confirm_global()).await;
            if !matches!(confirmed, Ok(true)) {
                return vec![None; tables.len()];
            }
        }
        epochs()
    }

    /// The regions whose writes a complete copy of the table needs; `None` if they are unknown.
    fn awaited_writers(&self, table: TableId) -> Option<Vec<u16>> {
        if self.has_outdated_record(table) {
            return None;
        }
        let global = self.node.control.global_state();
        Some(match self.remote_write_region(table).and_then(|name| global.regions().get(&name)) {
            Some(write_region) => vec![write_region.id.number],
            None => self.regions.writers(table),
        })
    }

    /// The time up to which the writes of all awaited writers have arrived; `None` if there are none.
    fn received_from_all_ms(
        &self,
        table: &TableRecord,
        status: &RegionReplicationStatus,
        asked_ms: u64,
    ) -> Option<u64> {
        match self.awaited_writers(table.id) {
            Some(writers) => self.received_ms(table, &writers, status, asked_ms),
            None => Some(table.created_ms.min(asked_ms)),
        }
    }

    /// A silent node would delay the result until it is outdated.
    async fn status_of_live_nodes(
        &self,
        tables: RangeInclusive<TableId>,
    ) -> RegionReplicationStatus {
        let global = self.node.control.global_state();
        let nodes = global.nodes_of(self.regions.own_name()).map(|(id, _)| id);
        let live = Vec::from_iter(nodes.filter(|id| self.node.is_alive(*id)));
        self.status_of_nodes(live, tables).await
    }

    /// The time up to which the writes of all `writers` have arrived; `None` if there are no writers.
    fn received_ms(
        &self,
        table: &TableRecord,
        writers: &[u16],
        status: &RegionReplicationStatus,
        asked_ms: u64,
    ) -> Option<u64> {
        let now_ms = self.node.options.clock.now_ms();
        let heard = status.received_of(table.id);
        let stored =
            Vec::from_iter(table.partitions.iter().filter_map(|id| self.node.hosting.marks(*id)));
        let received = ReceivedTimestamps::new(
            stored.iter().flat_map(|it| it.received.values()).chain(&heard),
        );
        let closed_ms = |writer: &u16| {
            let closed_ms = received.closed_timestamp(*writer, &[], None).map(|it| it.ms());
            // A timestamp that is ahead of the clock does not tell when the missing writes were made.
            let is_evidence = |ms: &u64| {
                !is_ahead_of_clock(*ms, now_ms)
                    && status.parked_delay_ms(table.id, *writer).is_none()
            };
            // A new leader starts its timestamps ahead of its clock, so a later write may have been acknowledged earlier.
            let received_ms =
                closed_ms.filter(is_evidence).map(|ms| ms.saturating_sub(CLOCK_SKEW_MS_MAX));
            // A complete replica has all writes that preceded its creation.
            received_ms.unwrap_or(table.created_ms.min(asked_ms))
        };
        writers.iter().map(closed_ms).min()
    }
}
