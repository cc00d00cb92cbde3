//! The condition context of item requests: their keys, their attributes and what they return.
//!
//! # Invariants
//!
//! - The leading keys are exactly those that the operation will read or write, because the same
//!   functions parse them.
//! - An attribute counts as named wherever the request names it: in a key, an item or an expression, to write, to
//!   read or to compare.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use meridian_access::Key;
use meridian_control::region::TableRecord;
use meridian_expression::{
    Condition, ExpressionError, ExpressionKind, KeyConditionTerms, Placeholders, Projection, Update,
};
use meridian_model::{AttributeValue, Item};
use meridian_wire::{ApiError, Checked, Fields, Node, Operation, Wording, table_name};

use super::rights::{
    RequestContext, RequiredPermissions, Resource, common_item_context, member, table,
    table_or_index, text,
};
use crate::errors::{expression_error, key_error};
use crate::ops::{query, search_vectors};

/// Adds the permissions that an item operation requires.
pub fn add_permissions(needs: &mut RequiredPermissions<'_>, operation: Operation, fields: &Fields) {
    let action = operation.name();
    match operation {
        Operation::BatchGetItem | Operation::BatchWriteItem => {
            let Some(Node::Map(tables)) = fields.get("RequestItems") else { return };
            for (name, requested) in tables {
                needs.add_with_context(
                    action,
                    Resource::Table(table_name(name).to_owned()),
                    |request_context| {
                        request_context.context = common_item_context(fields, None);
                        add_batch_context(request_context, requested)
                    },
                );
            }
        }
        Operation::TransactGetItems | Operation::TransactWriteItems => {
            let Some(Node::List(list)) = fields.get("TransactItems") else { return };
            let parts = list.iter().filter_map(|part| match part {
                Node::Fields(part) => Some(part.nodes()),
                _ => None,
            });
            for (kind, part) in parts.flatten() {
                let Node::Fields(part) = part else { continue };
                let action = match kind {
                    "Get" => "GetItem",
                    "Put" => "PutItem",
                    "Update" => "UpdateItem",
                    "Delete" => "DeleteItem",
                    _ => "ConditionCheckItem",
                };
                needs.add_with_context(action, table(part, "TableName"), |request_context| {
                    request_context.context = common_item_context(fields, Some(operation));
                    add_item_context(request_context, part)
                });
            }
        }
        Operation::Query | Operation::Scan | Operation::SearchVectors => {
            needs.add_with_context(action, table_or_index(fields), |request_context| {
                request_context.context = common_item_context(fields, None);
                add_page_context(request_context, operation, fields)
            });
        }
        _ => needs.add_with_context(action, table(fields, "TableName"), |request_context| {
            request_context.context = common_item_context(fields, None);
            add_item_context(request_context, fields)
        }),
    }
}

/// Adds the context of a single-item request, or of one action of a transaction.
fn add_item_context(
    request_context: &mut RequestContext<'_>,
    fields: &Fields,
) -> Result<(), ApiError> {
    if fields.shape_has_member("ProjectionExpression") {
        request_context.context.set(Key::Select, vec![default_select(fields).to_owned()]);
    } else {
        request_context.context.set(Key::ReturnValues, return_values(fields));
    }
    if request_context.with_attributes {
        request_context
            .context
            .set(Key::Attributes, named_attributes(fields)?.into_iter().collect());
    }
    let leading = leading_keys(request_context.serving_table()?, fields)?;
    request_context.context.set(Key::LeadingKeys, leading.into_iter().collect());
    Ok(())
}

/// Adds the context of one table's part of a batch.
fn add_batch_context(
    request_context: &mut RequestContext<'_>,
    requested: &Node,
) -> Result<(), ApiError> {
    let reads = if let Node::Fields(reads) = requested { Some(reads) } else { None };
    let mut named = BTreeSet::new();
    if let Some(reads) = reads {
        request_context.context.set(Key::Select, vec![default_select(reads).to_owned()]);
        if request_context.with_attributes {
            named.extend(named_attributes(reads)?);
        }
    }
    let keys = match reads.and_then(|reads| reads.get("Keys")) {
        Some(Node::List(keys)) => keys.as_slice(),
        _ => &[],
    };
    let writes = if let Node::List(writes) = requested { writes.as_slice() } else { &[] };
    let writes = writes.iter().filter_map(|write| match write {
        Node::Fields(write) => Some(write.nodes().map(|(_, member)| member)),
        _ => None,
    });
    let writes: Vec<&Node> = writes.flatten().collect();
    let mut leading = BTreeSet::new();
    for node in keys.iter().chain(writes) {
        match node {
            Node::Item(key) => {
                named.extend(key.peek().keys().cloned());
                leading.insert(leading_key(request_context.serving_table()?, key, false)?);
            }
            Node::Fields(write) => {
                if request_context.with_attributes {
                    named.extend(named_attributes(write)?);
                }
                leading.extend(leading_keys(request_context.serving_table()?, write)?);
            }
            _ => {}
        }
    }
    request_context.context.set(Key::LeadingKeys, leading.into_iter().collect());
    request_context.context.set(Key::Attributes, named.into_iter().collect());
    Ok(())
}

/// Adds the context of a Query, Scan or SearchVectors.
fn add_page_context(
    request_context: &mut RequestContext<'_>,
    operation: Operation,
    fields: &Fields,
) -> Result<(), ApiError> {
    let select = match text(fields, "Select") {
        "" if fields.has("IndexName") && default_select(fields) == ALL => {
            "ALL_PROJECTED_ATTRIBUTES"
        }
        "" => default_select(fields),
        specified => specified,
    };
    request_context.context.set(Key::Select, vec![select.to_owned()]);
    if request_context.with_attributes {
        let mut named = named_attributes(fields)?;
        // Search scores reveal the vector, so the vector attribute counts as read.
        let table = request_context.serving_table().ok();
        let index = table.and_then(|it| it.definition.global_index(text(fields, "IndexName")));
        named.extend(index.and_then(|it| Some(it.index.vector.as_ref()?.attribute.clone())));
        request_context.context.set(Key::Attributes, named.into_iter().collect());
    }
    if operation == Operation::SearchVectors
        && let Some(value) =
            search_vectors::partition_value(request_context.serving_table()?, fields.clone())?
    {
        request_context.context.set(Key::LeadingKeys, vec![key_value_text(&value)]);
    }
    if operation == Operation::Query {
        let values = query::partition_values(request_context.serving_table()?, fields.clone())?;
        let leading = values.first().map(key_value_text);
        request_context.context.set(Key::LeadingKeys, leading.into_iter().collect());
    }
    Ok(())
}

/// The partition key of the item that a request names, or puts.
fn leading_keys(table: &TableRecord, fields: &Fields) -> Result<Option<String>, ApiError> {
    let read = |name: &str, is_item| match member(fields, name) {
        Some(Node::Item(item)) => Some(leading_key(table, item, is_item)),
        _ => None,
    };
    read("Key", false).or_else(|| read("Item", true)).transpose()
}

fn leading_key(
    table: &TableRecord,
    specified: &Checked<Item>,
    is_item: bool,
) -> Result<String, ApiError> {
    let schema = &table.definition.key;
    match specified.peek().get(&schema.partition.name) {
        Some(value) => Ok(key_value_text(value)),
        None => {
            let item = specified.clone().validate(Wording::Current)?;
            let key = if is_item { schema.key_of_item(&item) } else { schema.parse_key(&item) };
            Err(key.map_or_else(key_error, |_| ApiError::InternalServerError))
        }
    }
}

/// Formats a key value as policies compare it. Binary values are encoded in base64.
pub fn key_value_text(value: &AttributeValue) -> String {
    match value {
        AttributeValue::S(text) => text.clone(),
        AttributeValue::N(number) => number.to_string(),
        AttributeValue::B(bytes) => STANDARD.encode(bytes),
        // A key cannot have any other type.
        _ => String::new(),
    }
}

const ALL: &str = "ALL_ATTRIBUTES";

/// The default `Select` of a read.
fn default_select(fields: &Fields) -> &'static str {
    let has = |name| member(fields, name).is_some();
    if has("ProjectionExpression") || has("AttributesToGet") { "SPECIFIC_ATTRIBUTES" } else { ALL }
}

/// The `ReturnValues` of a write, including those for a failed condition.
fn return_values(fields: &Fields) -> Vec<String> {
    let specified = match text(fields, "ReturnValues") {
        "" => "NONE",
        specified => specified,
    };
    let on_failure = text(fields, "ReturnValuesOnConditionCheckFailure");
    let on_failure = Some(on_failure).filter(|values| !["", "NONE"].contains(values));
    std::iter::once(specified).chain(on_failure).map(str::to_owned).collect()
}

/// The top-level attributes that a request names.
fn named_attributes(fields: &Fields) -> Result<BTreeSet<String>, ApiError> {
    let mut named = BTreeSet::new();
    let mut placeholders = placeholders(fields)?;
    for (member, node) in fields.nodes() {
        match node {
            Node::Item(item) if member == "Key" || member == "Item" => {
                named.extend(item.peek().keys().cloned());
            }
            Node::Map(entries) if member != "ExpressionAttributeNames" => {
                named.extend(entries.iter().map(|(name, _)| name.clone()));
            }
            Node::List(names) if member == "AttributesToGet" => {
                named.extend(names.iter().map(Node::echo));
            }
            Node::Text(text) if member.ends_with("Expression") => {
                named.extend(
                    attributes_in_expression(member, text, &mut placeholders)
                        .map_err(expression_error)?,
                );
            }
            _ => {}
        }
    }
    Ok(named)
}

fn attributes_in_expression(
    member: &str,
    text: &str,
    placeholders: &mut Placeholders,
) -> Result<Vec<String>, ExpressionError> {
    let owned = |name: &str| name.to_owned();
    Ok(match member {
        "ProjectionExpression" => {
            let projection = Projection::parse(text, placeholders)?;
            projection.paths().iter().map(|path| path.attribute.to_string()).collect()
        }
        "UpdateExpression" => {
            Update::parse(text, placeholders)?.attributes().into_iter().map(owned).collect()
        }
        "KeyConditionExpression" => {
            KeyConditionTerms::parse(text, placeholders)?.attributes().map(owned).collect()
        }
        "FilterExpression" => {
            Condition::parse(ExpressionKind::Filter, text, placeholders)?.attributes()
        }
        _ => Condition::parse(ExpressionKind::Condition, text, placeholders)?.attributes(),
    })
}

fn placeholders(fields: &Fields) -> Result<Placeholders, ApiError> {
    let names = match member(fields, "ExpressionAttributeNames") {
        Some(Node::Map(names)) => {
            Some(names.iter().map(|(key, name)| (key.clone(), name.echo())).collect())
        }
        _ => None,
    };
    let values = match member(fields, "ExpressionAttributeValues") {
        Some(Node::Item(values)) => Some(values.clone().validate(Wording::Current)?),
        _ => None,
    };
    Placeholders::new(names, values).map_err(|error| expression_error(error.into()))
}
