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

use super::rights::{Needs, RequestContext, Resource, member, shared, table, table_or_index, text};
use crate::errors::{expression, key as key_error};
use crate::ops::{query, search_vectors};

/// Adds the permissions that an item operation requires.
pub fn add(needs: &mut Needs<'_>, operation: Operation, fields: &Fields) {
    let action = operation.name();
    match operation {
        Operation::BatchGetItem | Operation::BatchWriteItem => {
            let Some(Node::Map(tables)) = fields.get("RequestItems") else { return };
            for (name, asked) in tables {
                needs.add_with_context(
                    action,
                    Resource::Table(table_name(name).to_owned()),
                    |request_context| {
                        request_context.context = shared(fields, None);
                        add_batch_context(request_context, asked)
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
                    request_context.context = shared(fields, Some(operation));
                    add_item_context(request_context, part)
                });
            }
        }
        Operation::Query | Operation::Scan | Operation::SearchVectors => {
            needs.add_with_context(action, table_or_index(fields), |request_context| {
                request_context.context = shared(fields, None);
                add_page_context(request_context, operation, fields)
            });
        }
        _ => needs.add_with_context(action, table(fields, "TableName"), |request_context| {
            request_context.context = shared(fields, None);
            add_item_context(request_context, fields)
        }),
    }
}

/// What a request about one item tells, or one action of a transaction.
fn add_item_context(
    request_context: &mut RequestContext<'_>,
    fields: &Fields,
) -> Result<(), ApiError> {
    if fields.names("ProjectionExpression") {
        request_context.context.set(Key::Select, vec![selected(fields).to_owned()]);
    } else {
        request_context.context.set(Key::ReturnValues, returned(fields));
    }
    if request_context.with_attributes {
        request_context.context.set(Key::Attributes, attributes(fields)?.into_iter().collect());
    }
    let leading = leading_keys(request_context.serving()?, fields)?;
    request_context.context.set(Key::LeadingKeys, leading.into_iter().collect());
    Ok(())
}

/// What the part of a batch about one table tells.
fn add_batch_context(
    request_context: &mut RequestContext<'_>,
    asked: &Node,
) -> Result<(), ApiError> {
    let reads = if let Node::Fields(reads) = asked { Some(reads) } else { None };
    let mut named = BTreeSet::new();
    if let Some(reads) = reads {
        request_context.context.set(Key::Select, vec![selected(reads).to_owned()]);
        if request_context.with_attributes {
            named.extend(attributes(reads)?);
        }
    }
    let keys = match reads.and_then(|reads| reads.get("Keys")) {
        Some(Node::List(keys)) => keys.as_slice(),
        _ => &[],
    };
    let writes = if let Node::List(writes) = asked { writes.as_slice() } else { &[] };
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
                leading.insert(leading_key(request_context.serving()?, key, false)?);
            }
            Node::Fields(write) => {
                if request_context.with_attributes {
                    named.extend(attributes(write)?);
                }
                leading.extend(leading_keys(request_context.serving()?, write)?);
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
        "" if fields.has("IndexName") && selected(fields) == ALL => "ALL_PROJECTED_ATTRIBUTES",
        "" => selected(fields),
        stated => stated,
    };
    request_context.context.set(Key::Select, vec![select.to_owned()]);
    if request_context.with_attributes {
        let mut named = attributes(fields)?;
        // Scores reveal the vector.
        let table = request_context.serving().ok();
        let index = table.and_then(|it| it.definition.global_index(text(fields, "IndexName")));
        named.extend(index.and_then(|it| Some(it.index.vector.as_ref()?.attribute.clone())));
        request_context.context.set(Key::Attributes, named.into_iter().collect());
    }
    if operation == Operation::SearchVectors
        && let Some(value) =
            search_vectors::partition_value(request_context.serving()?, fields.clone())?
    {
        request_context.context.set(Key::LeadingKeys, vec![text_of(&value)]);
    }
    if operation == Operation::Query {
        let values = query::partition_values(request_context.serving()?, fields.clone())?;
        let leading = values.first().map(text_of);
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
    stated: &Checked<Item>,
    is_item: bool,
) -> Result<String, ApiError> {
    let schema = &table.definition.key;
    match stated.peek().get(&schema.partition.name) {
        Some(value) => Ok(text_of(value)),
        None => {
            let item = stated.clone().checked(Wording::Current)?;
            let key = if is_item { schema.key_of_item(&item) } else { schema.key_exact(&item) };
            Err(key.map_or_else(key_error, |_| ApiError::InternalServerError))
        }
    }
}

/// A value of a key as policies compare it: bytes as base64.
pub fn text_of(value: &AttributeValue) -> String {
    match value {
        AttributeValue::S(text) => text.clone(),
        AttributeValue::N(number) => number.to_string(),
        AttributeValue::B(bytes) => STANDARD.encode(bytes),
        // No key is any of these.
        _ => String::new(),
    }
}

const ALL: &str = "ALL_ATTRIBUTES";

/// What a read that states no `Select` shows.
fn selected(fields: &Fields) -> &'static str {
    let has = |name| member(fields, name).is_some();
    if has("ProjectionExpression") || has("AttributesToGet") { "SPECIFIC_ATTRIBUTES" } else { ALL }
}

/// What a write returns; also where its condition fails.
fn returned(fields: &Fields) -> Vec<String> {
    let stated = match text(fields, "ReturnValues") {
        "" => "NONE",
        stated => stated,
    };
    let on_failure = text(fields, "ReturnValuesOnConditionCheckFailure");
    let on_failure = Some(on_failure).filter(|values| !["", "NONE"].contains(values));
    std::iter::once(stated).chain(on_failure).map(str::to_owned).collect()
}

/// The top-level attributes that a request names.
fn attributes(fields: &Fields) -> Result<BTreeSet<String>, ApiError> {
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
                named.extend(named_in(member, text, &mut placeholders).map_err(expression)?);
            }
            _ => {}
        }
    }
    Ok(named)
}

fn named_in(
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
        Some(Node::Item(values)) => Some(values.clone().checked(Wording::Current)?),
        _ => None,
    };
    Placeholders::new(names, values).map_err(|error| expression(error.into()))
}
