//! Parses and validates the key schemas of tables and indexes.
//!
//! Tested by the golden transcripts. The error messages and the order of the checks are DynamoDB's.

use meridian_model::{KeyAttribute, KeyAttributes, KeyKind};
use meridian_wire::{ApiError, Fields};

use crate::errors::{invalid_parameter_error, validation_error};

/// One element of a `KeySchema`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Element {
    /// `AttributeName`.
    pub name: String,
    /// `KeyType`.
    pub kind: String,
}

/// Takes `AttributeDefinitions`.
pub fn take_attributes(fields: &mut Fields) -> Result<Vec<KeyAttribute>, ApiError> {
    let mut attributes: Vec<KeyAttribute> = Vec::new();
    for node in fields.take_list("AttributeDefinitions").unwrap_or_default() {
        let mut element = node.into_fields();
        let name = element.take_text("AttributeName").unwrap_or_default();
        let kind = element.take_text("AttributeType").unwrap_or_default();
        let kind = KeyKind::from_name(&kind).expect("the constraints allow S, N and B only");
        if attributes.iter().any(|existing| existing.name == name) {
            return Err(validation_error(format!("Attribute Name is duplicated: {name}")));
        }
        attributes.push(KeyAttribute::new(name, kind));
    }
    Ok(attributes)
}

/// Takes `KeySchema`.
pub fn take_elements(fields: &mut Fields) -> Vec<Element> {
    let list = fields.take_list("KeySchema").unwrap_or_default();
    list.into_iter()
        .map(|node| {
            let mut element = node.into_fields();
            let name = element.take_text("AttributeName").unwrap_or_default();
            Element { name, kind: element.take_text("KeyType").unwrap_or_default() }
        })
        .collect()
}

/// Checks that the elements are defined, distinct, and in order.
pub fn check_elements(elements: &[Element], attributes: &[KeyAttribute]) -> Result<(), ApiError> {
    let any_undefined = elements.iter().any(|element| find(attributes, &element.name).is_none());
    let has_duplicate = elements.len() == 2 && elements[0].name == elements[1].name;
    if attributes.is_empty() || elements.len() == 2 && any_undefined {
        return Err(validation_error(
            "Invalid KeySchema: Some index key attribute have no definition",
        ));
    }
    if any_undefined {
        return Err(undefined_attributes_error(elements, attributes));
    }
    if has_duplicate {
        return Err(validation_error(
            "Both the Hash Key and the Range Key element in the KeySchema have the same name",
        ));
    }
    for (element, (ordinal, wanted)) in
        elements.iter().zip([("first", "HASH"), ("second", "RANGE")])
    {
        if element.kind != wanted {
            return Err(validation_error(format!(
                "Invalid KeySchema: The {ordinal} KeySchemaElement is not a {wanted} key type"
            )));
        }
    }
    Ok(())
}

/// The maximum number of attributes of either kind in the key of a global index (AWS: global secondary indexes).
const INDEX_KEYS_MAX: usize = 4;

/// Reads the `KeySchema` of a global index: up to four attributes of either kind, HASH first.
pub fn index_keys(
    specified: &[Element],
    attributes: &[KeyAttribute],
) -> Result<KeyAttributes, ApiError> {
    let hashes = specified.iter().take_while(|element| element.kind == "HASH").count();
    if specified.len() <= 2 && hashes <= 1 {
        check_elements(specified, attributes)?;
    } else {
        check_composite_key(specified, hashes, attributes)?;
    }
    let found = specified.iter().filter_map(|element| find(attributes, &element.name)).cloned();
    let mut partition: Vec<KeyAttribute> = found.collect();
    let sort = partition.split_off(hashes);
    Ok(KeyAttributes { partition, sort })
}

fn check_composite_key(
    elements: &[Element],
    hashes: usize,
    attributes: &[KeyAttribute],
) -> Result<(), ApiError> {
    if elements.iter().any(|element| find(attributes, &element.name).is_none()) {
        return Err(undefined_attributes_error(elements, attributes));
    }
    let (partition, sort) = elements.split_at(hashes);
    if partition.is_empty() {
        return Err(validation_error(
            "Invalid KeySchema: The first KeySchemaElement is not a HASH key type",
        ));
    }
    if sort.iter().any(|element| element.kind != "RANGE") {
        return Err(invalid_parameter_error(
            "All HASH key attributes must precede RANGE key attributes in the KeySchema",
        ));
    }
    let mut names: Vec<&str> = elements.iter().map(|element| element.name.as_str()).collect();
    names.sort_unstable();
    if names.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(validation_error(
            "The KeySchema contains multiple key attributes with the same name",
        ));
    }
    for (kind, count) in [("HASH", partition.len()), ("RANGE", sort.len())] {
        if count > INDEX_KEYS_MAX {
            return Err(invalid_parameter_error(format!(
                "The KeySchema exceeds the maximum allowed number of {kind} key attributes"
            )));
        }
    }
    Ok(())
}

fn undefined_attributes_error(elements: &[Element], attributes: &[KeyAttribute]) -> ApiError {
    let list = |names: Vec<&str>| names.join(", ");
    invalid_parameter_error(format!(
        "Some index key attributes are not defined in AttributeDefinitions. Keys: [{}], \
         AttributeDefinitions: [{}]",
        list(elements.iter().map(|element| element.name.as_str()).collect()),
        list(attributes.iter().map(|attribute| attribute.name.as_str()).collect()),
    ))
}

/// Finds the definition of an attribute.
pub fn find<'a>(attributes: &'a [KeyAttribute], name: &str) -> Option<&'a KeyAttribute> {
    attributes.iter().find(|attribute| attribute.name == name)
}
