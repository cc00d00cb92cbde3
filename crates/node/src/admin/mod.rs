//! The node's implementation of the admin API.

mod conversion;
pub(crate) mod drills;
pub mod entries;
pub mod health;
pub mod inspect;
mod objectives;
pub mod operations;
pub(crate) mod outages;
pub mod partitions;
mod protection;
pub mod readiness;
mod recovery_history;
pub mod regions;
mod rewinds;
pub mod rpo_limit;
mod swapped_policies;
mod table_access;
pub mod table_findings;
pub mod table_routes;
pub mod table_swap;
pub mod tasks;
mod vault_recovery;

use crate::admin::entries::index_entries;
use crate::admin::inspect::digests;
use crate::admin::inspect::dump;
use crate::admin::inspect::list_replicas;
use crate::admin::inspect::list_tables;
use crate::admin::inspect::status;
use crate::admin::operations::cancel_operation;
use crate::admin::operations::list_operations;
use crate::admin::partitions::list_partitions;
use crate::admin::partitions::partition_split;
use crate::admin::partitions::table_split;
use crate::admin::regions::lags;
use crate::admin::regions::list_conflicts;
use crate::admin::regions::list_regions;
use crate::admin::rpo_limit::table_set_rpo;
use crate::admin::table_swap::table_swap;
use crate::admin::tasks::list_tasks;
use crate::node::Node;
use async_trait::async_trait;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_admin::types::{HeldBackups, UntimedFaults};
use meridian_admin::{Body, Empty};
use meridian_backup::jobs::rewind;
use meridian_backup::plans::changes as plans;
use meridian_backup::restore::jobs as restore_jobs;
use meridian_comparison::reports;
use meridian_control::health::ProbeHealth;
use meridian_delivery::triggers;
use serde_json::Value;

/// Authorizes `/admin/fault`; the fault registry then applies it.
fn fault(
    node: &Node,
    clock_ahead_ms: Option<i64>,
    disk_full: Option<bool>,
) -> Result<UntimedFaults, AdminError> {
    if !node.context.options.rehearses {
        let text = "this fault can be injected only into a playground node";
        return Err(AdminError::Refused(text.into()));
    }
    tracing::warn!(?clock_ahead_ms, ?disk_full, "injecting a fault");
    Ok(UntimedFaults { clock_ahead_ms, disk_full })
}

/// Whether a node serves the call while it waits for the feature level: those that show why it waits, those that
/// routers need, and the one that replaces a lost majority.
fn is_served_at_gate(call: &AdminCall) -> bool {
    matches!(
        call,
        AdminCall::Status
            | AdminCall::Tables
            | AdminCall::Regions { .. }
            | AdminCall::Lag
            | AdminCall::Tasks
            | AdminCall::Operations
            | AdminCall::OutageRecords
            | AdminCall::ReadinessEvidence { .. }
            | AdminCall::Notices(_)
            | AdminCall::RouterHeartbeat(_)
            | AdminCall::RegionFail { .. }
    )
}

#[async_trait]
impl AdminBackend for Node {
    async fn ready(&self) -> Result<(), String> {
        self.readiness.ready()
    }

    fn health(&self) -> Option<ProbeHealth> {
        Some(health::probe(self))
    }

    async fn region_ready(&self) -> Result<(), String> {
        health::region_ready(self)
    }

    async fn call(&self, call: AdminCall) -> Result<Value, AdminError> {
        if !is_served_at_gate(&call)
            && let Some(reason) = self.membership.gate.waiting_reason()
        {
            let reason = self.membership.exclusion_reason().unwrap_or(reason);
            return Err(AdminError::Unavailable(reason));
        }
        Ok(match call {
            AdminCall::Status => status(self).await.to_json(),
            AdminCall::Tables => list_tables(self).await.to_json(),
            AdminCall::Regions { survivors } => list_regions(self, survivors).await.to_json(),
            AdminCall::Notices(posted) => {
                self.context.notices.add_abandoned(posted.abandoned);
                self.context.notices.add(posted.notices).map(|()| Empty {})?.to_json()
            }
            AdminCall::OutageRecords => outages::list(self).await.to_json(),
            AdminCall::RouterHeartbeat(heartbeat) => self.heartbeats.receive(heartbeat)?.to_json(),
            AdminCall::ObserveOutage(posted) => {
                outages::observe(&self.context, *posted).await.map(|()| Empty {})?.to_json()
            }
            AdminCall::Drill(call) => drills::call(self, *call).await?,
            AdminCall::Operations => list_operations(self).await.to_json(),
            AdminCall::OperationCancel { id } => cancel_operation(self, &id).await?.to_json(),
            AdminCall::RegionAddAndFill { region, rebuild, tables } => {
                self.regions.region_add_and_fill(&region, rebuild, tables).await?.to_json()
            }
            AdminCall::Conflicts { table } => list_conflicts(self, &table).await?.to_json(),
            AdminCall::StrandedTables { region, since_ms } => {
                self.replication.stranded_tables(&region, since_ms).await?.to_json()
            }
            AdminCall::Lag => lags(self).await.to_json(),
            AdminCall::ReadinessEvidence { node_only } => {
                readiness::evidence(self, node_only).await.to_json()
            }
            AdminCall::Tasks => list_tasks(self).to_json(),
            AdminCall::Top => self.recent_requests.top(&self.context).to_json(),
            AdminCall::HotKeys { table, index } => {
                self.item_access.key_counts.list(&self.context, &table, index.as_deref())?.to_json()
            }
            AdminCall::Replicas { table } => list_replicas(self, &table)?.to_json(),
            AdminCall::Partitions { table } => list_partitions(self, &table).await?.to_json(),
            AdminCall::TableSplit(request) => table_split(self, &request).await?.to_json(),
            AdminCall::PartitionSplit { table, partition } => {
                partition_split(self, &table, partition).await?.to_json()
            }
            AdminCall::Digest { table, partition } => {
                digests(self, &table, partition).await?.to_json()
            }
            AdminCall::Dump { table, partition, after } => {
                dump(self, &table, partition, after.as_deref()).await?.to_json()
            }
            AdminCall::Entries { table, index, partition, after } => {
                index_entries(self, &table, &index, partition, after.as_deref()).await?.to_json()
            }
            AdminCall::Comparisons { keys } => {
                reports::show(&self.comparator, keys).await.to_json()
            }
            AdminCall::StartComparisons { table, run } => {
                reports::start(&self.comparator, table.as_deref(), run).await?.to_json()
            }
            AdminCall::ReplaceReplica(request) => {
                reports::replace(&self.comparator, request).await?.to_json()
            }
            AdminCall::Archived => self.restores.list_archive(None).await?.to_json(),
            AdminCall::ArchivedAt { at_ms } => {
                self.restores.list_archive_at(at_ms).await?.to_json()
            }
            AdminCall::VaultContents { vault } => {
                self.restores.list_archive(Some(vault)).await?.to_json()
            }
            AdminCall::VaultDescriptions(query) => self
                .archive
                .cluster_descriptions(query.vault.as_deref(), &query.cluster)
                .await?
                .to_json(),
            AdminCall::RecoveredTables => vault_recovery::tables(self).await?.to_json(),
            AdminCall::ConvertTables(request) => {
                conversion::convert(self, *request).await?.to_json()
            }
            AdminCall::RevertTables(request) => conversion::revert(self, request).await?.to_json(),
            AdminCall::RecoverStrong(request) => {
                vault_recovery::make_strong(self, *request).await?.to_json()
            }
            AdminCall::RecoverKinesis(request) => {
                vault_recovery::change_kinesis(self, *request).await.map(|()| Empty {})?.to_json()
            }
            AdminCall::Backups => plans::list_backups(&self.plans).await.to_json(),
            AdminCall::CreateBackup(request) => {
                protection::create_backup(self, request).await?.to_json()
            }
            AdminCall::RunPlan(request) => plans::run(&self.plans, request).await?.to_json(),
            AdminCall::CopyBackup(request) => plans::copy(&self.plans, request).await?.to_json(),
            AdminCall::Triggers => triggers::list(&self.context.control.global_state()).to_json(),
            AdminCall::ChangeTrigger(call) => {
                let global = self.replication.confirmed_state().await?;
                triggers::execute_call(&self.delivery, &global, *call).await?.to_json()
            }
            AdminCall::BackupPlans => plans::list_plans(&self.context).to_json(),
            AdminCall::PreviewPlan(plan) => plans::preview(&self.plans, &plan).await?.to_json(),
            AdminCall::ApplyPlan(request) => plans::apply(&self.plans, *request).await?.to_json(),
            AdminCall::RemovePlan { name } => plans::remove(&self.plans, name).await?.to_json(),
            AdminCall::Objectives => objectives::list(self).await?.to_json(),
            AdminCall::SetObjective(request) => objectives::set(self, *request).await?.to_json(),
            AdminCall::ExtendObjective(request) => {
                objectives::extend(self, *request).await?.to_json()
            }
            AdminCall::Protections(query) => protection::list(self, query).await?.to_json(),
            AdminCall::AddReplica(request) => {
                protection::add_replica(self, request).await?.to_json()
            }
            AdminCall::KeepRecovery(request) => {
                protection::keep_recovery(self, request).await?.to_json()
            }
            AdminCall::RemoveObjective { name } => objectives::remove(self, name).await?.to_json(),
            AdminCall::RecoveryHistory => recovery_history::list(
                &self.context.control.global_state(),
                &self.context.control.region_state(),
            )
            .to_json(),
            AdminCall::DeleteArchived(request) => {
                // An outdated state can lack a region, whose objects would then count as abandoned.
                self.replication.confirmed_state().await?;
                self.restores.delete_archived(*request).await.map(|()| Empty {})?.to_json()
            }
            AdminCall::CheckKeys => self.archive.check_keys().await.to_json(),
            AdminCall::Rewrap { cluster, region, vault } => {
                self.restores.rewrap(cluster, region, vault).await?.to_json()
            }
            AdminCall::Restore { from, to, at_ms, kind } => {
                self.restores.begin_restore(&from, &to, at_ms, kind).await?.to_json()
            }
            AdminCall::StartRestoreJob(request) => {
                restore_jobs::start(&self.restores, *request).await?.to_json()
            }
            AdminCall::RestoreJob { id, acknowledge } => {
                restore_jobs::follow(&self.restores, id, acknowledge).await?.to_json()
            }
            AdminCall::Restoring { table } => self.restores.restore_progress(&table)?.to_json(),
            AdminCall::Compare { from, restored, partition, at_ms } => {
                self.restores.compare_restored(&from, &restored, partition, at_ms).await?.to_json()
            }
            AdminCall::TableSwap { first, second } => {
                table_swap(&self.replication, &first, &second).await?.to_json()
            }
            AdminCall::TableDrop { table } => {
                self.restores.drop_restored_table(&table).await?.to_json()
            }
            AdminCall::TableForceDrop { table } => {
                match self.replication.discard_parked(&table).await? {
                    Some(dropped) => dropped.to_json(),
                    None => meridian_placement::deletions::force_deletion(&self.context, &table)
                        .await?
                        .to_json(),
                }
            }
            AdminCall::TableSetRpo { table, limit } => {
                table_set_rpo(self, &table, limit).await?.to_json()
            }
            AdminCall::Rewind { call, caller } => {
                rewind::call(&self.archive, self, *call, caller).await?
            }
            AdminCall::RewindProgress { id } => {
                rewind::progress(&self.context, &id).await?.to_json()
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
            AdminCall::ClusterInit { nodes } => {
                self.membership.cluster_init(nodes).await?.to_json()
            }
            AdminCall::FinalizeUpgrade => self.upgrade.finalize_upgrade().await?.to_json(),
            AdminCall::HeldBackups => {
                let expiring = meridian_backup::legacy::held_backups(&self.plans).await?;
                HeldBackups { region: self.context.options.region.clone(), expiring }.to_json()
            }
            AdminCall::ReleaseOldBackups => {
                self.upgrade.release_old_backups().await?;
                Empty {}.to_json()
            }
            AdminCall::RegionFail { region, override_epoch, without_majority, force } => {
                let mut warning = None;
                if without_majority {
                    self.regions.refound(&region, force).await?;
                    warning = self.regions.refounding_warning(&region);
                }
                let mut failed = self.regions.region_fail(&region, override_epoch, force).await?;
                failed.warnings.extend(warning);
                failed.to_json()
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
            AdminCall::RegionEvacuate { region, target, abort: false, keep_regional, force } => {
                self.replication.evacuate(&region, target, keep_regional, force).await?.to_json()
            }
            AdminCall::RegionAdd { region, rebuild } => {
                self.regions.region_add(&region, rebuild).await?.to_json()
            }
            AdminCall::RegionFill { region, tables } => {
                self.replication.fill(&region, tables, None).await?.to_json()
            }
            AdminCall::RegionRole { region, is_witness } => {
                self.regions.set_role(&region, is_witness).await?.to_json()
            }
            AdminCall::RegionRemove { region, force } => {
                self.regions.region_remove(&region, force).await?.to_json()
            }
            AdminCall::Fault { clock_ahead_ms, disk_full } => {
                fault(self, clock_ahead_ms, disk_full)?.to_json()
            }
            AdminCall::NodeStart { .. } => {
                return Err(AdminError::Refused(
                    "only the playground that owns a node can start it".into(),
                ));
            }
            AdminCall::NodeAdd { node } => self.membership.node_add(node).await?.to_json(),
            AdminCall::NodeDrain { node } => self.membership.node_drain(node).await?.to_json(),
            AdminCall::NodeRemove { node, force } => {
                self.membership.node_remove(node, force).await?.to_json()
            }
            AdminCall::Identities(call) => self.identities.manage_identities(call).await?,
        })
    }
}
