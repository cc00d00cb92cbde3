//! The work that the region state, the cluster state and timers require of a partition's leader. A
//! partition sleeps only while there is none.

use super::freezes;
use crate::replicas::local::LocalReplicas;
use meridian_base::{Hlc, NodeId, Position, TableId};
use meridian_control::feature_level::Feature;
use meridian_control::global::GlobalState;
use meridian_control::region::{RegionState, Stage};
use meridian_partition::{Consumer, Marks, PartitionSpec};
use meridian_replica::partitions::pipeline::TableSettings;
use meridian_replica::partitions::rpo_gate::is_store_due;
use meridian_replica::sleep::closed_replicas::{SleepingPartition, needs_liveness_rounds};
use meridian_runtime as rt;
use meridian_transport::LIVENESS_ROUNDS;
use std::sync::Arc;
use std::time::Duration;

/// Interval between scans of all sleeping partitions. State changes are handled immediately.
const INTERVAL: Duration = Duration::from_secs(2);
/// How long the node that led a group has to wake it when something is due, before any other does.
const OTHERS_GRACE_MS: u64 = 60_000;

pub struct Duties<'n> {
    node: &'n LocalReplicas,
    region: Arc<RegionState>,
    global: Arc<GlobalState>,
    /// Whether a node is connected to which a sleeping partition would seem to stand still.
    has_old_peer: bool,
}

impl<'n> Duties<'n> {
    pub fn now(node: &'n LocalReplicas) -> Self {
        let (region, global) = (node.control.region_state(), node.control.global_state());
        let is_old =
            |id: &NodeId| node.peers.protocol(*id).is_some_and(|speaks| speaks < LIVENESS_ROUNDS);
        let has_old_peer = global.nodes().keys().any(is_old);
        Duties { node, region, global, has_old_peer }
    }

    /// Whether the states ask nothing of a partition; `newest` is at least every version that it holds.
    pub fn let_sleep(&self, spec: &PartitionSpec, marks: &Marks, newest: Hlc) -> bool {
        self.table_lets_sleep(spec, marks, newest)
            && !freezes::is_due(self.node, &self.global, spec.table, marks)
    }

    pub fn is_delivered(&self, spec: &PartitionSpec, marks: &Marks, end: Position) -> bool {
        meridian_delivery::subscription::is_delivered(&self.global, &self.region, spec, marks, end)
    }

    fn table_lets_sleep(&self, spec: &PartitionSpec, marks: &Marks, newest: Hlc) -> bool {
        let Some(table) = self.region.table_by_id(spec.table) else { return false };
        let Some(record) = self.region.partitions().get(&spec.partition) else { return false };
        // A conversion needs the leader of each partition, and liveness rounds cover only one region.
        let is_converted = table.strong().is_some() && record.stage.is_active()
            || record.id.is_cluster_wide()
                && !self.global.feature_level().allows(Feature::ResizedConversions);
        if record.stage.is_in_split() || is_converted {
            return false;
        }
        if record.stage == Stage::Retired {
            let is_removable = self.region.may_remove(record, self.node.options.clock.now_ms());
            return marks.seal.is_some() && !is_removable;
        }
        self.region.may_sleep(table)
            && table.own.recovery.is_some() == marks.cursors.contains_key(&Consumer::Archive)
            && !(self.has_old_peer && marks.cursors.keys().any(needs_liveness_rounds))
            && self.node.replication.lets_sleep(&self.global, spec, marks, newest)
    }

    fn must_store_acknowledgements(&self, sleeping: &SleepingPartition, now_ms: u64) -> bool {
        let Some(limit) = sleeping.settings.rpo_limit else { return false };
        let slept_ms = now_ms.saturating_sub(sleeping.since_ms.unwrap_or(0));
        self.global.feature_level().allows(Feature::StoredAcknowledgements)
            && is_store_due(
                limit,
                slept_ms,
                &sleeping.acknowledged(),
                &sleeping.marks().acknowledged,
            )
    }

    fn need(&self, sleeping: &SleepingPartition, now_ms: u64) -> bool {
        let Some(table) = self.region.table_by_id(sleeping.spec.table) else { return false };
        let led = sleeping.status.leading.is_some();
        let at_ms = if led { now_ms } else { now_ms.saturating_sub(OTHERS_GRACE_MS) };
        sleeping.is_due(table, at_ms)
            || self.must_store_acknowledgements(sleeping, at_ms)
            || sleeping.settings != TableSettings::of(table)
            || !self.is_delivered(&sleeping.spec, &sleeping.marks(), sleeping.position)
            || !self.table_lets_sleep(&sleeping.spec, &sleeping.marks(), sleeping.newest)
    }

    /// Wakes the partitions of some tables that have something to do, other than a [freeze](super::freezes).
    pub fn wake(&self, is_meant: impl Fn(TableId) -> bool) {
        let (hosting, now_ms) = (&self.node.hosting, self.node.options.clock.now_ms());
        for id in hosting.ids_of(is_meant) {
            let Some(sleeping) = hosting.sleeping_partition(id) else { continue };
            if self.need(&sleeping, now_ms) {
                hosting.want(id, true);
            }
        }
    }
}

/// Wakes partitions whose leader has something to do again, until it is dropped.
pub async fn watch_due(node: Arc<LocalReplicas>) {
    let (mut region, mut global) = (node.control.watch_region(), node.control.watch_global());
    let (mut before, mut all_at) = (Duties::now(&node), rt::now() + INTERVAL);
    loop {
        tokio::select! {
            biased;
            () = rt::sleep_until(all_at) => {}
            Ok(()) = region.changed() => {}
            Ok(()) = global.changed() => {}
        }
        let now = Duties::now(&node);
        if rt::now() >= all_at {
            all_at = rt::now() + INTERVAL;
            now.wake(|_| true);
        } else {
            let here = now.region.changed_since(&before.region);
            let everywhere = now.global.changed_since(&before.global);
            now.wake(|table| here.concerns(table) || everywhere.concerns(table));
        }
        before = now;
    }
}
