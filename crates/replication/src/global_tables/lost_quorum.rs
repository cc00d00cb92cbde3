//! Recognizes a strong table that can never commit again, and deletes it. Any other must be reverted first.
//!
//! # Invariants
//!
//! - A partition counts as lost in all regions only if every member has answered that it cannot be elected, and no
//!   region that serves clients has a voter from which they could still read its items.
//!
//! Tested by `cluster_tests/strong/failures.rs` of `meridian-node`.

use super::conversions::command;
use super::partition_maps::map_in;
use crate::context::Replication;
use meridian_api::backend::ChangeError;
use meridian_base::{NodeId, PartitionId, TableId, boxed};
use meridian_control::global::{GlobalState, Refusal, StrongChange};
use meridian_control::region::{self, TableRecord};
use meridian_control::strong::Phase;
use meridian_control::table::{ReplicaStatus, TableStatus};
use meridian_replica::messages::regions::{RegionsRequest, RegionsResponse};
use std::collections::{BTreeMap, BTreeSet};

/// What a partition of a strong table has permanently lost.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum QuorumLoss {
    /// Its majority. Clients may still be able to read its items.
    Majority,
    /// Its majority and every copy that clients could read, so this region can never complete its replica.
    AllCopies,
}

/// Whether a node has not been removed from the cluster.
pub(super) fn remains(global: &GlobalState, node: NodeId) -> bool {
    global.nodes().get(&node).is_none_or(|it| !it.state.is_removed())
}

impl Replication {
    /// Returns `None` unless so many voters of a strong table's partition were removed that it can never commit again.
    #[boxed]
    pub async fn quorum_loss(&self, table: &TableRecord) -> Option<QuorumLoss> {
        let is_joining = table.strong().is_some() && table.status == TableStatus::Creating;
        if is_joining && self.lost_partitions(table).await.is_some_and(|lost| !lost.is_empty()) {
            return Some(QuorumLoss::AllCopies);
        }
        self.has_lost_majority(table).then_some(QuorumLoss::Majority)
    }

    /// Deletes a strong table that has lost its quorum, in all its regions.
    pub async fn abandon(&self, table: &TableRecord, loss: QuorumLoss) -> Result<(), ChangeError> {
        // A table that stays Creating accepts no change of its protection, and no client can read its items.
        if table.definition.deletion_protection && loss != QuorumLoss::AllCopies {
            return Err(region::Refusal::DeletionProtected.into());
        }
        let strong = table.strong().ok_or(Refusal::Strong)?;
        let change = StrongChange::Advance(Phase::Abandoned);
        self.node.change_globally(&command(table, strong, change)).await
    }

    /// Whether this node can tell by itself that a partition has lost its majority.
    fn has_lost_majority(&self, table: &TableRecord) -> bool {
        let global = self.node.control.global_state();
        let Some(strong) = table.strong() else {
            return false;
        };
        let catalog = self.node.catalog();
        let is_home_removed = global.nodes_of(&strong.home).next().is_none();
        catalog.partitions_of(table.id).any(|record| {
            let hosted = self
                .node
                .hosting
                .partition(record.id)
                .filter(|_| record.replicas.voters.contains(&self.node.id()));
            hosted.map_or(is_home_removed && record.replicas.voters.is_empty(), |it| {
                it.group.is_quorum(|_| true) && !it.group.is_quorum(|voter| remains(&global, voter))
            })
        })
    }

    /// The partitions that have only learners and a witness's voters left, none of which can be elected. Returns `None`
    /// if a region or a member cannot be asked.
    async fn lost_partitions(&self, table: &TableRecord) -> Option<BTreeSet<PartitionId>> {
        let global = self.await_global_quorum().await.ok()?;
        let shared = global.strong_table(table.id)?.snapshot();
        let mut lost = BTreeSet::from_iter(table.partitions.iter().copied());
        let mut held: BTreeMap<NodeId, BTreeSet<PartitionId>> = BTreeMap::new();
        for (region, status) in Vec::from_iter(shared.statuses()) {
            if global.nodes_of(region).next().is_none() {
                continue;
            }
            let Some(map) = map_in(&self.node, region, table.id, &shared).await.ok()? else {
                if status == ReplicaStatus::Active {
                    // The region may just have ended a reversal.
                    return None;
                }
                continue;
            };
            let is_witness = !shared.replicas.contains_key(region);
            lost.retain(|id| {
                map.records.get(id).is_some_and(|it| is_witness || it.replicas.voters.is_empty())
            });
            for (id, record) in &map.records {
                let learners = record.replicas.learners.iter().map(|learner| &learner.node);
                for member in record.replicas.voters.iter().chain(learners) {
                    held.entry(*member).or_default().insert(*id);
                }
            }
        }
        for (member, partitions) in held {
            if remains(&global, member) && !lost.is_disjoint(&partitions) {
                let unelectable = self.unelectable_replicas(member, table.id).await?;
                lost.retain(|id| !partitions.contains(id) || unelectable.contains(id));
            }
        }
        Some(lost)
    }

    /// The partitions of a table whose replica on a node cannot become the leader.
    async fn unelectable_replicas(
        &self,
        member: NodeId,
        table: TableId,
    ) -> Option<BTreeSet<PartitionId>> {
        let request = RegionsRequest::ReplicationStatusOf { first: table.0, last: table.0 };
        let response = self.ask_regions(member, &request).await.ok()?;
        let RegionsResponse::ReplicationStatus(status) = response else { return None };
        let unelectable = status.strong.iter().filter(|it| it.is_unelectable);
        Some(unelectable.map(|it| PartitionId(it.partition)).collect())
    }
}
