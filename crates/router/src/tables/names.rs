//! The names in a request that manages tables, and the checks that keep it from hiding or deleting another table.
//!
//! Tested by `tests/table_names.rs`.

use super::{Lookup, MissingTableAction};
use crate::Shared;
use meridian_api::named_tables;
use meridian_wire::arn::{arn_region, table_name};
use meridian_wire::{ApiError, Operation};
use serde_json::Value;
use std::collections::BTreeSet;

/// The request members that name a resource which belongs to one region and can outlive its table.
const REGIONAL_ARNS: [&str; 4] = ["BackupArn", "BulkOperationArn", "ExportArn", "ImportArn"];

/// The table that a request creates.
pub(super) fn new_table(operation: Operation, body: &[u8]) -> Option<String> {
    let member = match operation {
        Operation::CreateTable => "/TableName",
        Operation::ImportTable => "/TableCreationParameters/TableName",
        Operation::RestoreTableFromBackup | Operation::RestoreTableToPointInTime => {
            "/TargetTableName"
        }
        _ => return None,
    };
    let request: Value = serde_json::from_slice(body).ok()?;
    Some(table_name(request.pointer(member)?.as_str()?).to_owned())
}

/// The tables that decide which region serves a request. The target of a restore is created in its source's region.
pub(super) fn used_tables(operation: Operation, body: &[u8]) -> BTreeSet<String> {
    let mut tables = named_tables(operation, body);
    if tables.len() > 1
        && let Some(target) = new_table(operation, body)
    {
        tables.remove(&target);
    }
    tables
}

/// The region of the backup or job that a request names, if that is another region and the router can use it.
pub(super) fn owner(lookup: &Lookup<'_>, operation: Operation, body: &[u8]) -> Option<usize> {
    if operation.is_data_plane() {
        return None;
    }
    let shared = lookup.shared;
    let request: Value = serde_json::from_slice(body).ok()?;
    let arn = REGIONAL_ARNS.iter().find_map(|member| request.get(member)?.as_str())?;
    let owner = shared.position(arn_region(arn)?)?;
    let homes = shared.selector().homes(lookup.serving, shared.uptime());
    (homes.contains(&owner) && !lookup.lacking.contains(&owner)).then_some(owner)
}

/// Refuses a restore or an import that would hide the table of an available region. The table of an unavailable region
/// may be replaced, so that an operator can recover it.
pub(super) fn check_target(
    shared: &Shared,
    serving: usize,
    operation: Operation,
    body: &[u8],
) -> Result<(), MissingTableAction> {
    let Some(target) = new_table(operation, body) else { return Ok(()) };
    let unavailable = shared.selector().unavailable_regions(serving, shared.uptime());
    let tables = shared.tables();
    let is_served = tables.holders(&target).any(|holder| !unavailable.contains(&holder));
    if is_served && tables.is_listed(serving) && !tables.has(serving, &target) {
        return Err(MissingTableAction::Refused(already_exists_error(operation, &target)));
    }
    Ok(())
}

/// Checks a request that is about to go to `home` instead of the serving region.
pub(super) fn check_forwarding(
    lookup: &Lookup<'_>,
    home: usize,
    operation: Operation,
    body: &[u8],
) -> Result<(), ApiError> {
    if operation == Operation::DeleteTable {
        let tables = named_tables(operation, body);
        return tables.iter().try_for_each(|table| check_deletion(lookup, home, table));
    }
    match new_table(operation, body) {
        Some(target) if lookup.shared.tables().has(lookup.serving, &target) => {
            Err(already_exists_error(operation, &target))
        }
        _ => Ok(()),
    }
}

/// Refuses a deletion that may be a retry of a successful deletion in a region that ranks before `home`. Clients repeat
/// a deletion until the table is not found.
fn check_deletion(lookup: &Lookup<'_>, home: usize, table: &str) -> Result<(), ApiError> {
    let shared = lookup.shared;
    let now = shared.uptime();
    let homes = shared.selector().homes(lookup.serving, now);
    let mut earlier = [lookup.serving].into_iter().chain(homes).take_while(|it| *it != home);
    let Some(deleted) = earlier.find(|it| shared.tables().was_removed(*it, table)) else {
        return Ok(());
    };
    Err(ApiError::ResourceNotFound(format!(
        "Table {table} has been deleted in region {}, and still exists in region {}. To delete it there too, send the \
         request to that region.",
        shared.name(deleted),
        shared.name(home)
    )))
}

/// The error with which a node refuses the same request.
fn already_exists_error(operation: Operation, table: &str) -> ApiError {
    let message = format!("Table already exists: {table}");
    match operation {
        Operation::CreateTable | Operation::ImportTable => ApiError::ResourceInUse(message),
        _ => ApiError::TableAlreadyExists(message),
    }
}
