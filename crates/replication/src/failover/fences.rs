//! Responds to the requests of the node that coordinates a handover or a table move.
//!
//! # Invariants
//!
//! - A leader is reported only with a position that it reached after this node's catalog showed the fence.
//! - A fence whose coordinator has failed is cancelled before its senders override it.
//!
//! Tested by `cluster_tests/regions/handover.rs` of `meridian-node`.

use crate::context::Replication;
use crate::errors::RegionsError;
use crate::progress::ALL_TABLES;
use crate::regions::{FreezeChange, required_freeze_change};
use futures_util::future::join_all;
use meridian_base::{Position, TableId};
use meridian_control::region::Command;
use meridian_partition::Marks;
use meridian_replica::messages::regions::{LeaderStatus, ReplicationStatus};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::sleep::liveness_round;
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long a fence may remain without an outcome.
const FENCE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a leader may take to finish its earlier work. One that takes longer is omitted from the response.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a response waits for acknowledgements, which saves the coordinator a second request.
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_millis(250);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

impl Replication {
    /// Responds to `RegionsRequest::Fence`.
    pub(crate) async fn fence(
        &self,
        region: &str,
        epoch: u64,
    ) -> Result<ReplicationStatus, RegionsError> {
        let global = self.node.control.global_state();
        let target = global.regions().get(region).ok_or(RegionsError::UnknownRegion)?.id.number;
        let is_fenced =
            || self.node.catalog().state().handover_fences().get(region) >= Some(&epoch);
        if !is_fenced() {
            let command = Command::FenceHandover { region: region.to_owned(), epoch };
            self.node
                .propose_to_region(&command)
                .await
                .map_err(|error| RegionsError::ProposeFence(error.to_string()))?;
        }
        if !is_fenced() {
            return Err(RegionsError::FenceNotApplied);
        }
        Ok(self.status_with(|hosted| self.fenced_leader_status(hosted, target), |_, _| true).await)
    }

    /// Responds to `FenceTables` and `FenceEpochs`. The fence is a table's epoch in the catalog, and a partition enforces
    /// it under every later leader once its marks have that revision.
    pub(crate) async fn fence_tables(
        &self,
        epochs: &BTreeMap<u64, u64>,
        target: &str,
    ) -> Result<ReplicationStatus, RegionsError> {
        let global = self.node.control.global_state();
        let target = global.regions().get(target).ok_or(RegionsError::UnknownRegion)?.id.number;
        let mut catalog = self.node.control.watch_catalog();
        let applied = catalog.wait_for(|catalog| {
            let writer = |id: &u64| catalog.table_by_id(TableId(*id))?.write_region();
            epochs.iter().all(|(id, epoch)| writer(id).is_some_and(|it| it.epoch >= *epoch))
        });
        if !matches!(rt::timeout(FLUSH_TIMEOUT, applied).await, Ok(Ok(_))) {
            return Err(RegionsError::EpochNotApplied);
        }
        let is_fenced = |table: TableId, marks: &Marks| {
            // The direct clients of an Evacuated region move with the others.
            let kept = required_freeze_change(
                &self.node.control.global_state(),
                self.regions.own_name(),
                table,
                marks,
            );
            epochs.get(&table.0).is_some_and(|epoch| marks.generations.revision >= *epoch)
                && !matches!(kept, Some(FreezeChange::Freeze(_)))
        };
        let report = |hosted: Arc<HostedPartition>| async move {
            epochs.get(&hosted.spec.table.0)?;
            let fenced = async {
                while !is_fenced(hosted.spec.table, &hosted.replica.marks()) {
                    rt::sleep(POLL_INTERVAL).await;
                }
            };
            rt::timeout(ACKNOWLEDGEMENT_TIMEOUT, fenced).await.ok()?;
            self.fenced_leader_status(hosted, target).await
        };
        Ok(self.status_with(report, is_fenced).await)
    }

    /// The status of a leader, with the position at which the fenced traffic has stopped.
    async fn fenced_leader_status(
        &self,
        hosted: Arc<HostedPartition>,
        target: u16,
    ) -> Option<LeaderStatus> {
        let position = rt::timeout(FLUSH_TIMEOUT, hosted.fenced_position()).await.ok()?.ok()?;
        if hosted.spec.region.number != target && self.regions.is_replica(hosted.spec.table, target)
        {
            let acknowledged = self.acknowledged(&hosted, target, position);
            let _ = rt::timeout(ACKNOWLEDGEMENT_TIMEOUT, acknowledged).await;
        }
        Some(LeaderStatus { position: position.0, ..self.leader_status(&hosted)? })
    }

    async fn acknowledged(&self, hosted: &HostedPartition, target: u16, position: Position) {
        let progress = &self.regions.replication_progress;
        let partition = hosted.spec.partition;
        loop {
            let updated = progress.next_update(partition, target);
            if progress.progress(partition, target).is_some_and(|it| it.acked >= position) {
                return;
            }
            updated.await;
        }
    }

    /// Responds to `RegionsRequest::Merged`.
    pub(crate) async fn merged_status(&self) -> Result<ReplicationStatus, RegionsError> {
        if !self.node.control.confirm_catalog().await {
            return Err(RegionsError::NoQuorum);
        }
        // A region that was out of service must not return with a catalog that names outdated write regions.
        let is_current = |table, marks: &Marks| {
            let catalog = self.node.catalog();
            let writer = catalog.table_by_id(table).and_then(|it| it.write_region());
            writer.is_none_or(|it| it.epoch <= marks.generations.revision)
        };
        let report = |hosted: Arc<HostedPartition>| async move {
            let unfinished = rt::timeout(FLUSH_TIMEOUT, hosted.flush()).await.ok()?.ok()?;
            let is_current = is_current(hosted.spec.table, &hosted.replica.marks());
            self.leader_status(&hosted).filter(|_| is_current && !unfinished.has_parked)
        };
        Ok(self.status_with(report, is_current).await)
    }

    /// The status of the global tables, with `report` for each leader that is awake. A sleeping partition has no
    /// unfinished work, and a new liveness round proves that it still sleeps.
    async fn status_with<F: Future<Output = Option<LeaderStatus>>>(
        &self,
        report: impl Fn(Arc<HostedPartition>) -> F,
        reports_sleeping: impl Fn(TableId, &Marks) -> bool,
    ) -> ReplicationStatus {
        let mut leaders = self.node.hosting.partitions();
        leaders.retain(|one| one.group.leader_term().is_some() && one.replica.marks().is_global());
        let awake = join_all(leaders.into_iter().map(report));
        let (awake, round) = tokio::join!(biased; awake, liveness_round::run_once(&self.node));
        let asleep =
            round.partitions.iter().filter(|it| reports_sleeping(it.spec.table, &it.marks()));
        let asleep = asleep.map(|sleeping| self.sleeping_status(sleeping));
        let reports = awake.into_iter().flatten().chain(asleep);
        let mut reports: BTreeMap<_, _> = reports.map(|led| (led.partition(), led)).collect();
        self.partition_status(&ALL_TABLES, |id| reports.remove(&id))
    }
}

/// Cancels the handovers that remain fenced in this region for too long. This is not a `RegionTask`, because followers
/// must also measure the time. Otherwise a change of leader could prolong a fence beyond the timeout of its senders.
pub(crate) async fn cancel_abandoned_handovers(replication: Arc<Replication>) {
    let node = &replication.node;
    let mut region = node.control.watch_region();
    let mut global = node.control.watch_global();
    let is_open = |name: &str, fence: u64| {
        node.control.global_state().regions().get(name).is_some_and(|it| it.handover.epoch <= fence)
    };
    loop {
        global.borrow_and_update();
        let mut open = region.borrow_and_update().handover_fences().clone();
        open.retain(|name, fence| is_open(name, *fence));
        if open.is_empty() {
            tokio::select! {
                biased;
                Ok(()) = region.changed() => {}
                Ok(()) = global.changed() => {}
                else => return,
            }
            continue;
        }
        // Stop waiting when the attempt ends, so that the timeout of the next attempt starts with its own fence.
        let ended = global.wait_for(|state| {
            let has_ended = |(name, fence): (&String, &u64)| {
                state.regions().get(name).is_none_or(|it| it.handover.epoch > *fence)
            };
            open.iter().all(has_ended)
        });
        if rt::timeout(FENCE_TIMEOUT, ended).await.is_ok() {
            continue;
        }
        let leads = node.region_term().is_some();
        for (name, fence) in open.into_iter().filter(|(name, fence)| leads && is_open(name, *fence))
        {
            tracing::warn!(region = name, "a handover did not end in time and is cancelled");
            replication.cancel_handover(&name, fence).await;
        }
    }
}
