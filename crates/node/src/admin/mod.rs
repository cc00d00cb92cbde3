//! The node's implementation of the admin API.

mod backup_plans;
mod compare;
mod comparisons;
mod entries;
mod health;
mod identities;
mod init;
mod inspect;
mod node_removal;
mod nodes;
mod operations;
mod partitions;
mod refound;
mod region_addition;
mod region_removal;
mod regions;
pub(crate) mod restore_jobs;
mod restores;
mod rpo_limit;
mod table_findings;
mod table_routes;
mod tasks;

pub(crate) use restores::{Found, Requester};

use crate::delivery::triggers;
use crate::node::Node;
use async_trait::async_trait;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_admin::types::UntimedFaults;
use meridian_admin::{Body, Empty};
use meridian_control::feature_level::Feature;
use meridian_control::health::ProbeHealth;
use meridian_control::region::RegionState;
use meridian_replica::errors::unavailable;
use meridian_runtime as rt;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// How long a command waits for the region group to elect a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Node {
    /// The confirmed state of the region, for an operator's command, which nothing retries.
    async fn await_region_quorum(&self) -> Result<Arc<RegionState>, AdminError> {
        let began = rt::now();
        loop {
            match self.region_as_of_now().await {
                Some(state) => return Ok(state),
                None if began.elapsed() < ELECTION_TIMEOUT => rt::sleep(POLL_INTERVAL).await,
                None => return Err(unavailable("the region group has no quorum")),
            }
        }
    }

    /// Authorizes `/admin/fault`; the fault registry then applies it.
    fn fault(
        &self,
        clock_ahead_ms: Option<i64>,
        disk_full: Option<bool>,
    ) -> Result<UntimedFaults, AdminError> {
        if !self.options.rehearses {
            let text = "this fault can be injected only into a playground node";
            return Err(AdminError::Refused(text.into()));
        }
        tracing::warn!(?clock_ahead_ms, ?disk_full, "injecting a fault");
        Ok(UntimedFaults { clock_ahead_ms, disk_full })
    }
}

#[async_trait]
impl AdminBackend for Node {
    async fn ready(&self) -> Result<(), String> {
        Node::ready(self)
    }

    fn health(&self) -> Option<ProbeHealth> {
        Some(self.performance.probe())
    }

    async fn region_ready(&self) -> Result<(), String> {
        Node::region_ready(self)
    }

    async fn call(&self, call: AdminCall) -> Result<Value, AdminError> {
        Ok(match call {
            AdminCall::Status => self.status().await.to_json(),
            AdminCall::Tables => self.list_tables().await.to_json(),
            AdminCall::Regions { survivors } => self.list_regions(survivors).await.to_json(),
            AdminCall::Notices(posted) => {
                self.notices.add_abandoned(posted.abandoned);
                self.notices.add(posted.notices).map(|()| Empty {})?.to_json()
            }
            AdminCall::Operations => self.list_operations().await.to_json(),
            AdminCall::OperationCancel { id } => self.cancel_operation(&id).await?.to_json(),
            AdminCall::RegionAddAndFill { region, rebuild, tables } => {
                self.region_add_and_fill(&region, rebuild, tables).await?.to_json()
            }
            AdminCall::Conflicts { table } => self.list_conflicts(&table).await?.to_json(),
            AdminCall::Lag => self.lags().await.to_json(),
            AdminCall::Tasks => self.list_tasks().to_json(),
            AdminCall::Top => self.recent_requests.top(self).to_json(),
            AdminCall::HotKeys { table, index } => {
                self.key_counts.list(self, &table, index.as_deref())?.to_json()
            }
            AdminCall::Replicas { table } => self.list_replicas(&table)?.to_json(),
            AdminCall::Partitions { table } => self.list_partitions(&table).await?.to_json(),
            AdminCall::TableSplit(request) => self.table_split(&request).await?.to_json(),
            AdminCall::PartitionSplit { table, partition } => {
                self.partition_split(&table, partition).await?.to_json()
            }
            AdminCall::Digest { table, partition } => {
                self.digests(&table, partition).await?.to_json()
            }
            AdminCall::Dump { table, partition, after } => {
                self.dump(&table, partition, after.as_deref()).await?.to_json()
            }
            AdminCall::Entries { table, index, partition, after } => {
                self.index_entries((&table, &index), partition, after.as_deref()).await?.to_json()
            }
            AdminCall::Comparisons { keys } => comparisons::show(self, keys).await?.to_json(),
            AdminCall::StartComparisons { table } => {
                comparisons::start(self, table.as_deref()).await.map(|()| Empty {})?.to_json()
            }
            AdminCall::ReplaceReplica(request) => {
                comparisons::replace(self, request).await?.to_json()
            }
            AdminCall::Archived => self.list_archive(None).await?.to_json(),
            AdminCall::VaultContents { vault } => self.list_archive(Some(vault)).await?.to_json(),
            AdminCall::Backups => backup_plans::list_backups(self).to_json(),
            AdminCall::CopyBackup(request) => backup_plans::copy(self, request).await?.to_json(),
            AdminCall::Triggers => triggers::list(&self.control.global_state()).to_json(),
            AdminCall::ChangeTrigger(call) => {
                let global = self.replication.confirmed_state_with(Feature::Delivery).await?;
                triggers::change(&self.delivery, &global, *call).await?.to_json()
            }
            AdminCall::BackupPlans => backup_plans::list_plans(self).to_json(),
            AdminCall::PreviewPlan(plan) => backup_plans::preview(self, &plan).await?.to_json(),
            AdminCall::ApplyPlan(request) => backup_plans::apply(self, *request).await?.to_json(),
            AdminCall::RemovePlan { name } => backup_plans::remove(self, name).await?.to_json(),
            AdminCall::Rewrap { cluster, region } => self.rewrap(cluster, region).await?.to_json(),
            AdminCall::Restore { from, to, at_ms, kind } => {
                self.begin_restore(&from, &to, at_ms, kind).await?.to_json()
            }
            AdminCall::StartRestoreJob(request) => {
                restore_jobs::start(self, *request).await?.to_json()
            }
            AdminCall::RestoreJob { id, acknowledge } => {
                restore_jobs::follow(self, id, acknowledge).await?.to_json()
            }
            AdminCall::Restoring { table } => self.restore_progress(&table)?.to_json(),
            AdminCall::Compare { from, restored, partition, at_ms } => {
                self.compare_restored(&from, &restored, partition, at_ms).await?.to_json()
            }
            AdminCall::TableSwap { first, second } => {
                self.table_swap(&first, &second).await?.to_json()
            }
            AdminCall::TableDrop { table } => self.table_drop(&table).await?.to_json(),
            AdminCall::TableSetRpo { table, limit } => {
                self.table_set_rpo(&table, limit).await?.to_json()
            }
            AdminCall::TableMove(request) => {
                table_routes::move_tables(self, request).await?.to_json()
            }
            AdminCall::TableShareReads(request) => {
                table_routes::share_reads(self, request).await?.to_json()
            }
            AdminCall::TablePromote(request) => {
                table_findings::promote(self, request).await?.to_json()
            }
            AdminCall::TableWaive(request) => table_findings::waive(self, request).await?.to_json(),
            AdminCall::ClusterInit { nodes } => self.cluster_init(nodes).await?.to_json(),
            AdminCall::FinalizeUpgrade => self.finalize_upgrade().await?.to_json(),
            AdminCall::RegionFail { region, override_epoch, without_majority, force } => {
                if without_majority {
                    self.refound(&region, force).await?;
                }
                self.region_fail(&region, override_epoch, force).await?.to_json()
            }
            AdminCall::RegionRestore { region, force } => {
                self.replication.fail_back(&region, force).await?.to_json()
            }
            AdminCall::RegionHandover { region, token } => {
                self.replication.hand_over_to_preferred(&region, token).await?.to_json()
            }
            AdminCall::RegionEvacuate { region, abort: true, .. } => {
                self.replication.abort_evacuation(&region).await?.to_json()
            }
            AdminCall::RegionEvacuate { region, target, abort: false, keep_regional } => {
                self.replication.evacuate(&region, target, keep_regional).await?.to_json()
            }
            AdminCall::RegionAdd { region, rebuild } => {
                self.region_add(&region, rebuild).await?.to_json()
            }
            AdminCall::RegionFill { region, tables } => {
                self.replication.fill(&region, tables, None).await?.to_json()
            }
            AdminCall::RegionRemove { region, force } => {
                self.region_remove(&region, force).await?.to_json()
            }
            AdminCall::Fault { clock_ahead_ms, disk_full } => {
                self.fault(clock_ahead_ms, disk_full)?.to_json()
            }
            AdminCall::NodeStart { .. } => {
                return Err(AdminError::Refused(
                    "only the playground that owns a node can start it".into(),
                ));
            }
            AdminCall::NodeAdd { node } => self.node_add(node).await?.to_json(),
            AdminCall::NodeDrain { node } => self.node_drain(node).await?.to_json(),
            AdminCall::NodeRemove { node, force } => self.node_remove(node, force).await?.to_json(),
            AdminCall::Identities(call) => self.manage_identities(call).await?,
        })
    }
}
