//! The work that the region state, the cluster state and timers require of a partition's leader. A
//! partition sleeps only while there is none.

use super::freezes;
use crate::replicas::local::LocalReplicas;
use meridian_base::{Hlc, Position, TableId};
use meridian_control::global::GlobalState;
use meridian_control::region::{RegionState, Stage};
use meridian_partition::{Consumer, Marks, PartitionSpec};
use meridian_replica::partitions::pipeline::TableSettings;
use meridian_replica::partitions::rpo_gate::is_store_due;
use meridian_replica::sleep::closed_replicas::SleepingPartition;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// Interval between scans of all sleeping partitions. State changes are handled immediately.
const INTERVAL: Duration = Duration::from_secs(2);
/// How long the other members wait for a group's last leader to wake it when work is due.
const FOLLOWER_GRACE_MS: u64 = 60_000;

pub struct Duties<'n> {
    replicas: &'n LocalReplicas,
    region: Arc<RegionState>,
    global: Arc<GlobalState>,
}

impl<'n> Duties<'n> {
    pub fn now(replicas: &'n LocalReplicas) -> Self {
        let node = &replicas.node;
        let region = node.control.region_state();
        let global = node.control.global_state();
        Duties { replicas, region, global }
    }

    /// Whether the region and global states allow a partition to sleep. `newest` is an upper bound of its versions.
    pub fn allow_sleep(&self, spec: &PartitionSpec, marks: &Marks, newest: Hlc) -> bool {
        self.table_lets_sleep(spec, marks, newest)
            && !freezes::is_due(self.replicas, &self.global, spec.table, marks)
    }

    pub fn is_delivered(&self, spec: &PartitionSpec, marks: &Marks, end: Position) -> bool {
        meridian_delivery::subscription::is_delivered(&self.global, &self.region, spec, marks, end)
    }

    fn table_lets_sleep(&self, spec: &PartitionSpec, marks: &Marks, newest: Hlc) -> bool {
        let Some(table) = self.region.table_by_id(spec.table) else { return false };
        let Some(record) = self.region.partitions().get(&spec.partition) else { return false };
        // A conversion needs the leader of each partition, and liveness rounds cover only one region.
        let is_converted = table.strong().is_some() && record.stage.is_active()
            || table.strong_of(record.id).is_some();
        if record.stage.is_in_split() || is_converted {
            return false;
        }
        if record.stage == Stage::Retired {
            let is_removable =
                self.region.may_remove(record, self.replicas.node.options.clock.now_ms());
            return marks.seal.is_some() && !is_removable;
        }
        self.region.may_sleep(table)
            && table.own.recovery.is_some() == marks.cursors.contains_key(&Consumer::Archive)
            && self.replicas.replication.allows_sleep(&self.global, spec, marks, newest)
    }

    fn must_store_acknowledgements(&self, sleeping: &SleepingPartition, now_ms: u64) -> bool {
        let Some(limit) = sleeping.settings.rpo_limit else { return false };
        let slept_ms = now_ms.saturating_sub(sleeping.since_ms.unwrap_or(0));
        is_store_due(limit, slept_ms, &sleeping.acknowledged(), &sleeping.marks().acknowledged)
    }

    fn has_work(&self, sleeping: &SleepingPartition, now_ms: u64) -> bool {
        let Some(table) = self.region.table_by_id(sleeping.spec.table) else { return false };
        let led = sleeping.status.leader_term.is_some();
        let at_ms = if led { now_ms } else { now_ms.saturating_sub(FOLLOWER_GRACE_MS) };
        sleeping.is_due(table, at_ms)
            || self.must_store_acknowledgements(sleeping, at_ms)
            || sleeping.settings != TableSettings::of(table)
            || !self.is_delivered(&sleeping.spec, &sleeping.marks(), sleeping.position)
            || !self.table_lets_sleep(&sleeping.spec, &sleeping.marks(), sleeping.newest)
    }

    /// Wakes the partitions of the selected tables that have work other than a [freeze](super::freezes).
    pub fn wake(&self, is_selected: impl Fn(TableId) -> bool) {
        let hosting = &self.replicas.node.hosting;
        let now_ms = self.replicas.node.options.clock.now_ms();
        for id in hosting.partition_ids_of(is_selected) {
            let Some(sleeping) = hosting.sleeping_partition(id) else { continue };
            if self.has_work(&sleeping, now_ms) {
                hosting.request_wake(id, true);
            }
        }
    }
}

/// Wakes the sleeping partitions whose leaders have work again. Runs until it is dropped.
pub async fn watch_due(replicas: Arc<LocalReplicas>) {
    let mut region = replicas.node.control.watch_region();
    let mut global = replicas.node.control.watch_global();
    let mut before = Duties::now(&replicas);
    let mut full_scan_at = rt::now() + INTERVAL;
    loop {
        tokio::select! {
            biased;
            () = rt::sleep_until(full_scan_at) => {}
            Ok(()) = region.changed() => {}
            Ok(()) = global.changed() => {}
        }
        let now = Duties::now(&replicas);
        if rt::now() >= full_scan_at {
            full_scan_at = rt::now() + INTERVAL;
            now.wake(|_| true);
        } else {
            let regional = now.region.changed_since(&before.region);
            let global_changes = now.global.changed_since(&before.global);
            now.wake(|table| regional.concerns(table) || global_changes.concerns(table));
        }
        before = now;
    }
}
