//! The partitions that have a replica assigned to this node.

use crate::errors::ReplicaError;
use crate::replicas::local::LocalReplicas;
use meridian_base::PartitionId;
use meridian_control::changes::Changed;
use meridian_control::region::{Catalog, PartitionRecord, TableRecord};
use meridian_partition::PartitionSpec;
use meridian_replica::context::NodeContext;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The partitions of the changed tables that have a replica assigned to this node, with their tables.
pub fn assigned_partitions<'a>(
    replicas: &LocalReplicas,
    catalog: &'a Catalog,
    changed: &Changed,
) -> BTreeMap<PartitionId, (&'a PartitionRecord, &'a Arc<TableRecord>)> {
    let records: Vec<_> = match changed {
        Changed::All => catalog.partitions().collect(),
        Changed::Tables(tables) => {
            let ids = tables
                .iter()
                .filter_map(|id| catalog.table_by_id(*id))
                .flat_map(|table| table.all_partitions());
            ids.filter_map(|id| catalog.partition(id)).collect()
        }
    };
    let here = records.into_iter().filter(|record| is_assigned_here(replicas, catalog, record));
    here.filter_map(|record| Some((record.id, (&**record, catalog.table_by_id(record.table)?))))
        .collect()
}

/// Whether a replica of the partition is assigned to this node.
pub fn is_assigned_here(
    replicas: &LocalReplicas,
    catalog: &Catalog,
    record: &PartitionRecord,
) -> bool {
    record.replicas.holds(replicas.node.id())
        && !replicas.table_keys.refuses_replica(&replicas.node.log, catalog, record)
        && catalog
            .table_by_id(record.table)
            .is_some_and(|table| !catalog.state().is_disposable(table))
}

/// Builds the specification with which a replica of the partition is opened.
pub fn spec_of(
    node: &NodeContext,
    record: &PartitionRecord,
    table: &TableRecord,
) -> Result<PartitionSpec, ReplicaError> {
    Ok(PartitionSpec {
        table: record.table,
        partition: record.id,
        region: node.region_id().ok_or(ReplicaError::NoRegionId)?,
        range: record.range.clone(),
        schema: table.definition.key.clone(),
        local: table.definition.local_indexes.clone(),
    })
}
