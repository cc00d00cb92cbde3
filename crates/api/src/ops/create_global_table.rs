//! CreateGlobalTable: adds replicas of the local table in the other regions of `ReplicationGroup`.
//!
//! DynamoDB has not created global tables in this way since 2026. Here the operation does the same
//! as `ReplicaUpdates`.
//!
//! Tested by `global_tables.txt`.

use std::collections::{BTreeMap, BTreeSet};

use meridian_control::table::TableStatus;
use meridian_wire::{ApiError, Fields};

use crate::backend::{Backend, ReplicaChange};
use crate::errors::{invalid_parameter_error, table_status_error};
use crate::global_tables::replica_updates::{change_members, check_region};
use crate::global_tables::version_2017;
use crate::request::context::RequestContext;

pub async fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let name = version_2017::take_name(&mut fields);
    let list = fields.take_list("ReplicationGroup").unwrap_or_default();
    let mut regions = BTreeSet::new();
    for node in list {
        let region = node.into_fields().take_text("RegionName").unwrap_or_default();
        if let Some(twice) = regions.replace(region) {
            return Err(invalid_parameter_error(format!(
                "ReplicationGroup names the region {twice} more than once"
            )));
        }
    }
    if !regions.remove(&context.region) {
        return Err(invalid_parameter_error(
            "ReplicationGroup must name the region of this endpoint",
        ));
    }
    let table = backend.table(&name).ok_or_else(|| {
        ApiError::TableNotFound(format!(
            "Table not found: Table: '{name}' not found in region: '{}'.",
            context.region
        ))
    })?;
    if table.global.is_some() {
        return Err(ApiError::GlobalTableAlreadyExists(version_2017::already_exists_message(
            &table,
        )));
    }
    if table.status != TableStatus::Active {
        return Err(table_status_error(table.status, &name));
    }
    regions.iter().try_for_each(|region| check_region(region, backend))?;
    let changes = regions.into_iter().map(ReplicaChange::Create).collect();
    let table = change_members(backend, &table, changes, BTreeMap::new()).await?;
    let global = table.global.clone().ok_or(ApiError::InternalServerError)?;
    Ok(version_2017::encode_response(context, &table, &global))
}
