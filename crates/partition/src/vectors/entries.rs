//! Reads the stored entries of a vector index.

use crate::PartitionError;
use crate::layout;
use crate::record::{ItemState, decode_image, decode_item_record};
use meridian_base::TableId;
use meridian_model::vector_index::vector_of_entry;
use meridian_model::{Item, KeyRange};
use meridian_storage::{Control, View};

pub(super) struct Entry(ItemState);

impl Entry {
    fn decode(record: &[u8]) -> Result<Self, PartitionError> {
        decode_item_record(record).map(Entry).map_err(PartitionError::corrupt("index entry"))
    }

    fn image(&self) -> &[u8] {
        self.0.image.as_deref().unwrap_or_default()
    }

    pub fn vector(&self, dimensions: usize) -> Result<Vec<f32>, PartitionError> {
        vector_of_entry(self.image(), dimensions).map_err(PartitionError::corrupt("index entry"))
    }

    pub fn item(&self) -> Result<Item, PartitionError> {
        decode_image(self.image()).map_err(PartitionError::corrupt("index entry"))
    }
}

pub(super) fn get(
    view: &dyn View,
    table: TableId,
    key: &[u8],
) -> Result<Option<Entry>, PartitionError> {
    view.get(&layout::item_key(table, key))?.as_deref().map(Entry::decode).transpose()
}

/// Visits about `bytes_max` of the entries in a range, and at least one. Returns the key of the next entry.
pub(super) fn scan(
    view: &dyn View,
    table: TableId,
    range: &KeyRange,
    bytes_max: usize,
    visit: &mut impl FnMut(&[u8], Entry) -> Result<(), PartitionError>,
) -> Result<Option<Vec<u8>>, PartitionError> {
    let mut bytes = 0;
    let mut outcome = Ok(None);
    if range.is_empty() {
        return outcome;
    }
    view.scan(layout::items(table, range), &mut |key, record| {
        let key = layout::encoded_key_of(key);
        outcome = if bytes > bytes_max {
            Ok(Some(key.to_vec()))
        } else {
            Entry::decode(record).and_then(|entry| visit(key, entry)).map(|()| None)
        };
        bytes += key.len() + record.len();
        if matches!(outcome, Ok(None)) { Control::Continue(()) } else { Control::Break(()) }
    })?;
    outcome
}
