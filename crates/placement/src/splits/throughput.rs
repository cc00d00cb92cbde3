//! Compares a table's partitions with the number that its throughput needs.

use meridian_control::partition_count::for_throughput;
use meridian_control::region::{IndexRecord, PartitionRecord, RegionState};
use meridian_model::KeyRange;
use meridian_replica::context::NodeContext;

/// Whether the table has fewer partitions than its provisioned throughput needs, and this partition covers
/// more than its share of the hash range.
pub(super) fn is_too_wide(
    node: &NodeContext,
    state: &RegionState,
    record: &PartitionRecord,
) -> bool {
    let Some(table) = state.table_by_id(record.table) else { return false };
    let Some(base) = state.base_table(table) else { return false };
    let index = base.indexes.iter().find(|index| index.id == table.id).map(IndexRecord::name);
    let needed = for_throughput(
        &base.in_region(&node.options.region).definition,
        index,
        state.nodes().len(),
    );
    table.partitions.len() < needed as usize
        && record.range.hash_width() * u128::from(needed) > KeyRange::full().hash_width()
}
