//! The global table operations of version 2017.11.29, implemented on the replicas of the current version.
//!
//! DynamoDB joined empty tables that users had created in every region. Here, as with
//! `ReplicaUpdates`, a new replica is created and backfilled from the existing table.
//!
//! Tested by `global_tables.txt`.

use std::sync::Arc;

use meridian_control::region::TableRecord;
use meridian_control::table::{GlobalSnapshot, ReplicaStatus};
use meridian_wire::arn::global_table_arn;
use meridian_wire::json::{Array, Object};
use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::request::context::RequestContext;
use crate::tables::describe::replicas::{replica_status, replica_status_name};
use crate::tables::describe::{billing_name, index_status_name};

/// Takes `GlobalTableName`.
pub fn take_name(fields: &mut Fields) -> String {
    fields.take_text("GlobalTableName").unwrap_or_default()
}

/// Finds a global table.
pub fn find(
    backend: &dyn Backend,
    name: &str,
) -> Result<(Arc<TableRecord>, GlobalSnapshot), ApiError> {
    let table = backend.table(name).ok_or_else(|| not_found_error(name))?;
    let global = table.global.clone().ok_or_else(|| not_found_error(name))?;
    Ok((table, global))
}

/// The error for an unknown global table.
pub fn not_found_error(name: &str) -> ApiError {
    ApiError::GlobalTableNotFound(not_found_message(name))
}

/// The message for an unknown global table. The auto scaling operations use it with another error type.
pub fn not_found_message(name: &str) -> String {
    format!("Global table with name: '{name}' does not exist.")
}

/// The message that lists the regions in which a table already has replicas.
pub fn already_exists_message(table: &TableRecord) -> String {
    let replicas = table.global.iter().flat_map(|global| global.replicas.keys());
    format!(
        "Global table with name: '{}' already exists with replicas in regions: '{}'.",
        table.name,
        replicas.cloned().collect::<Vec<_>>().join(", ")
    )
}

/// Returns a response with a `GlobalTableDescription`.
pub fn encode_response(
    context: &RequestContext,
    table: &TableRecord,
    global: &GlobalSnapshot,
) -> Vec<u8> {
    let status =
        |(region, known): (&String, &ReplicaStatus)| replica_status(context, table, region, *known);
    let all: Vec<ReplicaStatus> = global.replicas.iter().map(status).collect();
    let is_active = all.iter().all(|status| *status == ReplicaStatus::Active);
    let mut out = Vec::new();
    let mut object = Object::open(&mut out);
    let mut json = Object::open(object.key("GlobalTableDescription"));
    json.seconds("CreationDateTime", table.created_ms);
    json.text("GlobalTableArn", &global_table_arn(&table.name));
    json.text("GlobalTableName", &table.name);
    json.text("GlobalTableStatus", if is_active { "ACTIVE" } else { "UPDATING" });
    let mut group = Array::open(json.key("ReplicationGroup"));
    for (region, status) in global.replicas.keys().zip(all) {
        let mut entry = Object::open(group.element());
        entry.text("RegionName", region).text("ReplicaStatus", replica_status_name(status));
        entry.close();
    }
    group.close();
    json.close();
    object.close();
    out
}

/// Writes `ReplicaSettings`: the settings of a table are the same in every region.
pub fn encode_settings(
    context: &RequestContext,
    table: &TableRecord,
    global: &GlobalSnapshot,
) -> Vec<u8> {
    let mut out = Vec::new();
    let mut object = Object::open(&mut out);
    object.text("GlobalTableName", &table.name);
    let mut list = Array::open(object.key("ReplicaSettings"));
    for (region, known) in &global.replicas {
        let mut entry = Object::open(list.element());
        entry.text("RegionName", region);
        let mut billing = Object::open(entry.key("ReplicaBillingModeSummary"));
        billing.text("BillingMode", billing_name(table.definition.billing));
        billing.close();
        write_index_settings(&mut entry, table);
        let units = table.definition.throughput;
        entry.number("ReplicaProvisionedReadCapacityUnits", units.map_or(0, |t| t.read_units));
        entry.number("ReplicaProvisionedWriteCapacityUnits", units.map_or(0, |t| t.write_units));
        entry.text(
            "ReplicaStatus",
            replica_status_name(replica_status(context, table, region, *known)),
        );
        entry.close();
    }
    list.close();
    object.close();
    out
}

fn write_index_settings(replica: &mut Object<'_>, table: &TableRecord) {
    if table.global_secondary_indexes().next().is_none() {
        return;
    }
    let mut list = Array::open(replica.key("ReplicaGlobalSecondaryIndexSettings"));
    for index in table.global_secondary_indexes() {
        let units = index.definition.throughput;
        let mut entry = Object::open(list.element());
        entry.text("IndexName", &index.definition.index.name);
        entry.text("IndexStatus", index_status_name(index.status));
        entry.number("ProvisionedReadCapacityUnits", units.map_or(0, |t| t.read_units));
        entry.number("ProvisionedWriteCapacityUnits", units.map_or(0, |t| t.write_units));
        entry.close();
    }
    list.close();
}
