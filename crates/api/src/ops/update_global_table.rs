//! UpdateGlobalTable: adds and removes replicas.
//!
//! Tested by `global_tables.txt`.

use std::collections::BTreeMap;

use meridian_control::table::{GlobalSnapshot, TableStatus};
use meridian_wire::{ApiError, Fields};

use crate::backend::{Backend, ReplicaChange};
use crate::errors::{table_status_error, validation_error};
use crate::global_tables::replica_updates::{change_members, check_region};
use crate::global_tables::version_2017;
use crate::request::context::RequestContext;

pub async fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let name = version_2017::take_name(&mut fields);
    let list = fields.take_list("ReplicaUpdates").unwrap_or_default();
    let changes: Result<Vec<_>, _> =
        list.into_iter().map(|node| parse_update(node.into_fields())).collect();
    let changes = changes?;
    if changes.is_empty() {
        return Err(invalid_update_error());
    }
    let (table, global) = version_2017::find(backend, &name)?;
    changes.iter().try_for_each(|change| check(change, &global))?;
    changes.iter().try_for_each(|change| match change {
        ReplicaChange::Create(region) => check_region(region, backend),
        ReplicaChange::Delete(_) => Ok(()),
    })?;
    if table.status != TableStatus::Active {
        return Err(table_status_error(table.status, &name));
    }
    let table = change_members(backend, &table, changes, BTreeMap::new()).await?;
    let global = table.global.clone().unwrap_or(global);
    Ok(version_2017::encode_response(context, &table, &global))
}

fn parse_update(mut update: Fields) -> Result<ReplicaChange, ApiError> {
    let region = |mut action: Fields| action.take_text("RegionName").unwrap_or_default();
    match (update.take_fields("Create"), update.take_fields("Delete")) {
        (Some(create), None) => Ok(ReplicaChange::Create(region(create))),
        (None, Some(delete)) => Ok(ReplicaChange::Delete(region(delete))),
        (Some(_), Some(_)) | (None, None) => Err(invalid_update_error()),
    }
}

/// DynamoDB's message has no further detail.
fn invalid_update_error() -> ApiError {
    validation_error("One or more parameter values were invalid")
}

fn check(change: &ReplicaChange, global: &GlobalSnapshot) -> Result<(), ApiError> {
    match change {
        ReplicaChange::Create(region) if global.replicas.contains_key(region) => {
            Err(ApiError::ReplicaAlreadyExists(format!(
                "Replica already exists in region: '{region}'."
            )))
        }
        ReplicaChange::Delete(region) if !global.replicas.contains_key(region) => {
            Err(ApiError::ReplicaNotFound(format!("Replica not found in region: '{region}'.")))
        }
        ReplicaChange::Create(_) | ReplicaChange::Delete(_) => Ok(()),
    }
}
