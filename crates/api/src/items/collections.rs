//! ItemCollectionMetrics: how large the item collection of a write is.
//!
//! # Invariants
//!
//! - Only tables with local indexes have item collections.
//!
//! Tested by the golden transcripts.

use meridian_control::table::TableDefinition;
use meridian_model::{AttributeValue, Item};
use meridian_wire::json::{Array, Object};
use meridian_wire::{Fields, write_item};

/// Whether a request asks for `ItemCollectionMetrics`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReturnCollectionMetrics {
    is_requested: bool,
}

impl ReturnCollectionMetrics {
    /// Takes the parameter out of a request.
    pub fn take(fields: &mut Fields) -> Self {
        let is_requested =
            fields.take_text("ReturnItemCollectionMetrics").as_deref() == Some("SIZE");
        ReturnCollectionMetrics { is_requested }
    }

    /// Writes the member `ItemCollectionMetrics` of a response about one item.
    pub fn write(
        self,
        response: &mut Object<'_>,
        definition: &TableDefinition,
        partition: &AttributeValue,
    ) {
        if self.is_requested && !definition.local_indexes.is_empty() {
            write_one(response.key("ItemCollectionMetrics"), definition, partition);
        }
    }

    /// Writes the member `ItemCollectionMetrics` of a response about items of several tables.
    pub fn write_map<'a>(
        self,
        response: &mut Object<'_>,
        tables: impl Iterator<Item = (&'a TableDefinition, &'a str, Vec<&'a AttributeValue>)>,
    ) {
        let mut tables =
            tables.filter(|(definition, ..)| !definition.local_indexes.is_empty()).peekable();
        if !self.is_requested || tables.peek().is_none() {
            return;
        }
        let mut object = Object::open(response.key("ItemCollectionMetrics"));
        for (definition, name, partitions) in tables {
            let mut list = Array::open(object.key(name));
            let mut written: Vec<&AttributeValue> = Vec::new();
            for partition in partitions {
                if !written.contains(&partition) {
                    written.push(partition);
                    write_one(list.element(), definition, partition);
                }
            }
            list.close();
        }
        object.close();
    }
}

/// Always reports an estimate of 0 to 1 GB, which is as wide as DynamoDB's ranges. Larger collections are not measured.
fn write_one(out: &mut Vec<u8>, definition: &TableDefinition, partition: &AttributeValue) {
    let mut object = Object::open(out);
    let name = definition.key.partition.name.clone();
    write_item(object.key("ItemCollectionKey"), &Item::from([(name, partition.clone())]));
    let mut range = Array::open(object.key("SizeEstimateRangeGB"));
    for edge in [0.0, 1.0] {
        meridian_wire::json::decimal(range.element(), edge);
    }
    range.close();
    object.close();
}
