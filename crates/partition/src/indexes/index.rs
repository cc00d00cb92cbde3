//! Indexes: validates writes against them, computes a write's index cost, and verifies indexes
//! against the items. Local index entries are updated when a write is applied (`replica/apply.rs`),
//! and global index entries by `index_batch.rs`.
//!
//! # Invariants
//!
//! - An index that a write does not touch costs nothing.
//!
//! Tested by `index/tests.rs`, which also checks the entries after random writes.

#[cfg(test)]
mod tests;

use crate::PartitionError;
use crate::layout::{self, PartitionSpec};
use crate::record::{decode_image, decode_item_record};
use crate::request::Refusal;
use meridian_base::limits::ITEM_BYTES_MAX;
use meridian_model::local_index::item_of_entry;
use meridian_model::{
    IndexedVectors, Item, KeyError, KeySchema, LocalIndex, SecondaryIndex, item_bytes,
};
use meridian_storage::{Control, Range, View};

const WRITE_UNIT_BYTES: usize = 1024;
const VECTOR_WRITE_BYTES_MIN: usize = 1024;

/// Refuses an updated item that has an invalid value in a key attribute of an index.
pub fn check<'i>(
    mut indexes: impl Iterator<Item = &'i dyn SecondaryIndex>,
    item: &Item,
) -> Result<(), Refusal> {
    let checked = indexes.try_for_each(|index| index.check(item));
    checked.map_err(|error| match error {
        KeyError::Vector(..) => Refusal::Expression(error.to_string()),
        KeyError::EmptyString(_) => Refusal::IndexKeyEmpty("string"),
        KeyError::EmptyBinary(_) => Refusal::IndexKeyEmpty("binary"),
        KeyError::IndexTooLong { .. } | KeyError::SortTooLong | KeyError::PartitionTooLong => {
            Refusal::IndexKeyTooLong
        }
        KeyError::Mismatch { .. } | KeyError::Missing(_) | KeyError::SchemaMismatch => {
            Refusal::IndexKeyType
        }
    })
}

/// The cost of a write in an index: write capacity units, or `VectorWriteRequestBytes` for a vector index
/// (AWS: provisioned throughput considerations for secondary indexes).
pub fn write_cost(
    schema: &KeySchema,
    index: &dyn SecondaryIndex,
    vectors: &IndexedVectors,
    key: &[u8],
    images: [Option<&Item>; 2],
) -> u32 {
    let [before, after] =
        images.map(|item| Some((index.entry(key, item?)?, index.projected_item(schema, item?))));
    change_cost(before, after, |content| {
        let bytes = vectors.capacity_bytes(content, item_bytes(content));
        let cost = match index.vector() {
            None => bytes.div_ceil(WRITE_UNIT_BYTES).max(1),
            // The entry holds the vector without its attribute's name.
            Some(vector) => (bytes + vector.attribute.len()).max(VECTOR_WRITE_BYTES_MIN),
        };
        u32::try_from(cost).unwrap_or(u32::MAX)
    })
}

/// The cost of replacing one entry, given as its key and content, with another.
fn change_cost<T: PartialEq>(
    before: Option<(Vec<u8>, T)>,
    after: Option<(Vec<u8>, T)>,
    units: impl Fn(&T) -> u32,
) -> u32 {
    match (before, after) {
        (None, None) => 0,
        (Some((_, item)), None) | (None, Some((_, item))) => units(&item),
        (Some((old_key, old)), Some((new_key, new))) if old_key == new_key => {
            if old == new {
                0
            } else {
                units(&old).max(units(&new))
            }
        }
        (Some((_, old)), Some((_, new))) => units(&old) + units(&new),
    }
}

/// Whether an item of this size is too large together with its entries in the local indexes
/// (AWS: constraints, item size for tables with local secondary indexes).
pub fn is_too_large_with_entries<'i>(
    schema: &KeySchema,
    local: impl Iterator<Item = &'i dyn SecondaryIndex> + Clone,
    key: &[u8],
    item: &Item,
    bytes: usize,
) -> bool {
    // No entry is larger than its item.
    if bytes.saturating_mul(1 + local.clone().count()) <= ITEM_BYTES_MAX {
        return false;
    }
    let entries = local.filter(|index| index.entry(key, item).is_some());
    let entries = entries.map(|index| item_bytes(&index.projected_item(schema, item)));
    bytes + entries.sum::<usize>() > ITEM_BYTES_MAX
}

/// The size of the attributes that an index projects from an item.
pub fn projected_bytes(schema: &KeySchema, index: &dyn SecondaryIndex, item: &Item) -> u64 {
    item_bytes(&index.projected_item(schema, item)) as u64
}

/// Returns the named attributes of an item.
pub fn project(item: &Item, names: &[String]) -> Item {
    let kept = item.iter().filter(|(name, _)| names.contains(name));
    kept.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// The differences between a local index and the items.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexDifference {
    pub index: String,
    /// Items that should have an entry and have none.
    pub missing: u64,
    /// Entries that correspond to no item.
    pub stale: u64,
}

/// Compares the local indexes of a partition with its items, entry by entry, in one view. Scans the whole partition.
pub fn differences(
    view: &dyn View,
    spec: &PartitionSpec,
) -> Result<Vec<IndexDifference>, PartitionError> {
    let mut found = Vec::new();
    for (number, index) in layout::local_numbers(spec) {
        let missing = count_missing(view, spec, number, index)?;
        let stale = count_stale(view, spec, number, index)?;
        if missing > 0 || stale > 0 {
            found.push(IndexDifference { index: index.name.clone(), missing, stale });
        }
    }
    Ok(found)
}

fn count_missing(
    view: &dyn View,
    spec: &PartitionSpec,
    number: u8,
    index: &LocalIndex,
) -> Result<u64, PartitionError> {
    count(view, layout::items(spec.table, &spec.range), |key, value| {
        let encoded = layout::encoded_key_of(key);
        let Some(entry) = index.entry(encoded, &decode_stored_item(value)?) else {
            return Ok(false);
        };
        Ok(view.get(&layout::local_key(spec.table, number, &entry))?.is_none())
    })
}

fn count_stale(
    view: &dyn View,
    spec: &PartitionSpec,
    number: u8,
    index: &LocalIndex,
) -> Result<u64, PartitionError> {
    count(view, layout::local_entries(spec.table, number, &spec.range), |key, _| {
        let entry = layout::entry_of(key);
        let encoded = item_of_entry(entry).map_err(PartitionError::corrupt("index entry"))?;
        let Some(value) = view.get(&layout::item_key(spec.table, &encoded))? else {
            return Ok(true);
        };
        Ok(index.entry(&encoded, &decode_stored_item(&value)?).as_deref() != Some(entry))
    })
}

/// Decodes the item in a stored record.
pub fn decode_stored_item(value: &[u8]) -> Result<Item, PartitionError> {
    let state = decode_item_record(value).map_err(PartitionError::corrupt("item"))?;
    decode_image(&state.image.unwrap_or_default()).map_err(PartitionError::corrupt("item"))
}

/// Counts the records in a range that satisfy a predicate.
fn count(
    view: &dyn View,
    range: Range,
    predicate: impl Fn(&[u8], &[u8]) -> Result<bool, PartitionError>,
) -> Result<u64, PartitionError> {
    let mut count = 0;
    let mut scan_error = None;
    view.scan(range, &mut |key, value| match predicate(key, value) {
        Ok(is_match) => {
            count += u64::from(is_match);
            Control::Continue(())
        }
        Err(error) => {
            scan_error = Some(error);
            Control::Break(())
        }
    })?;
    scan_error.map_or(Ok(count), Err)
}
