//! Finds the table that a request names.
//!
//! An ARN given in place of a name may name any region of the cluster and refers to the local
//! table, because applications still name the old region after a failover. Any other region is
//! rejected.
//!
//! Tested by `describe_table.txt`.

use std::sync::Arc;

use meridian_control::region::TableRecord;
use meridian_control::table::{ReplicaStatus, TableStatus};
use meridian_wire::arn::arn_region;
use meridian_wire::{ApiError, Fields, Node, table_name};

use crate::backend::Backend;
use crate::errors::{resource_not_found_error, validation_error, with_validation_prefix};
use meridian_routing::fencing::Tokens;

/// Takes `TableName` out of a request; it may be an ARN.
pub fn take_name(fields: &mut Fields) -> String {
    let text = fields.take_text("TableName").unwrap_or_default();
    table_name(&text).to_owned()
}

/// Takes `TableName` unchanged, as a name or an ARN, because the responses of item operations repeat it in that form.
pub fn take_name_or_arn(fields: &mut Fields) -> String {
    fields.take_text("TableName").unwrap_or_default()
}

/// Refuses a request that names a table of a region which the cluster does not have.
pub fn check_regions(backend: &dyn Backend, fields: &Fields) -> Result<(), ApiError> {
    match unknown_region_table(backend, fields) {
        None => Ok(()),
        Some(name) => {
            with_validation_prefix(Err(validation_error(format!("Invalid AWS region in '{name}'"))))
        }
    }
}

/// The first table of a request whose region the cluster does not have.
fn unknown_region_table<'f>(backend: &dyn Backend, fields: &'f Fields) -> Option<&'f str> {
    let has_unknown_region =
        |name: &&str| arn_region(name).is_some_and(|region| !backend.has_region(region));
    fields.nodes().find_map(|(member, node)| match (member, node) {
        ("TableName", Node::Text(name)) => Some(name.as_str()).filter(has_unknown_region),
        ("RequestItems", Node::Map(entries)) => {
            entries.iter().map(|(name, _)| name.as_str()).find(has_unknown_region)
        }
        ("TransactItems", Node::List(list)) => list.iter().find_map(|part| match part {
            Node::Fields(part) => unknown_region_table(backend, part),
            _ => None,
        }),
        ("Put" | "Delete" | "Update" | "ConditionCheck" | "Get", Node::Fields(part)) => {
            unknown_region_table(backend, part)
        }
        _ => None,
    })
}

/// Returns a table that serves items, by its name or ARN.
pub fn serving_table(
    backend: &dyn Backend,
    specified: &str,
    fencing_tokens: Option<&Tokens>,
) -> Result<Arc<TableRecord>, ApiError> {
    backend
        .table(table_name(specified))
        .filter(|table| accepts_item_requests(table, fencing_tokens))
        .ok_or_else(resource_not_found_error)
}

/// Whether a table accepts item requests. A replica that is being added forwards them. A replica that is being removed
/// forwards a router's requests, because the router would otherwise switch to another replica before that replica has
/// received this one's last writes.
pub fn accepts_item_requests(table: &TableRecord, fencing_tokens: Option<&Tokens>) -> bool {
    let Some(global) = table.global.as_ref().filter(|global| global.strong.is_none()) else {
        return table.serves();
    };
    table.status != TableStatus::Deleting
        || fencing_tokens.is_some()
            && global.replicas.values().any(|status| *status == ReplicaStatus::Active)
}
