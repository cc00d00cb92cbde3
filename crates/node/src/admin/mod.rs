//! The node's implementation of the admin API.

mod compare;
mod entries;
mod health;
mod identities;
mod init;
mod inspect;
mod names;
mod nodes;
mod partitions;
mod refound;
mod region_members;
mod regions;
mod restores;
mod rpo_limit;
mod tasks;

use crate::node::Node;
use async_trait::async_trait;
use meridian_api::admin::{AdminBackend, AdminCall, AdminError};
use meridian_control::health::ProbeHealth;
use serde_json::{Value, json};

impl Node {
    /// Authorizes `/admin/fault`; the fault registry then applies it.
    fn fault(
        &self,
        clock_ahead_ms: Option<i64>,
        disk_full: Option<bool>,
    ) -> Result<Value, AdminError> {
        if !self.options.rehearses {
            let text = "only a node of a playground has faults at will";
            return Err(AdminError::Refused(text.into()));
        }
        tracing::warn!(?clock_ahead_ms, ?disk_full, "a fault is rehearsed");
        Ok(json!({"clock_ahead_ms": clock_ahead_ms, "disk_full": disk_full}))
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
        match call {
            AdminCall::Status => Ok(self.status_json().await),
            AdminCall::Tables => Ok(self.tables_json().await),
            AdminCall::Regions { survivors } => Ok(self.regions_json(survivors).await),
            AdminCall::Notices(notices) => self.notices.add(notices).map(|()| json!({})),
            AdminCall::Conflicts { table } => self.conflicts_json(&table).await,
            AdminCall::Lag => Ok(self.lag_json().await),
            AdminCall::Tasks => Ok(self.tasks_json()),
            AdminCall::Replicas { table } => self.replicas_json(&table),
            AdminCall::Partitions { table } => self.partitions_json(&table).await,
            AdminCall::PartitionSplit { table, partition } => {
                self.partition_split(&table, partition).await
            }
            AdminCall::Digest { table, partition } => self.digest_json(&table, partition).await,
            AdminCall::Dump { table, partition, after } => {
                self.dump_json(&table, partition, after.as_deref()).await
            }
            AdminCall::Entries { table, index, partition, after } => {
                self.entries_json((&table, &index), partition, after.as_deref()).await
            }
            AdminCall::Archived => self.archived_json().await,
            AdminCall::Rewrap { cluster, region } => self.rewrap(cluster, region).await,
            AdminCall::Restore { from, to, at_ms, kind } => {
                self.begin_restore(&from, &to, at_ms, kind).await
            }
            AdminCall::Restoring { table } => self.restoring_json(&table),
            AdminCall::Compare { from, restored, partition, at_ms } => {
                self.compare_json(&from, &restored, partition, at_ms).await
            }
            AdminCall::TableSwap { first, second } => self.table_swap(&first, &second).await,
            AdminCall::TableDrop { table } => self.table_drop(&table).await,
            AdminCall::TableSetRpo { table, limit } => self.table_set_rpo(&table, limit).await,
            AdminCall::ClusterInit { nodes } => self.cluster_init(nodes).await,
            AdminCall::FinalizeUpgrade => self.finalize_upgrade().await,
            AdminCall::RegionFail { region, override_epoch, without_majority, force } => {
                if without_majority {
                    self.refound(&region, force).await?;
                }
                self.region_fail(&region, override_epoch, force).await
            }
            AdminCall::RegionRestore { region, force } => {
                self.replication.fail_back(&region, force).await
            }
            AdminCall::RegionHandover { region, token } => {
                self.replication.hand_over_to_preferred(&region, token).await
            }
            AdminCall::RegionEvacuate { region, abort: true, .. } => {
                self.replication.abort_evacuation(&region).await
            }
            AdminCall::RegionEvacuate { region, target, abort: false, keep_regional } => {
                self.replication.evacuate(&region, target, keep_regional).await
            }
            AdminCall::RegionAdd { region, rebuild } => self.region_add(&region, rebuild).await,
            AdminCall::RegionFill { region, tables } => self.region_fill(&region, tables).await,
            AdminCall::RegionRemove { region, force } => self.region_remove(&region, force).await,
            AdminCall::Fault { clock_ahead_ms, disk_full } => self.fault(clock_ahead_ms, disk_full),
            AdminCall::NodeStart { .. } => Err(AdminError::Refused(
                "only the playground, whose child a node is, can start it".into(),
            )),
            AdminCall::NodeAdd { node } => self.node_add(node).await,
            AdminCall::NodeDrain { node } => self.node_drain(node).await,
            AdminCall::NodeRemove { node, force } => self.node_remove(node, force).await,
            AdminCall::Identities(call) => self.manage_identities(call).await,
        }
    }
}
