//! `VectorIndexes` in the descriptions of tables and backups.

use meridian_control::region::TableRecord;
use meridian_control::table::TableDefinition;
use meridian_model::GlobalIndex;
use meridian_wire::json::{Array, Object};

use super::{ListedIndex, write_projection};
use crate::backend::TableSize;
use crate::request::context::RequestContext;

pub(super) fn write(
    object: &mut Object<'_>,
    context: &RequestContext,
    table: &TableRecord,
    size: &TableSize,
) {
    write_list(object, "VectorIndexes", &ListedIndex::all(table, true), |entry, listed| {
        listed.write_state(entry, context, &table.name, size);
        write_settings(entry, &listed.definition.index);
    });
}

pub fn write_definitions(object: &mut Object<'_>, definition: &TableDefinition) {
    write_list(
        object,
        "VectorIndexes",
        &Vec::from_iter(definition.vector_indexes()),
        |entry, (index, _)| {
            entry.text("IndexName", &index.name);
            write_settings(entry, index);
        },
    );
}

fn write_settings(object: &mut Object<'_>, index: &GlobalIndex) {
    let Some(vector) = &index.vector else { return };
    object.number("Dimensions", vector.dimensions as u64);
    object.text("DistanceFunction", vector.distance.name());
    write_projection(object, &index.projection);
    write_list(object, "SearchSchema", &vector.search_schema, |element, attribute| {
        let kind = if index.keys.partition.contains(attribute) { "HASH" } else { "INLINE_FILTER" };
        element.text("AttributeName", &attribute.name).text("SearchSchemaElementType", kind);
    });
    let mut attribute = Object::open(object.key("VectorAttribute"));
    attribute.text("AttributeName", &vector.attribute);
    attribute.close();
}

/// Omits an empty list.
fn write_list<T>(
    object: &mut Object<'_>,
    name: &str,
    all: &[T],
    write: impl Fn(&mut Object<'_>, &T),
) {
    if all.is_empty() {
        return;
    }
    let mut list = Array::open(object.key(name));
    for entry in all {
        let mut element = Object::open(list.element());
        write(&mut element, entry);
        element.close();
    }
    list.close();
}
