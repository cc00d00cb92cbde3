//! Lists and splits the partitions of a table.

use crate::node::Node;
use crate::strong::members::by_region;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{Partition, PartitionState, Partitions, Split, StrongPlacement};
use meridian_base::{GroupId, PartitionId, hex};
use meridian_control::planner::Observed;
use meridian_control::region::{PartitionRecord, Stage};
use meridian_model::key::HASH_BYTES;
use meridian_replica::health::observe::{Scope, observe_region};
use std::sync::Weak;

/// Only the hash of a boundary is shown. The rest is an item's key, which the read permission does not reveal.
fn hash_of(boundary: &[u8]) -> String {
    let padded = boundary.iter().copied().chain(std::iter::repeat(0));
    hex::encode(&padded.take(HASH_BYTES).collect::<Vec<u8>>())
}

impl Node {
    /// A partition as the catalog records it and as its leader reports it.
    pub(super) fn describe_partition(
        &self,
        record: &PartitionRecord,
        observed: Option<&Observed>,
    ) -> Partition {
        let learners = || record.replicas.learners.iter();
        Partition {
            region: self.options.region.clone(),
            partition: record.id.0,
            state: PartitionState::from(record.stage),
            parent: record.parent.map(|parent| parent.0),
            start: hash_of(&record.range.start),
            end: record.range.end.as_deref().map(hash_of),
            bytes: observed.and_then(|observed| observed.bytes),
            requests_per_s: observed.and_then(|observed| observed.requests_per_s),
            leader: observed.map(|observed| observed.leader.0),
            replicas: record.replicas.nodes().map(|node| node.0).collect(),
            learners: learners().map(|learner| learner.node.0).collect(),
            replaces: learners().map(|learner| learner.replaces.map(|node| node.0)).collect(),
            strong: self
                .catalog()
                .state()
                .is_strong(record.id)
                .then(|| self.strong_placement(observed)),
        }
    }

    fn strong_placement(&self, observed: Option<&Observed>) -> StrongPlacement {
        let global = self.control.global_state();
        let leader = observed.and_then(|observed| global.nodes().get(&observed.leader));
        let voters = observed.map(|observed| {
            let counts = by_region(&global, &observed.all_voters()).into_iter();
            counts.map(|(region, count)| (region.to_owned(), count)).collect()
        });
        StrongPlacement {
            strong: true,
            leader_region: leader.map(|leader| leader.region.clone()),
            voters,
        }
    }

    /// Whether this node hears a majority of a partition's voters, in all regions.
    pub(super) fn has_majority(
        &self,
        record: &PartitionRecord,
        observed: Option<&Observed>,
    ) -> bool {
        if !self.catalog().state().is_strong(record.id) {
            return self.majority_answers(&record.replicas.voters);
        }
        match self
            .hosting
            .partition(record.id)
            .filter(|_| record.replicas.voters.contains(&self.id()))
        {
            Some(hosted) => hosted.group.is_quorum(|voter| self.answers(voter)),
            None => {
                observed.is_some_and(|it| self.majority_answers(&Vec::from_iter(it.all_voters())))
            }
        }
    }

    /// Those that serve requests are in the order of their ranges. This wakes no partition.
    pub(super) async fn list_partitions(&self, table: &str) -> Result<Partitions, AdminError> {
        let catalog = self.catalog();
        let table = catalog.table(table).ok_or_else(|| self.no_table(table))?;
        let seen =
            observe_region(self, &Scope::Some(table.family().map(GroupId::Partition).collect()))
                .await;
        let rows = table.family().filter_map(|id| {
            let observed = seen.groups.get(&GroupId::Partition(id)).map(|(_, observed)| observed);
            Some(self.describe_partition(catalog.partition(id)?, observed))
        });
        let (routed, unrouted) = rows.partition(Partition::is_routed);
        Ok(Partitions {
            table: table.name.clone(),
            partitions: routed,
            unrouted_partitions: unrouted,
        })
    }

    pub(super) async fn partition_split(
        &self,
        table: &str,
        partition: u64,
    ) -> Result<Split, AdminError> {
        let (catalog, id) = (self.catalog(), PartitionId(partition));
        let table_id = catalog.table(table).ok_or_else(|| self.no_table(table))?.id;
        let hint = format!("see `meridian admin partition list {table}`");
        let Some(record) = catalog.partition(id).filter(|record| record.table == table_id) else {
            let region = &self.options.region;
            let text = format!("table {table} has no partition {partition} in {region}; {hint}");
            return Err(AdminError::NotFound(text));
        };
        if record.stage == Stage::Retired {
            return Err(AdminError::Refused(format!(
                "the partition has been split already; {hint}"
            )));
        }
        let node = self.this.get().and_then(Weak::upgrade).expect("a node that serves has started");
        let children = node.split_partition(id).await.map_err(AdminError::Refused)?;
        Ok(Split { partition, children: children.map(|child| child.0).to_vec() })
    }

    fn no_table(&self, table: &str) -> AdminError {
        AdminError::TableNotFound(format!("there is no table {table} in {}", self.options.region))
    }
}
