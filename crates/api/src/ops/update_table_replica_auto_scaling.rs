//! UpdateTableReplicaAutoScaling: stores the settings, which never change capacity.
//!
//! As in DynamoDB, the response shows the previous settings, and DescribeTableReplicaAutoScaling
//! shows the current ones.
//!
//! Tested by `global_tables.txt`, and for a global table by `api_tests/tables/scaling.rs`.

use meridian_control::region::{TableRecord, TableSettings};
use meridian_control::replica_settings::Dimension;
use meridian_control::table::{GlobalSnapshot, TableStatus};
use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::errors::{table_change_error, table_status_error, validation_error};
use crate::global_tables::scaling::{self, ScalingUpdate};
use crate::global_tables::version_2017;
use crate::request::context::RequestContext;
use crate::tables::table_lookup;

pub async fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let name = table_lookup::take_name(&mut fields);
    let found = version_2017::find(backend, &name);
    let (table, global) =
        found.map_err(|_| ApiError::ResourceNotFound(version_2017::not_found_message(&name)))?;
    let requested = take_request(&mut fields, &table, &global)?;
    if requested.is_empty() {
        return Err(validation_error(format!(
            "Failed to update settings for global table with name: ‘{name}’ because at least one \
             update parameter must be specified."
        )));
    }
    if table.status != TableStatus::Active {
        return Err(table_status_error(table.status, &name));
    }
    let scaling =
        requested.into_iter().map(|one| one.settings(&table)).collect::<Result<_, _>>()?;
    let settings = TableSettings { scaling, ..TableSettings::default() };
    backend
        .update_table(&name, settings)
        .await
        .map_err(|error| table_change_error(error, &name))?;
    Ok(scaling::encode_response(context, &table, &global))
}

fn take_request(
    fields: &mut Fields,
    table: &TableRecord,
    global: &GlobalSnapshot,
) -> Result<Vec<ScalingUpdate>, ApiError> {
    let mut all = Vec::new();
    let dimension = Dimension { region: None, index: None };
    all.extend(ScalingUpdate::take(fields, "ProvisionedWriteCapacityAutoScalingUpdate", dimension));
    for node in fields.take_list("GlobalSecondaryIndexUpdates").unwrap_or_default() {
        let mut update = node.into_fields();
        let dimension = Dimension { region: None, index: Some(index_name(&mut update, table)?) };
        let member = "ProvisionedWriteCapacityAutoScalingUpdate";
        all.extend(ScalingUpdate::take(&mut update, member, dimension));
    }
    for node in fields.take_list("ReplicaUpdates").unwrap_or_default() {
        let of_replica = of_replica(node.into_fields(), table, global)?;
        all.extend(of_replica);
    }
    Ok(all)
}

fn of_replica(
    mut update: Fields,
    table: &TableRecord,
    global: &GlobalSnapshot,
) -> Result<Vec<ScalingUpdate>, ApiError> {
    let region = update.take_text("RegionName").unwrap_or_default();
    if !global.replicas.contains_key(&region) {
        return Err(ApiError::ResourceNotFound(format!(
            "Replica with region: ‘{region}’ does not exist for global table with name: ‘{}’.",
            table.name
        )));
    }
    let mut all = Vec::new();
    let dimension = Dimension { region: Some(region.clone()), index: None };
    let member = "ReplicaProvisionedReadCapacityAutoScalingUpdate";
    all.extend(ScalingUpdate::take(&mut update, member, dimension));
    for node in update.take_list("ReplicaGlobalSecondaryIndexUpdates").unwrap_or_default() {
        let mut index = node.into_fields();
        let name = index_name(&mut index, table)?;
        let dimension = Dimension { region: Some(region.clone()), index: Some(name) };
        let member = "ProvisionedReadCapacityAutoScalingUpdate";
        all.extend(ScalingUpdate::take(&mut index, member, dimension));
    }
    if all.is_empty() {
        return Err(validation_error(format!(
            "Failed to update settings for global table with name: ‘{}’ because at least one update \
             parameter must be specified for region: ‘{region}’.",
            table.name
        )));
    }
    Ok(all)
}

fn index_name(update: &mut Fields, table: &TableRecord) -> Result<String, ApiError> {
    let name = update.take_text("IndexName").unwrap_or_default();
    match table.definition.global_secondary_indexes().find(|it| it.index.name == name) {
        Some(_) => Ok(name),
        None => Err(ApiError::ResourceNotFound(format!(
            "Requested resource not found: Index {name} for table {}",
            table.name
        ))),
    }
}
