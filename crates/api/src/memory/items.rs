//! Estimates of the memory that items occupy.
//!
//! Tested below.

use meridian_model::{AttributeValue, Item, LazyItem};

/// An item that is read exists once as it is stored, and about twice as JSON.
const RESULT_COPIES: usize = 3;
/// The size of a node of a `BTreeMap`, and the entries that it holds on average.
const MAP_NODE_BYTES: usize = 640;
const MAP_NODE_ENTRIES: usize = 8;
/// The memory of an element of a list or set, apart from its content.
const ELEMENT_BYTES: usize = 48;

/// The memory that a response needs for items of this size, whose decoded forms have this overhead.
pub fn result_bytes(item_bytes: usize, overhead_bytes: usize) -> usize {
    RESULT_COPIES * item_bytes + overhead_bytes
}

/// The memory that a decoded item needs in addition to its size. For a document of small maps, that is about 15 times
/// the size.
pub fn overhead_bytes(item: &Item) -> usize {
    let nodes = item.len().div_ceil(MAP_NODE_ENTRIES);
    nodes * MAP_NODE_BYTES + item.values().map(value_overhead_bytes).sum::<usize>()
}

fn value_overhead_bytes(value: &AttributeValue) -> usize {
    match value {
        AttributeValue::M(map) => overhead_bytes(map),
        AttributeValue::L(list) => {
            list.len() * ELEMENT_BYTES + list.iter().map(value_overhead_bytes).sum::<usize>()
        }
        AttributeValue::Ss(set) => set.len() * ELEMENT_BYTES,
        AttributeValue::Ns(set) => set.len() * ELEMENT_BYTES,
        AttributeValue::Bs(set) => set.len() * ELEMENT_BYTES,
        AttributeValue::S(_)
        | AttributeValue::N(_)
        | AttributeValue::B(_)
        | AttributeValue::Bool(_)
        | AttributeValue::Null => 0,
    }
}

/// As [`overhead_bytes`]. An encoded item has no overhead.
pub fn lazy_overhead_bytes(item: &LazyItem) -> usize {
    match item {
        LazyItem::Encoded(_) => 0,
        LazyItem::Decoded(item) => overhead_bytes(item),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_model::item_bytes;

    #[test]
    fn only_a_decoded_document_has_overhead() {
        let line = AttributeValue::M(Item::from([("a".to_owned(), AttributeValue::Null)]));
        let item = Item::from([("lines".to_owned(), AttributeValue::L(vec![line; 1000]))]);
        let bytes = item_bytes(&item);
        assert!(overhead_bytes(&item) > 50 * bytes);
        assert_eq!(lazy_overhead_bytes(&LazyItem::encoded(&item)), 0);
    }
}
