//! The number and size of items and of local index entries, which a split divides between the children.

use crate::command::ItemMutation;
use crate::header::{EntryTotals, Header};
use crate::indexes::index::projected_bytes;
use crate::layout::{self, PartitionSpec};
use crate::record::{Image, decode_image};
use meridian_base::codec::{DecodeError, Reader, put_varint};
use meridian_base::limits::LOCAL_INDEXES_MAX;
use meridian_model::SecondaryIndex;

/// The counts of the items, followed by those of each local index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts([EntryTotals; 1 + LOCAL_INDEXES_MAX]);

impl Counts {
    pub(crate) fn of(header: &Header) -> Counts {
        let mut counts = Counts::default();
        let [items, local @ ..] = &mut counts.0;
        *items = EntryTotals { entries: header.items, bytes: header.item_bytes };
        *local = header.local;
        counts
    }

    pub(crate) fn store(self, header: &mut Header) {
        let [items, local @ ..] = self.0;
        header.items = items.entries;
        header.item_bytes = items.bytes;
        header.local = local;
    }

    /// Returns the counts of one item. The image is needed only for local indexes.
    pub(crate) fn of_item(
        spec: &PartitionSpec,
        key: &[u8],
        bytes: u64,
        image: Option<&Image>,
    ) -> Counts {
        let mut counts = Counts::default();
        let [items, local @ ..] = &mut counts.0;
        *items = EntryTotals { entries: 1, bytes };
        let item =
            image.filter(|_| !spec.local.is_empty()).and_then(|image| decode_image(image).ok());
        if let Some(item) = item {
            for (size, (_, index)) in local.iter_mut().zip(layout::local_numbers(spec)) {
                if index.entry(key, &item).is_some() {
                    *size = EntryTotals {
                        entries: 1,
                        bytes: projected_bytes(&spec.schema, index, &item),
                    };
                }
            }
        }
        counts
    }

    /// Returns the counts of an item before and after a mutation.
    pub(crate) fn before_and_after(spec: &PartitionSpec, item: &ItemMutation) -> (Counts, Counts) {
        let of = |bytes, image| Counts::of_item(spec, &item.key, bytes, image);
        let before = item.old_bytes.map(|bytes| of(bytes, item.old.as_ref()));
        let after = item.image.as_ref().map(|image| of(item.bytes, Some(image)));
        (before.unwrap_or_default(), after.unwrap_or_default())
    }

    pub fn item_bytes(&self) -> u64 {
        self.0[0].bytes
    }

    pub(crate) fn plus(self, other: Counts) -> Counts {
        self.combine(other, u64::saturating_add)
    }

    pub(crate) fn minus(self, other: Counts) -> Counts {
        self.combine(other, u64::saturating_sub)
    }

    fn combine(mut self, other: Counts, operation: fn(u64, u64) -> u64) -> Counts {
        for (totals, other) in self.0.iter_mut().zip(other.0) {
            *totals = EntryTotals {
                entries: operation(totals.entries, other.entries),
                bytes: operation(totals.bytes, other.bytes),
            };
        }
        self
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        for size in self.0 {
            put_varint(out, size.entries);
            put_varint(out, size.bytes);
        }
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Counts, DecodeError> {
        let mut counts = Counts::default();
        for size in &mut counts.0 {
            *size = EntryTotals { entries: reader.varint()?, bytes: reader.varint()? };
        }
        Ok(counts)
    }
}
