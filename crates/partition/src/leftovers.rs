//! Removes engine data left behind by replicas whose metadata no longer exists.
//!
//! Tested by `cluster_tests/recovery/leftovers.rs` of `meridian-node`.

use crate::{PartitionError, PartitionSpec};
use crate::{layout, load_marker, ownership};
use meridian_base::limits::LOCAL_INDEXES_MAX;
use meridian_base::{PartitionId, TableId};
use meridian_model::KeyRange;
use meridian_storage::{Batch, Control, Engine, Range, Replacement};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The id in the marker of a removal that concerns no partition.
const NO_PARTITION: PartitionId = PartitionId(0);

/// Returns the tables for which an engine holds any record.
pub fn stored_tables(engine: &dyn Engine) -> Result<BTreeSet<TableId>, PartitionError> {
    let mut found = BTreeSet::new();
    for tag in layout::TABLE_TAGS {
        let mut next = Some(TableId(0));
        while let Some(first) = next {
            let mut next_table = None;
            engine.scan(layout::tables_from(tag, first), &mut |key, _| {
                next_table = layout::table_of(key);
                Control::Break(())
            })?;
            found.extend(next_table);
            next = next_table.and_then(|table| table.0.checked_add(1)).map(TableId);
        }
    }
    Ok(found)
}

/// Removes all records that are keyed by a partition, which need not have a replica on this node. Records that are
/// keyed by table remain.
pub fn remove_partition(
    engine: &Arc<dyn Engine>,
    partition: PartitionId,
) -> Result<(), PartitionError> {
    let ranges = layout::partition_ranges(partition);
    let marker = layout::installing_key(partition);
    if engine.get(&marker)?.is_some() || holds_any(engine.as_ref(), &ranges)? {
        Replacement::begin(engine, &ranges, &marker)?.finish()?;
    }
    load_marker::remove(engine.as_ref(), partition)?;
    // This marker is removed last. Otherwise a removal that resumes after a crash would treat the replica as the owner
    // of the items.
    if ownership::is_disowned(engine.as_ref(), partition)? {
        let mut batch = Batch::new();
        batch.delete(layout::disowned_key(partition));
        engine.write(batch)?;
    }
    Ok(())
}

/// Returns the partitions for which an engine holds a replica or a marker.
pub fn stored_partitions(engine: &dyn Engine) -> Result<BTreeSet<PartitionId>, PartitionError> {
    let mut found = BTreeSet::new();
    engine.scan_keys(layout::all_headers_and_markers(), &mut |key| {
        found.extend(layout::partition_of(key).filter(|id| *id != NO_PARTITION));
        Control::Continue(())
    })?;
    Ok(found)
}

/// Removes the keys of a table that lie outside of all `kept` ranges.
pub fn remove_outside(
    engine: &Arc<dyn Engine>,
    table: TableId,
    mut kept: Vec<KeyRange>,
) -> Result<(), PartitionError> {
    kept.sort_by(|one, other| one.start.cmp(&other.start));
    let mut unused_ranges = Vec::new();
    let mut from = Some(Vec::new());
    for range in kept {
        let Some(start) = from else { break };
        from = range.end.map(|end| end.max(start.clone()));
        unused_ranges.push(KeyRange { start, end: Some(range.start) });
    }
    unused_ranges.extend(from.map(|start| KeyRange { start, end: None }));
    for unused_range in unused_ranges.iter().filter(|unused_range| !unused_range.is_empty()) {
        let local = (0..)
            .take(LOCAL_INDEXES_MAX)
            .map(|number| layout::local_entries(table, number, unused_range));
        let ranges: Vec<Range> =
            [layout::items(table, unused_range), layout::tombstones(table, unused_range)]
                .into_iter()
                .chain(local)
                .collect();
        if holds_any(engine.as_ref(), &ranges)? {
            Replacement::begin(engine, &ranges, &layout::installing_key(NO_PARTITION))?.finish()?;
        }
    }
    Ok(())
}

/// Whether a replica is empty although its range has items, which opening it would delete.
pub fn would_delete_items(
    engine: &dyn Engine,
    spec: &PartitionSpec,
) -> Result<bool, PartitionError> {
    Ok(!ownership::has_state(engine, spec.partition)?
        && !ownership::is_disowned(engine, spec.partition)?
        && holds_any(engine, &layout::table_ranges(spec))?)
}

pub(crate) fn holds_any(engine: &dyn Engine, ranges: &[Range]) -> Result<bool, PartitionError> {
    let mut found = false;
    for range in ranges {
        engine.scan_keys(range.clone(), &mut |_| {
            found = true;
            Control::Break(())
        })?;
    }
    Ok(found)
}
