//! Parses and validates the definitions of vector indexes, for CreateTable, UpdateTable, imports and restores.
//!
//! Tested by `vector_indexes.txt`. Few of DynamoDB's messages are known, so most of these are Meridian's own.

use meridian_control::table::{
    BillingMode, GlobalIndexDefinition, OnDemandMaximum, TableDefinition,
};
use meridian_model::{DistanceFunction, GlobalIndex, KeyAttribute, KeyAttributes, VectorSpec};
use meridian_wire::{ApiError, Fields, Node};

use crate::errors::invalid_parameter_error;
use crate::indexes::index_definitions::{self, take_projection};
use crate::tables::key_schema;

// The limits of vector indexes (AWS: service quotas).
const INDEXES_MAX: usize = 5;
const DIMENSIONS_MAX: usize = 4096;
const INLINE_FILTERS_MAX: usize = 18;

/// Takes `VectorIndexes`.
pub fn take(
    fields: &mut Fields,
    attributes: &[KeyAttribute],
) -> Result<Vec<GlobalIndexDefinition>, ApiError> {
    let list = fields.take_list("VectorIndexes").unwrap_or_default();
    list.into_iter().map(|node| parse(node.into_fields(), attributes)).collect()
}

pub fn parse(
    mut fields: Fields,
    attributes: &[KeyAttribute],
) -> Result<GlobalIndexDefinition, ApiError> {
    let name = fields.take_text("IndexName").unwrap_or_default();
    let attribute =
        fields.take_fields("VectorAttribute").and_then(|mut it| it.take_text("AttributeName"));
    let dimensions = fields.take_number("Dimensions").and_then(|it| usize::try_from(it).ok());
    let dimensions =
        dimensions.filter(|it| (1..=DIMENSIONS_MAX).contains(it)).ok_or_else(|| {
            invalid_parameter_error(format!(
                "Dimensions must be between 1 and {DIMENSIONS_MAX} for index: {name}"
            ))
        })?;
    let distance =
        fields.take_text("DistanceFunction").and_then(|it| DistanceFunction::from_name(&it));
    let elements = fields.take_list("SearchSchema").unwrap_or_default();
    let (keys, search_schema) = search_schema(&name, elements, attributes)?;
    let vector = VectorSpec {
        attribute: attribute.expect("VectorAttribute is required by the constraints"),
        dimensions,
        distance: distance.expect("DistanceFunction is required by the constraints"),
        search_schema,
    };
    let projection = take_projection(&mut fields)?;
    let index = GlobalIndex { name, keys, projection, vector: Some(Box::new(vector)) };
    Ok(GlobalIndexDefinition {
        index,
        throughput: None,
        on_demand: OnDemandMaximum::default(),
        warm: None,
    })
}

/// The key of the index, and all attributes of its search schema.
fn search_schema(
    index: &str,
    elements: Vec<Node>,
    attributes: &[KeyAttribute],
) -> Result<(KeyAttributes, Vec<KeyAttribute>), ApiError> {
    let mut partition = Vec::new();
    let mut all = Vec::new();
    for mut element in elements.into_iter().map(Node::into_fields) {
        let name = element.take_text("AttributeName").unwrap_or_default();
        let attribute = key_schema::find(attributes, &name).ok_or_else(|| {
            invalid_parameter_error(
                "One element in SearchSchema is not defined in attribute definitions",
            )
        })?;
        if all.contains(attribute) {
            return Err(invalid_parameter_error(format!(
                "Duplicate attribute in SearchSchema: {name}"
            )));
        }
        all.push(attribute.clone());
        if element.take_text("SearchSchemaElementType").as_deref() == Some("HASH") {
            partition.push(attribute.clone());
        }
        if partition.len() > 1 || all.len() - partition.len() > INLINE_FILTERS_MAX {
            return Err(invalid_parameter_error(format!(
                "SearchSchema can have at most 1 HASH element and {INLINE_FILTERS_MAX} INLINE_FILTER \
                 elements for index: {index}"
            )));
        }
    }
    Ok((KeyAttributes { partition, sort: Vec::new() }, all))
}

/// Checks the vector indexes of a new or changed table against the rest of its definition.
pub fn check(definition: &TableDefinition) -> Result<(), ApiError> {
    if definition.vector_indexes().count() > INDEXES_MAX {
        return Err(invalid_parameter_error(format!(
            "VectorIndex count exceeds the per-table limit of {INDEXES_MAX}"
        )));
    }
    for (index, VectorSpec { attribute, dimensions, .. }) in definition.vector_indexes() {
        check_billing(definition.billing, &index.name)?;
        if definition.index_names().filter(|name| *name == index.name).count() > 1 {
            return Err(index_definitions::duplicate_name_error(&index.name));
        }
        if definition.kind_of(attribute).is_some() {
            return Err(invalid_parameter_error(format!(
                "The vector attribute {attribute} cannot be a key or an element of a SearchSchema"
            )));
        }
        let mut others = definition.vector_indexes().map(|(_, other)| other);
        if others.any(|other| other.attribute == *attribute && other.dimensions != *dimensions) {
            return Err(invalid_parameter_error(format!(
                "All vector indexes on attribute {attribute} must have the same Dimensions"
            )));
        }
    }
    Ok(())
}

fn check_billing(billing: BillingMode, index: &str) -> Result<(), ApiError> {
    match billing {
        BillingMode::PayPerRequest => Ok(()),
        BillingMode::Provisioned => Err(invalid_parameter_error(format!(
            "BillingMode must be PAY_PER_REQUEST for a table with vector index: {index}"
        ))),
    }
}
