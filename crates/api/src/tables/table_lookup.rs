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
use crate::errors::{enveloped, invalid, not_found};
use crate::fencing;

/// Takes `TableName` out of a request; it may be an ARN.
pub fn take_name(fields: &mut Fields) -> String {
    let text = fields.take_text("TableName").unwrap_or_default();
    table_name(&text).to_owned()
}

/// Takes `TableName` as it is stated, name or ARN: so the answers about items name the table too.
pub fn take_stated(fields: &mut Fields) -> String {
    fields.take_text("TableName").unwrap_or_default()
}

/// Refuses a request that names a table of a region which the cluster does not have.
pub fn check_regions(backend: &dyn Backend, fields: &Fields) -> Result<(), ApiError> {
    match elsewhere(backend, fields) {
        None => Ok(()),
        Some(name) => enveloped(Err(invalid(format!("Invalid AWS region in '{name}'")))),
    }
}

/// The first table of a request whose region the cluster does not have.
fn elsewhere<'f>(backend: &dyn Backend, fields: &'f Fields) -> Option<&'f str> {
    let is_elsewhere = |name: &&str| arn_region(name).is_some_and(|of| !backend.has_region(of));
    fields.nodes().find_map(|(member, node)| match (member, node) {
        ("TableName", Node::Text(name)) => Some(name.as_str()).filter(is_elsewhere),
        ("RequestItems", Node::Map(entries)) => {
            entries.iter().map(|(name, _)| name.as_str()).find(is_elsewhere)
        }
        ("TransactItems", Node::List(list)) => list.iter().find_map(|one| match one {
            Node::Fields(one) => elsewhere(backend, one),
            _ => None,
        }),
        ("Put" | "Delete" | "Update" | "ConditionCheck" | "Get", Node::Fields(one)) => {
            elsewhere(backend, one)
        }
        _ => None,
    })
}

/// Returns a table that serves items, by its name or ARN.
pub fn serving(backend: &dyn Backend, stated: &str) -> Result<Arc<TableRecord>, ApiError> {
    backend.table(table_name(stated)).filter(|table| takes_items(table)).ok_or_else(not_found)
}

/// Whether a table accepts item requests. A replica that is being added forwards them. So does one that is being removed,
/// for a router, which would otherwise turn to another replica before that has the last writes of this one.
pub fn takes_items(table: &TableRecord) -> bool {
    let Some(global) = table.global.as_ref().filter(|global| global.strong.is_none()) else {
        return table.serves();
    };
    table.status != TableStatus::Deleting
        || fencing::current().is_some()
            && global.replicas.values().any(|status| *status == ReplicaStatus::Active)
}
