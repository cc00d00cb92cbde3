//! The partitions that have a replica assigned to this node.

use crate::replicas::local::LocalReplicas;
use meridian_base::PartitionId;
use meridian_control::changes::Changed;
use meridian_control::region::{Catalog, PartitionRecord, TableRecord};
use meridian_partition::PartitionSpec;
use std::collections::BTreeMap;

/// The partitions of which this node is to hold a replica, with their tables, as far as a change concerns them.
pub fn held<'a>(
    node: &LocalReplicas,
    catalog: &'a Catalog,
    changed: &Changed,
) -> BTreeMap<PartitionId, (&'a PartitionRecord, &'a TableRecord)> {
    let records: Vec<_> = match changed {
        Changed::All => catalog.partitions().collect(),
        Changed::Tables(tables) => {
            let ids = tables
                .iter()
                .filter_map(|id| catalog.table_by_id(*id))
                .flat_map(|table| table.family());
            ids.filter_map(|id| catalog.partition(id)).collect()
        }
    };
    let here = records.into_iter().filter(|record| is_held(node, catalog, record));
    here.filter_map(|record| Some((record.id, (&**record, &**catalog.table_by_id(record.table)?))))
        .collect()
}

/// Whether this node is to hold a replica of a partition.
pub fn is_held(node: &LocalReplicas, catalog: &Catalog, record: &PartitionRecord) -> bool {
    record.replicas.holds(node.id())
        && !node.table_keys.refuses(&node.log, catalog, record)
        && catalog
            .table_by_id(record.table)
            .is_some_and(|table| !catalog.state().is_disposable(table))
}

/// What a partition is, as its replica here needs to know it.
pub fn spec_of(
    node: &LocalReplicas,
    record: &PartitionRecord,
    table: &TableRecord,
) -> Result<PartitionSpec, String> {
    Ok(PartitionSpec {
        table: record.table,
        partition: record.id,
        region: node.region_id().ok_or("the region has no id yet")?,
        range: record.range.clone(),
        schema: table.definition.key.clone(),
        local: table.definition.local_indexes.clone(),
    })
}
